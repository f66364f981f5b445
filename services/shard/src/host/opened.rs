//! The part of a version that stays through a sleep: everything that was computed from its files, but no weights.

use std::sync::Arc;

use crate::worker::{References, WorkerOptions};

/// A version whose files were opened.
#[derive(Clone)]
pub(super) struct OpenedVersion {
    pub(super) options: WorkerOptions,
    pub(super) references: Arc<References>,
}

// === impl OpenedVersion ===

impl OpenedVersion {
    pub(super) fn new(options: WorkerOptions) -> Self {
        Self { options, references: Arc::default() }
    }

    /// Returns true if its files are as they were when it was opened.
    pub(super) fn is_unchanged(&self) -> bool {
        self.options.files.stamps.check_unchanged().is_ok()
    }
}
