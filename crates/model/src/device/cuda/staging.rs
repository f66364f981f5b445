//! Pinned buffers for copying weights from files to a GPU. One buffer is filled while others are copied.

use cuda::driver::{CudaEvent, EventKind, PinnedMemory};

use super::{Gpu, failed};
use crate::device::{DeviceAddress, FillBuffer};
use crate::error::{Error, Result};
use crate::weights::device_layout::PANEL_BYTES;

/// Number of buffers in the ring.
const BUFFER_COUNT: usize = 3;

/// A ring of pinned buffers.
pub(super) struct Staging {
    gpu: Gpu,
    buffers: Vec<StagingBuffer>,
    /// Index of the buffer that is filled next.
    next: usize,
}

struct StagingBuffer {
    pinned: PinnedMemory,
    /// Event after the last copy from this buffer.
    copied: CudaEvent,
}

// === impl Staging ===

impl Staging {
    pub(super) fn new(gpu: &Gpu) -> Result<Self> {
        let new_buffer = || {
            let copied = gpu.context.new_event(EventKind::Untimed).map_err(failed("cannot create an event"))?;
            Ok(StagingBuffer { pinned: gpu.allocate_pinned(PANEL_BYTES)?, copied })
        };
        let buffers = (0..BUFFER_COUNT).map(|_| new_buffer()).collect::<Result<_>>()?;
        Ok(Self { gpu: gpu.clone(), buffers, next: 0 })
    }

    /// Reads `len` bytes into a buffer and starts the copy to the GPU. Does not wait for the copy.
    pub(super) fn upload(&mut self, to: DeviceAddress, len: usize, read: FillBuffer<'_>) -> Result<()> {
        let StagingBuffer { pinned, copied } = &mut self.buffers[self.next];
        self.next = (self.next + 1) % BUFFER_COUNT;
        copied.synchronize().map_err(failed("cannot copy to the GPU"))?;

        let too_long = || Error::Device(format!("a row of weights of {len} bytes is larger than the upload buffer"));
        let bytes = pinned.get_mut(..len).ok_or_else(too_long)?;
        read(bytes)?;

        // SAFETY: `to` is memory of this device. The buffer is written again only after `copied`.
        let started = unsafe { self.gpu.stream.copy_to_device(to.0, bytes) };
        started.map_err(failed("cannot copy to the GPU"))?;
        copied.record(&self.gpu.stream).map_err(failed("cannot record an event"))
    }
}
