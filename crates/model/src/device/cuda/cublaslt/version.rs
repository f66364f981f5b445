//! The versions of cuBLASLt: those that a driver can run, and those with a known wrong result.

use std::fmt;
use std::ops::Range;

use cuda::driver::CudaVersion;

/// A version as cublasLtGetVersion returns it: 130101 is 13.1.1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::device::cuda) struct CublasVersion(pub(super) usize);

/// The major versions that the declarations fit, the preferred one first.
const MAJOR_VERSIONS: [u32; 2] = [13, 12];
/// The oldest supported version.
pub(super) const MIN_VERSION: CublasVersion = CublasVersion(12_08_00);

/// The versions whose algorithm 66 can be wrong while another kernel uses tensor memory (cuBLAS patch release notes,
/// issues 5807900 and 5943783). Each range ends with the patch of its line.
const TENSOR_MEMORY_FAULT: [Range<usize>; 4] =
    [12_08_00..12_08_05, 12_09_00..12_09_02, 13_00_00..13_01_01, 13_02_00..13_02_02];
/// The major compute capabilities with tensor memory.
const TENSOR_MEMORY_CAPABILITIES: [i32; 2] = [10, 11];

/// Returns the major versions that a driver can run, the preferred one first.
pub(super) fn usable_majors(driver: CudaVersion) -> impl Iterator<Item = u32> {
    MAJOR_VERSIONS.into_iter().filter(move |&major| major <= driver.major)
}

// === impl CublasVersion ===

impl CublasVersion {
    pub(in crate::device::cuda) fn number(self) -> usize {
        self.0
    }

    pub(super) fn major(self) -> u32 {
        (self.0 / 10_000) as u32
    }

    /// Returns a warning if this version is known to compute wrong products on GPUs of this major compute capability.
    pub(in crate::device::cuda) fn known_fault(self, capability: i32) -> Option<String> {
        let faulty = TENSOR_MEMORY_FAULT.iter().find(|versions| versions.contains(&self.0))?;
        TENSOR_MEMORY_CAPABILITIES.contains(&capability).then(|| {
            format!(
                "cuBLAS {self} can compute wrong products on GPUs of compute capability {capability}.x while other \
                 kernels run: install cuBLAS {}, which has NVIDIA's patch",
                Self(faulty.end)
            )
        })
    }
}

impl fmt::Display for CublasVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major(), self.0 / 100 % 100, self.0 % 100)
    }
}
