//! Counts calls in the metrics, by the code that they end with.

use tonic::Code;

use crate::metrics;

/// Counts a call when it is dropped, so that cancelled calls are counted too.
pub(crate) struct CallCounter {
    name: &'static str,
    code: Code,
}

impl CallCounter {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, code: Code::Cancelled }
    }

    /// Counts the call with this code.
    pub(crate) fn finish(mut self, code: Code) {
        self.code = code;
    }
}

impl Drop for CallCounter {
    fn drop(&mut self) {
        metrics::count_request(self.name, self.code);
    }
}
