//! The compiled kernels in their two forms, and the choice between them.
//!
//! A driver loads machine code only from an nvcc whose major version of CUDA is not later than its own. For an older
//! driver there is PTX, which it compiles itself.

use std::sync::Arc;

use cuda::driver::{CudaContext, CudaModule, CudaVersion, DriverError};

use super::failed;
use super::start::{FREE_MEMORY_ADVICE, driver_version};
use crate::device::KernelSet;
use crate::error::{Error, Result};

/// Machine code for [`ARCHITECTURES`], and PTX in nvcc's version for later GPUs.
static FAT_BINARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/device.fatbin"));
/// PTX for Ampere and later GPUs, in the version of the oldest supported driver.
static PORTABLE_PTX: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/device.compute_80.ptx"));
/// The same for Turing.
static TURING_PTX: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/device.compute_75.ptx"));
/// The kernels for int8 in both forms.
static INT8_FAT_BINARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/int8.fatbin"));
static INT8_PTX: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/int8.compute_80.ptx"));
/// The version of the nvcc that has compiled the kernels.
const NVCC_VERSION: CudaVersion = include!(concat!(env!("OUT_DIR"), "/nvcc_version.rs"));
/// The architectures with machine code, such as "sm_80, sm_90".
const ARCHITECTURES: &str = env!("KERNEL_ARCHITECTURES");

// cuda.h
const OUT_OF_MEMORY: u32 = 2;
const INVALID_IMAGE: u32 = 200;
const JIT_COMPILER_NOT_FOUND: u32 = 221;
const UNSUPPORTED_PTX_VERSION: u32 = 222;
const JIT_COMPILATION_DISABLED: u32 = 223;

/// The form of the kernels that this machine's driver loads.
#[derive(Debug, Clone, Copy)]
pub(super) struct KernelImage {
    driver: CudaVersion,
    is_portable_ptx: bool,
}

// === impl KernelImage ===

impl KernelImage {
    pub(super) fn for_driver() -> Result<Self> {
        let driver = driver_version()?;
        Ok(Self { driver, is_portable_ptx: driver.major < NVCC_VERSION.major })
    }

    /// Returns the form that older drivers get, whichever this machine has.
    #[cfg(feature = "trial")]
    pub(super) fn portable_ptx() -> Result<Self> {
        Ok(Self { driver: driver_version()?, is_portable_ptx: true })
    }

    /// Loads the kernels on a GPU.
    pub(super) fn load(self, context: &Arc<CudaContext>, set: KernelSet) -> Result<CudaModule> {
        let ptx = match set {
            KernelSet::Turing => TURING_PTX,
            KernelSet::Full => PORTABLE_PTX,
        };
        self.load_either(context, ptx, FAT_BINARY)
    }

    /// Loads the kernels for int8 on a GPU.
    pub(super) fn load_int8(self, context: &Arc<CudaContext>) -> Result<CudaModule> {
        self.load_either(context, INT8_PTX, INT8_FAT_BINARY)
    }

    fn load_either(self, context: &Arc<CudaContext>, ptx: &[u8], fat_binary: &[u8]) -> Result<CudaModule> {
        // an allocation is aligned, unlike a static slice, and PTX must end with a zero byte
        let image = [if self.is_portable_ptx { ptx } else { fat_binary }, &[0]].concat();
        // SAFETY: the build script creates complete images
        unsafe { context.load_module(&image) }.map_err(|error| self.load_error(error))
    }

    fn load_error(self, error: DriverError) -> Error {
        let driver = self.driver;
        let remedy = match error.0 {
            OUT_OF_MEMORY => FREE_MEMORY_ADVICE.to_owned(),
            // deploy/cuda/nvcc-standin writes only zeros
            INVALID_IMAGE if FAT_BINARY.iter().all(|&byte| byte == 0) => {
                "this is a development build without GPU kernels: build assay with `make cuda`".to_owned()
            }
            UNSUPPORTED_PTX_VERSION => format!(
                "this GPU is none of {ARCHITECTURES}, so the driver must compile the PTX of nvcc {NVCC_VERSION}, but \
                 it supports only CUDA {driver}: update the driver, or build assay with nvcc {driver}"
            ),
            JIT_COMPILER_NOT_FOUND | JIT_COMPILATION_DISABLED => {
                "the driver must compile them: unset CUDA_DISABLE_PTX_JIT, and check that the driver's \
                 libnvidia-ptxjitcompiler.so.1 is installed"
                    .to_owned()
            }
            _ => return failed(&format!("cannot load the kernels ({}) with CUDA {driver}", self.describe()))(error),
        };
        Error::Device(format!("cannot load the kernels: {error}; {remedy}"))
    }

    /// Returns the form and its compiler, for people.
    pub(super) fn describe(self) -> String {
        if self.is_portable_ptx {
            format!("PTX of nvcc {NVCC_VERSION}, which the driver compiles")
        } else {
            format!("machine code of nvcc {NVCC_VERSION} for {ARCHITECTURES}")
        }
    }

    /// Returns the end of the line of numerics. Each driver's compiler may fuse other multiplications and additions.
    pub(super) fn numerics_suffix(self) -> String {
        if self.is_portable_ptx { format!(" ptx={}", self.driver) } else { String::new() }
    }
}
