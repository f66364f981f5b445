//! The plan and the results of one step on a GPU. The host's buffers are pinned, so that copies run asynchronously.

use std::sync::Arc;

use collective::Nccl;
use cuda::driver::{CudaEvent, EventKind, PinnedMemory};

use super::{CurrentNccl, Gpu, failed};
use crate::device::{DeviceAddress, Memory, Slot, SlotSizes};
use crate::error::{Error, Result};

/// The buffers of one step, on the GPU and in pinned memory.
pub(super) struct CudaSlot {
    gpu: Gpu,
    plan: Memory,
    results: Memory,
    host_plan: PinnedMemory,
    host_results: PinnedMemory,
    /// Number of bytes of `host_results` that the step fills.
    result_bytes: usize,
    /// Event after the copy of the results.
    done: CudaEvent,
    /// The current communicator, shared with the device.
    current_nccl: CurrentNccl,
    /// The communicator that this step used.
    step_nccl: Option<Arc<Nccl>>,
}

// === impl CudaSlot ===

impl CudaSlot {
    pub(super) fn new(gpu: &Gpu, sizes: SlotSizes, current_nccl: CurrentNccl) -> Result<Self> {
        // a blocking event, so that a waiting thread does not occupy a core
        let done = gpu.context.new_event(EventKind::Blocking);
        Ok(Self {
            plan: gpu.allocate(sizes.upload)?,
            results: gpu.allocate(sizes.download)?,
            host_plan: gpu.allocate_pinned(sizes.upload)?,
            host_results: gpu.allocate_pinned(sizes.download)?,
            result_bytes: 0,
            done: done.map_err(failed("cannot create an event"))?,
            gpu: gpu.clone(),
            current_nccl,
            step_nccl: None,
        })
    }
}

impl Slot for CudaSlot {
    fn plan(&self) -> DeviceAddress {
        self.plan.address()
    }

    fn results(&self) -> DeviceAddress {
        self.results.address()
    }

    fn send(&mut self, plan: &[u8]) -> Result<()> {
        let too_long = || Error::Device("a step's plan is larger than its buffer".into());
        let host_plan = self.host_plan.get_mut(..plan.len()).ok_or_else(too_long)?;
        host_plan.copy_from_slice(plan);

        // SAFETY: both ranges belong to this slot. They are written again only after the step has ended.
        let copied = unsafe { self.gpu.stream.copy_to_device(self.plan.address().0, host_plan) };
        copied.map_err(failed("cannot copy a plan to the GPU"))
    }

    fn receive(&mut self, bytes: usize) -> Result<()> {
        let too_long = || Error::Device("a step's results are larger than their buffer".into());
        let host_results = self.host_results.get_mut(..bytes).ok_or_else(too_long)?;
        self.result_bytes = bytes;
        self.step_nccl = self.current_nccl.lock().clone();

        // SAFETY: both ranges belong to this slot. They are read only after `done`.
        let copied = unsafe { self.gpu.stream.copy_to_host(host_results, self.results.address().0) };
        copied.map_err(failed("cannot copy the results from the GPU"))?;
        self.done.record(&self.gpu.stream).map_err(failed("cannot record an event"))
    }

    fn wait(&mut self) -> Result<&[u8]> {
        self.done.synchronize().map_err(failed("the GPU could not compute a step"))?;
        if let Some(nccl) = self.step_nccl.take() {
            // after an abort of the communicator, its kernels end early and leave invalid results
            nccl.check()?;
        }
        Ok(self.host_results.get(..self.result_bytes).unwrap_or_default())
    }
}
