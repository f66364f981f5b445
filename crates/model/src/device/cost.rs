//! The least work that an operation on a device needs.

#![cfg_attr(not(feature = "trial"), expect(unreachable_pub, reason = "the trial exports it"))]

/// The work of some operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, serde::Serialize)]
pub struct OperationCost {
    /// Operations on tensor cores: multiplications and additions.
    pub flops: f64,
    /// Minimum number of bytes that are read from or written to the device's memory.
    pub bytes: f64,
}

impl OperationCost {
    /// Returns the cost of a kernel that is limited by memory.
    pub(crate) fn moving(bytes: usize) -> Self {
        Self { flops: 0.0, bytes: bytes as f64 }
    }
}

impl std::iter::Sum for OperationCost {
    fn sum<I: Iterator<Item = Self>>(costs: I) -> Self {
        costs.fold(Self::default(), |sum, cost| Self { flops: sum.flops + cost.flops, bytes: sum.bytes + cost.bytes })
    }
}
