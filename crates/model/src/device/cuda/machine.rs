//! Checks of this machine that need no model: a quick one before a download, and those of [`CudaMachine`].

use std::sync::{Arc, OnceLock};

use collective::Solo;

use super::image::KernelImage;
use super::start::{count_gpus, driver_version};
use super::{CudaDevice, Gpu, compute_capability, cublaslt, nccl_check, nccl_version};
use crate::compute::{Arithmetic, Compute, Device};
use crate::cuda_machine::{CudaMachine, DriverDescription, GpuReport};
use crate::device::checks::{self, Check};
use crate::error::{Error, Result};

/// The major version of CUDA for which NVIDIA builds NCCL by default.
const NCCL_CUDA_MAJOR: u32 = 13;

/// This machine, with a started driver.
pub(crate) struct LocalMachine {
    driver: DriverDescription,
}

/// Loads everything that a rank needs before its weights. Returns a warning about a known fault, if there is one.
///
/// # Errors
/// If something is missing or does not fit, with the remedy.
pub(crate) fn check_start(ordinal: usize, compute: &Compute, world_size: usize) -> Result<Option<String>> {
    let device = CudaDevice::open(ordinal, compute, Arc::new(Solo))?;
    if world_size > 1 {
        nccl_version()?;
        check_nccl_fits_driver(ordinal)?;
    }
    known_fault(device.gpu())
}

/// Checks once that an older driver runs the installed NCCL. Its builds for CUDA 12 and 13 have the same name and
/// version, so only a communicator tells them apart.
fn check_nccl_fits_driver(ordinal: usize) -> Result<()> {
    static PROBLEM: OnceLock<Option<String>> = OnceLock::new();
    let driver = driver_version()?;
    if driver.major >= NCCL_CUDA_MAJOR {
        return Ok(());
    }

    let problem = PROBLEM.get_or_init(|| nccl_check::check_operations(&[ordinal]).err().map(|error| error.to_string()));
    let Some(problem) = problem else { return Ok(()) };
    Err(Error::Device(format!(
        "{problem}; the driver supports CUDA {driver}, so NCCL must be a build for CUDA {0}, such as \
         nvidia-nccl-cu{0}; NCCL_DEBUG=WARN shows other causes",
        driver.major
    )))
}

fn known_fault(gpu: &Gpu) -> Result<Option<String>> {
    let (major, _) = compute_capability(&gpu.context)?;
    Ok(cublaslt::installed_version()?.known_fault(major))
}

/// Returns [`GpuReport::int8`].
fn check_int8(gpu: &Gpu, ordinal: usize) -> Result<String, String> {
    if gpu.check_has_int8().is_err() {
        return Ok("--dtype int8 is not available on this GPU".to_owned());
    }

    let run = || {
        let compute = Compute::new(Device::Cuda(ordinal), None, 0)?.with_arithmetic(Arithmetic::Int8)?;
        checks::int8::check_kernels(&CudaDevice::open(ordinal, &compute, Arc::new(Solo))?)
    };
    let problem = match run().map(|checks| checks.into_iter().find(|check| !check.holds())) {
        Ok(None) => return Ok("the kernels for --dtype int8 have the CPU's bits".to_owned()),
        Ok(Some(check)) => check.to_string(),
        Err(error) => error.to_string(),
    };
    Err(format!("--dtype int8 does not work on this GPU: {problem}"))
}

// === impl LocalMachine ===

impl LocalMachine {
    /// Starts the driver.
    pub(crate) fn open() -> Result<Self> {
        let driver = DriverDescription {
            gpus: count_gpus()?,
            cuda_version: driver_version()?.to_string(),
            kernels: KernelImage::for_driver()?.describe(),
        };
        Ok(Self { driver })
    }
}

impl CudaMachine for LocalMachine {
    fn driver(&self) -> &DriverDescription {
        &self.driver
    }

    fn cublaslt_version(&self) -> Result<String> {
        Ok(cublaslt::installed_version()?.to_string())
    }

    fn nccl_version(&self) -> Result<String> {
        nccl_version()
    }

    fn check_gpu(&self, ordinal: usize) -> Result<GpuReport> {
        let gpu = Gpu::open(ordinal)?;
        let free_bytes = gpu.free_memory()?;

        let mut results = Vec::new();
        for &dtype in gpu.kernel_set.dtypes() {
            let compute = Compute::new(Device::Cuda(ordinal), Some(dtype), 0)?;
            results.extend(checks::run(&CudaDevice::open(ordinal, &compute, Arc::new(Solo))?, &[])?);
        }

        let (held, failed): (Vec<_>, Vec<_>) = results.iter().partition(|check| check.holds());
        let fraction_of_limit = |check: &&Check| check.worst / (check.tolerance * check.largest);
        Ok(GpuReport {
            name: gpu.name()?,
            free_bytes,
            warning: known_fault(&gpu)?,
            int8: check_int8(&gpu, ordinal),
            checks: results.len(),
            largest_error: held.iter().map(fraction_of_limit).fold(0.0, f64::max),
            failures: failed.into_iter().map(Check::to_string).collect(),
        })
    }

    fn check_transfers(&self, ordinals: &[usize]) -> Result<()> {
        nccl_check::check_operations(ordinals).map(drop)
    }
}
