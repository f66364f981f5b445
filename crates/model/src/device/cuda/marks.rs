//! Timestamps on a GPU's stream, recorded with CUDA events.

use std::sync::{Mutex, PoisonError};

use collective::driver::{CudaEvent, EventKind};

use super::{Gpu, failed};
use crate::device::Marks;
use crate::error::Result;

pub(crate) struct CudaMarks {
    gpu: Gpu,
    events: Mutex<Events>,
}

/// Events are reused, because creating one takes longer than recording it.
#[derive(Default)]
struct Events {
    made: Vec<CudaEvent>,
    used: usize,
}

// === impl CudaMarks ===

impl CudaMarks {
    pub(crate) fn new(gpu: &Gpu) -> Self {
        Self { gpu: gpu.clone(), events: Mutex::default() }
    }
}

impl Marks for CudaMarks {
    fn mark(&self) -> Result<()> {
        let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        if events.used == events.made.len() {
            events.made.push(self.gpu.context.new_event(EventKind::Timed).map_err(failed("cannot create an event"))?);
        }
        let used = events.used;
        if let Some(event) = events.made.get(used) {
            event.record(&self.gpu.stream).map_err(failed("cannot record an event"))?;
        }
        events.used += 1;
        Ok(())
    }

    fn take(&self) -> Result<Vec<f64>> {
        let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        let marked = std::mem::take(&mut events.used);
        self.gpu.check_alive()?;
        let Some(first) = events.made.first() else { return Ok(Vec::new()) };
        let seconds = |event: &CudaEvent| {
            let elapsed = first.elapsed_ms(event).map_err(failed("cannot read the time between events"));
            elapsed.map(|milliseconds| f64::from(milliseconds) / 1e3)
        };
        events.made.iter().take(marked).map(seconds).collect()
    }
}
