//! The parts of a GPU that only int8 needs: its kernels, and the proof of their arithmetic at each load.

use architecture::ModelShard;

use super::image::KernelImage;
use super::{CudaDevice, Gpu, Module, compute_capability, failed};
use crate::compute::Compute;
use crate::device::kernels::int8::{INT8_KERNELS, Terms};
use crate::device::{KernelSet, checks};
use crate::error::{Error, Result};

/// The compute capability of the B300. Its int8 has a thirtieth of the B200's rate, and is slower than its bf16.
const SLOW_INT8_CAPABILITY: (i32, i32) = (10, 3);

/// The loaded kernels for int8.
pub(super) struct Int8Module {
    pub(super) module: Module,
    /// Size of the shared memory that a block may have.
    pub(super) max_shared_bytes: usize,
}

impl Int8Module {
    pub(super) fn load(gpu: &Gpu, image: KernelImage) -> Result<Self> {
        Ok(Self {
            module: Module::new(image.load_int8(&gpu.context)?, &INT8_KERNELS)?,
            max_shared_bytes: gpu.context.max_shared_bytes().map_err(failed("cannot query the GPU's shared memory"))?,
        })
    }
}

impl Gpu {
    /// Refuses a GPU on which int8 is missing or of no use.
    pub(crate) fn check_has_int8(&self) -> Result<()> {
        let problem = if self.kernel_set == KernelSet::Turing {
            "is too old for int8, which needs compute capability 8.0: choose --dtype f16 or f32"
        } else if compute_capability(&self.context)? == SLOW_INT8_CAPABILITY {
            "is much slower in int8 than in bf16: choose --dtype bf16"
        } else {
            return Ok(());
        };
        Err(Error::Device(format!("GPU {} ({}) {problem}", self.context.ordinal(), self.name()?)))
    }
}

impl CudaDevice {
    /// Compares the arithmetic of int8 with the CPU's, for each shape of a rank's weights and for the largest step.
    ///
    /// # Errors
    /// If the results differ, or the GPU fails.
    pub(crate) fn check_int8(&self, shard: &ModelShard, compute: &Compute) -> Result<()> {
        let terms = Terms { one_term_rows: compute.step_tokens, two_term_rows: compute.max_second_rows() };
        let checks = checks::int8::check_shard(self, shard, terms)?;
        let Some(check) = checks.iter().find(|check| !check.holds()) else { return Ok(()) };

        Err(Error::Device(format!(
            "GPU {} failed the check at load: {check}; choose --dtype bf16, and report this with the output of `assay \
             check --device cuda` (docs/runbook.md#gpu-errors)",
            self.gpu.context.ordinal()
        )))
    }
}
