//! Checks that this build and this machine have the device of a computation.

use crate::compute::{Compute, Device};
#[cfg(feature = "cuda")]
use crate::device::cuda::Gpu;
#[cfg(not(feature = "cuda"))]
use crate::error::Error;
use crate::error::Result;

impl Compute {
    /// Checks that this build and this machine have the device.
    ///
    /// # Errors
    /// [`Error::Device`](crate::Error::Device), which says how to get it.
    pub fn check_available(&self) -> Result<()> {
        match self.device {
            #[cfg(not(feature = "cuda"))]
            Device::Cuda(_) => Err(Error::without_cuda()),
            #[cfg(feature = "cuda")]
            Device::Cuda(ordinal) => Gpu::open(ordinal).map(drop),
            _ => Ok(()),
        }
    }

    /// Returns the free memory of a GPU in bytes; None for other devices.
    ///
    /// # Errors
    /// If this build or this machine lacks the GPU.
    pub fn free_memory(&self) -> Result<Option<usize>> {
        match self.device {
            #[cfg(feature = "cuda")]
            Device::Cuda(ordinal) => Gpu::open(ordinal)?.free_memory().map(Some),
            _ => self.check_available().map(|()| None),
        }
    }
}
