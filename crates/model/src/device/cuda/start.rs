//! Loads and starts NVIDIA's driver, and names the remedy for each way in which that fails.

use cuda::driver::{CudaDriver, CudaVersion, DriverError};

use super::failed;
use crate::error::{Error, Result};

/// The oldest version of CUDA that a driver must support. build/nvcc.rs writes the PTX for it.
const MIN_CUDA_VERSION: CudaVersion = CudaVersion { major: 12, minor: 8 };
/// The first driver with [`MIN_CUDA_VERSION`].
const MIN_DRIVER: u32 = 570;

/// The usual remedies for errors of starting the driver and opening a GPU (cuda.h, CUresult).
const REMEDIES: [(u32, &str); 7] = [
    (2, FREE_MEMORY_ADVICE),
    (34, "libcuda.so.1 is a stub of the CUDA toolkit: remove the folder `stubs` from LD_LIBRARY_PATH"),
    (46, "another program may hold the GPU in exclusive mode: `nvidia-smi` lists the programs and the mode"),
    (100, "check that `nvidia-smi` lists a GPU, also in the container, and that CUDA_VISIBLE_DEVICES names one"),
    (802, "start the fabric manager in the driver's version: `systemctl start nvidia-fabricmanager`"),
    (
        803,
        "libcuda.so.1 does not fit the kernel module: reboot after an update of the driver, or remove an older \
         cuda-compat from LD_LIBRARY_PATH",
    ),
    (804, "cuda-compat supports only data-center GPUs: remove it from LD_LIBRARY_PATH, and update the driver"),
];

/// The remedy for a GPU whose memory is taken.
pub(super) const FREE_MEMORY_ADVICE: &str =
    "stop other programs on the GPU (`nvidia-smi` lists them), or choose another one with --device";

/// Returns the version of CUDA that the driver supports.
///
/// # Errors
/// If the driver is missing or too old.
pub(super) fn driver_version() -> Result<CudaVersion> {
    let version = load_driver()?.version().map_err(start_failed("cannot query the version of the NVIDIA driver"))?;
    if version >= MIN_CUDA_VERSION {
        return Ok(version);
    }

    Err(Error::Device(format!(
        "the NVIDIA driver is too old: it supports CUDA {version}, and {MIN_CUDA_VERSION} is needed; install driver \
         {MIN_DRIVER} or newer, or for a data-center GPU install NVIDIA's package cuda-compat-13-0 and add \
         /usr/local/cuda-13.0/compat to LD_LIBRARY_PATH"
    )))
}

/// Starts the driver and returns the number of GPUs.
///
/// # Errors
/// If the driver is missing, too old, or does not start.
pub(super) fn count_gpus() -> Result<usize> {
    driver_version()?;
    load_driver()?.start().map_err(start_failed("cannot initialize the NVIDIA driver"))
}

/// Returns the driver, which may not have been started.
pub(super) fn load_driver() -> Result<CudaDriver> {
    CudaDriver::get().map_err(|problem| {
        Error::Device(format!(
            "no NVIDIA driver: libcuda.so.1 is not found (install driver {MIN_DRIVER} or newer, and give a container \
             access to the GPUs, as with `docker run --gpus all`): {problem}"
        ))
    })
}

/// Converts an error of starting the driver or opening a GPU, and appends its remedy.
pub(super) fn start_failed(operation: &str) -> impl Fn(DriverError) -> Error + '_ {
    move |error| match REMEDIES.iter().find(|(code, _)| *code == error.0) {
        Some((_, remedy)) => Error::Device(format!("{operation}: {error}; {remedy}")),
        None => failed(operation)(error),
    }
}

/// Returns the remedy for a missing library: the extra of the wheel that has it for the driver's version.
pub(super) fn installation_advice(driver: CudaVersion) -> String {
    let extra = if driver.major == MIN_CUDA_VERSION.major { "cuda12" } else { "cuda" };
    format!(
        "such as with the extra [{extra}] of the wheel in an environment without torch, or add its folder to \
         LD_LIBRARY_PATH"
    )
}
