//! A second stream on a rank's GPU for the communication between ranks. It runs in parallel to the computation on the
//! first stream.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cuda::driver::{CudaEvent, CudaStream, EventKind};

use super::{Gpu, failed};
use crate::device::Enqueue;
use crate::device::plan::MAX_PARTS;
use crate::error::Result;

/// The stream for the communication between ranks. NCCL is bound to one stream.
pub(super) struct CollectiveStream {
    stream: Arc<CudaStream>,
    /// The rank's stream for computation.
    compute_stream: Arc<CudaStream>,
    /// True while operations are enqueued on this stream. A step is enqueued by one thread.
    is_enqueuing: AtomicBool,
    /// Event after the last computation before the communication.
    computed: CudaEvent,
    /// Event after the last communication for each part of a step.
    done: [CudaEvent; MAX_PARTS],
    /// True for each part whose last communication the computation does not wait for yet.
    is_running: [AtomicBool; MAX_PARTS],
}

// === impl CollectiveStream ===

impl CollectiveStream {
    pub(super) fn new(gpu: &Gpu) -> Result<Self> {
        // highest priority, because other ranks wait for this stream: its blocks run before those of matmuls that were
        // enqueued earlier
        let priority = gpu.context.highest_priority().map_err(failed("cannot query stream priorities"))?;
        let stream = Arc::new(gpu.context.new_stream(priority).map_err(failed("cannot create a stream"))?);

        let event = || gpu.context.new_event(EventKind::Untimed).map_err(failed("cannot create an event"));
        Ok(Self {
            stream,
            compute_stream: Arc::clone(&gpu.stream),
            is_enqueuing: AtomicBool::new(false),
            computed: event()?,
            done: [event()?, event()?],
            is_running: Default::default(),
        })
    }

    /// Returns the stream that NCCL is bound to.
    pub(super) fn stream(&self) -> &Arc<CudaStream> {
        &self.stream
    }

    /// Returns the stream on which operations are currently enqueued.
    pub(super) fn current(&self) -> &CudaStream {
        if self.is_enqueuing.load(Ordering::Relaxed) { &self.stream } else { &self.compute_stream }
    }

    /// Returns true if communication may run at the same time as the computation that is enqueued next.
    pub(super) fn overlaps_computation(&self) -> bool {
        self.is_running.iter().any(|is_running| is_running.load(Ordering::Relaxed))
    }

    /// Enqueues the operations of `work` on this stream, after everything that has been enqueued on both streams.
    pub(super) fn enqueue(&self, part: usize, work: Enqueue<'_>) -> Result<()> {
        self.computed.record(&self.compute_stream).map_err(failed("cannot record an event"))?;
        self.stream.wait(&self.computed).map_err(failed("cannot wait for an event"))?;

        self.is_running[part].store(true, Ordering::Relaxed);
        self.is_enqueuing.store(true, Ordering::Relaxed);
        let result = work();
        self.is_enqueuing.store(false, Ordering::Relaxed);

        // also after an error, because the next step must wait for the operations that were enqueued
        self.done[part].record(&self.stream).map_err(failed("cannot record an event"))?;
        result
    }

    /// Makes the computation wait for the last communication for a part.
    pub(super) fn wait_for(&self, part: usize) -> Result<()> {
        self.is_running[part].store(false, Ordering::Relaxed);
        self.compute_stream.wait(&self.done[part]).map_err(failed("cannot wait for an event"))
    }
}
