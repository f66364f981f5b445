//! The interface for checks of a machine's driver, libraries and GPUs without a model. Every build has it, so that
//! callers need not know whether theirs has CUDA.

use std::collections::BTreeSet;

use crate::error::Result;

/// A machine whose NVIDIA driver has started.
pub trait CudaMachine: Send + Sync {
    /// Returns the driver's properties.
    fn driver(&self) -> &DriverDescription;

    /// Loads cuBLASLt and returns its version.
    ///
    /// # Errors
    /// If there is no version that fits the driver.
    fn cublaslt_version(&self) -> Result<String>;

    /// Loads NCCL and returns its version.
    ///
    /// # Errors
    /// If it is missing.
    fn nccl_version(&self) -> Result<String>;

    /// Loads the kernels on a GPU, and compares each with float64 on random numbers, in all of its dtypes.
    ///
    /// # Errors
    /// If the GPU cannot be opened, or fails.
    fn check_gpu(&self, ordinal: usize) -> Result<GpuReport>;

    /// Sends rows between these GPUs with the operations of a replica, and compares them. Blocks if a transfer hangs.
    ///
    /// # Errors
    /// If NCCL fails, or rows arrive changed.
    fn check_transfers(&self, ordinals: &[usize]) -> Result<()>;
}

/// The properties of a driver.
#[derive(Debug, Clone)]
pub struct DriverDescription {
    /// The version of CUDA that it supports, such as "13.0".
    pub cuda_version: String,
    /// Number of GPUs.
    pub gpus: usize,
    /// The form of the kernels that it loads.
    pub kernels: String,
}

/// The memory of a GPU.
#[derive(Debug, Clone, Copy)]
pub struct GpuMemory {
    /// Bytes that no program uses.
    pub free_bytes: usize,
    /// Bytes in all.
    pub total_bytes: usize,
}

/// The properties of a GPU, and the results of its kernels.
#[derive(Debug, Clone)]
pub struct GpuReport {
    /// Name and architecture, such as "NVIDIA H200, sm_90".
    pub name: String,
    /// Free memory in bytes.
    pub free_bytes: usize,
    /// A known fault of the libraries on this GPU, with its remedy.
    pub warning: Option<String>,
    /// The state of int8, or its fault. The other dtypes do not depend on it.
    pub int8: Result<String, String>,
    /// Number of checks of kernels.
    pub checks: usize,
    /// Largest error of the checks that hold, as a fraction of its limit.
    pub largest_error: f64,
    /// The checks that failed, each with its numbers.
    pub failures: Vec<String>,
}

/// Returns the paths of NVIDIA's libraries that this process has loaded, from /proc. Empty if that cannot be read.
pub fn loaded_libraries() -> Vec<String> {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let files = maps.lines().filter_map(|line| line.find('/').map(|start| &line[start..]));
    let libraries = ["libcuda.so", "libcublasLt.so", "libnccl.so"];
    let nvidia_files = files.filter(|file| libraries.iter().any(|library| file.contains(library)));
    nvidia_files.map(str::to_owned).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns a message for each of NVIDIA's libraries that this process has passed over for another copy.
pub fn skipped_libraries() -> Vec<String> {
    #[cfg(feature = "cuda")]
    return cuda::library::skipped().iter().map(|problem| format!("skipped a library: {problem}")).collect();
    #[cfg(not(feature = "cuda"))]
    Vec::new()
}
