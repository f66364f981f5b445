//! Timestamps on a GPU's stream, recorded with CUDA events.

use cuda::driver::{CudaEvent, EventKind};
use parking_lot::Mutex;

use super::{Gpu, failed};
use crate::device::Timestamps;
use crate::error::Result;

/// The timestamps of one GPU.
pub(crate) struct CudaTimestamps {
    gpu: Gpu,
    events: Mutex<Events>,
}

/// A pool of events. They are reused, because creating one takes longer than recording it.
#[derive(Default)]
struct Events {
    created: Vec<CudaEvent>,
    /// Number of the events that hold a timestamp.
    used: usize,
}

// === impl CudaTimestamps ===

impl CudaTimestamps {
    pub(crate) fn new(gpu: &Gpu) -> Self {
        Self { gpu: gpu.clone(), events: Mutex::default() }
    }
}

impl Timestamps for CudaTimestamps {
    fn record(&self) -> Result<()> {
        let mut events = self.events.lock();
        if events.used == events.created.len() {
            let event = self.gpu.context.new_event(EventKind::Timed).map_err(failed("cannot create an event"))?;
            events.created.push(event);
        }

        let used = events.used;
        if let Some(event) = events.created.get(used) {
            event.record(&self.gpu.stream).map_err(failed("cannot record an event"))?;
        }
        events.used += 1;
        Ok(())
    }

    fn take(&self) -> Result<Vec<f64>> {
        let mut events = self.events.lock();
        let used = std::mem::take(&mut events.used);
        self.gpu.check_alive()?;

        let Some(first) = events.created.first() else { return Ok(Vec::new()) };
        let seconds = |event: &CudaEvent| {
            let elapsed = first.elapsed_ms(event).map_err(failed("cannot read the time between events"));
            elapsed.map(|milliseconds| f64::from(milliseconds) / 1e3)
        };
        events.created.iter().take(used).map(seconds).collect()
    }
}
