//! Pinned buffers for copying weights from files to a GPU. One buffer is filled by parallel reads while others are
//! copied.

use collective::driver::{CudaEvent, EventKind, PinnedMemory};

use super::super::{DeviceAddress, Read};
use super::{Gpu, failed};
use crate::error::{Error, Result};
use crate::weights::stored::PANEL_BYTES;

/// Number of buffers.
const STRETCHES: usize = 3;
/// Size of a buffer in bytes. Twice a panel, because 16-bit numbers may become 32-bit numbers.
const STRETCH_BYTES: usize = 2 * PANEL_BYTES;

pub(super) struct Staging {
    gpu: Gpu,
    stretches: Vec<(PinnedMemory, CudaEvent)>,
    next: usize,
}

// === impl Staging ===

impl Staging {
    pub(super) fn new(gpu: &Gpu) -> Result<Self> {
        let stretch = || {
            let event = gpu.context.new_event(EventKind::Untimed).map_err(failed("cannot create an event"))?;
            Ok((gpu.allocate_pinned(STRETCH_BYTES)?, event))
        };
        let stretches = (0..STRETCHES).map(|_| stretch()).collect::<Result<_>>()?;
        Ok(Self { gpu: gpu.clone(), stretches, next: 0 })
    }

    /// Reads `len` bytes into a buffer and starts the copy to the GPU. Does not wait for the copy.
    pub(super) fn upload(&mut self, to: DeviceAddress, len: usize, read: Read<'_>) -> Result<()> {
        let (pinned, copied) = &mut self.stretches[self.next];
        self.next = (self.next + 1) % STRETCHES;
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
