//! Checks that this build and this machine have the device of a computation.

use std::sync::Arc;

use architecture::ModelShard;

use crate::compute::{Compute, Device};
use crate::cuda_machine::{CudaMachine, GpuMemory};
#[cfg(feature = "cuda")]
use crate::device::cuda::{Gpu, machine};
#[cfg(not(feature = "cuda"))]
use crate::error::Error;
use crate::error::Result;
use crate::weight_files::WeightFiles;
#[cfg(feature = "cuda")]
use crate::{device::shared, weights::Weights};

/// Starts NVIDIA's driver, for checks without a model.
///
/// # Errors
/// If this build has no CUDA, or the driver is missing, too old or does not start. The error names the remedy.
pub fn open_cuda() -> Result<Arc<dyn CudaMachine>> {
    #[cfg(feature = "cuda")]
    return Ok(Arc::new(machine::LocalMachine::open()?));
    #[cfg(not(feature = "cuda"))]
    Err(Error::without_cuda())
}

impl Compute {
    /// Checks everything that a rank of `world_size` needs before its weights. On a GPU, these are the driver, the
    /// kernels and the libraries. Returns a warning if they have a known fault.
    ///
    /// Loading and unloading kernels waits for the GPU, so a process calls this before it serves.
    ///
    /// # Errors
    /// [`Error::Device`](crate::Error::Device), which names the remedy.
    #[cfg_attr(not(feature = "cuda"), expect(unused_variables, reason = "only GPUs need a library for several ranks"))]
    pub fn check_start(&self, world_size: usize) -> Result<Option<String>> {
        match self.device {
            #[cfg(feature = "cuda")]
            Device::Cuda(ordinal) => machine::check_start(ordinal, self, world_size),
            _ => self.check_available().map(|()| None),
        }
    }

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
        Ok(self.gpu_memory()?.map(|memory| memory.free_bytes))
    }

    /// Returns the memory of a GPU; None for other devices.
    ///
    /// # Errors
    /// If this build or this machine lacks the GPU.
    pub fn gpu_memory(&self) -> Result<Option<GpuMemory>> {
        match self.device {
            #[cfg(feature = "cuda")]
            Device::Cuda(ordinal) => Gpu::open(ordinal)?.memory().map(Some),
            _ => self.check_available().map(|()| None),
        }
    }

    /// Returns the size of those matrices of a rank that other models have on its GPU already.
    ///
    /// # Errors
    /// If a file cannot be read, or a matrix is missing.
    #[cfg_attr(not(feature = "cuda"), expect(unused_variables, reason = "this build has no matrices on GPUs"))]
    pub fn loaded_bytes(&self, shard: &ModelShard, files: &WeightFiles) -> Result<usize> {
        #[cfg(feature = "cuda")]
        {
            let weights =
                Weights::open_model(shard, &files.base, files.merged())?.with_arithmetic(shard, self.arithmetic);
            shared::loaded_bytes(shard, (&weights).into(), self)
        }
        #[cfg(not(feature = "cuda"))]
        Ok(0)
    }
}
