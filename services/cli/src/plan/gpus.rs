//! The GPUs that the kernels support, with figures from their datasheets.

use serde::Serialize;

/// A kind of GPU.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(super) struct Gpu {
    pub(super) name: &'static str,
    /// Memory in GiB, as CUDA reports it.
    pub(super) memory: f64,
    /// Dense 16-bit matmul operations per second. All of these GPUs do twice as many in int8.
    pub(super) flops: f64,
    /// Memory bandwidth in bytes per second.
    pub(super) bandwidth: f64,
    /// Bandwidth to the other GPUs of the machine, in bytes per second and direction.
    pub(super) link: f64,
}

/// All supported GPUs. Their memory is less than in datasheets, which include error correction and the driver's share.
pub(super) const ALL: [Gpu; 6] = [
    Gpu { name: "a100-40gb", memory: 39.4, flops: 312e12, bandwidth: 1.555e12, link: 300e9 },
    Gpu { name: "a100", memory: 79.1, flops: 312e12, bandwidth: 2.039e12, link: 300e9 },
    Gpu { name: "l40s", memory: 44.3, flops: 362e12, bandwidth: 0.864e12, link: 32e9 },
    Gpu { name: "h100", memory: 79.1, flops: 989e12, bandwidth: 3.35e12, link: 450e9 },
    Gpu { name: "h200", memory: 139.7, flops: 989e12, bandwidth: 4.8e12, link: 450e9 },
    Gpu { name: "b200", memory: 178.3, flops: 2250e12, bandwidth: 8e12, link: 900e9 },
];

impl Gpu {
    pub(super) fn is_hopper(&self) -> bool {
        matches!(self.name, "h100" | "h200")
    }
}

/// Returns the GPU with this name.
pub(super) fn find(name: &str) -> Result<Gpu, String> {
    ALL.into_iter().find(|gpu| gpu.name == name).ok_or_else(|| format!("unknown GPU {name}"))
}
