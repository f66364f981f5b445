//! The kernels that each generation of GPUs has, as kernels/kernels.h lists them.

#![cfg_attr(not(feature = "cuda"), expect(dead_code, reason = "the host has all kernels"))]

use architecture::Dtype;

/// The kernels of a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KernelSet {
    /// Compute capability 7.5, which has no bf16 and 64 KB of shared memory.
    Turing,
    /// Compute capability 8.0 and later.
    Full,
}

impl KernelSet {
    /// Returns the set for a major and minor compute capability. None if it is too old.
    pub(crate) fn for_capability(major: i32, minor: i32) -> Option<Self> {
        match (major, minor) {
            (8.., _) => Some(Self::Full),
            (7, 5..) => Some(Self::Turing),
            _ => None,
        }
    }

    /// Returns the dtypes: f32, and then those of 16 bits, the preferred one first.
    pub(crate) fn dtypes(self) -> &'static [Dtype] {
        match self {
            Self::Turing => &[Dtype::F32, Dtype::F16],
            Self::Full => &[Dtype::F32, Dtype::Bf16, Dtype::F16],
        }
    }

    /// Returns the head sizes for which attention runs on tensor cores.
    pub(crate) fn tensor_core_heads(self) -> &'static [usize] {
        match self {
            Self::Turing => &[64],
            Self::Full => &[64, 128, 256],
        }
    }
}
