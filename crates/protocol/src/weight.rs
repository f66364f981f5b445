//! The weight by which a tenant shares replicas and engines with others.

use std::num::NonZeroU32;

/// The weight of a tenant, or of its checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Weight(u32);

/// Number of parts in a weight of 1.
const PARTS: u64 = 16;

impl Weight {
    /// The weight of a tenant by default.
    pub const ONE: Self = Self(1);
    /// The weight of checks: a sixteenth. It is sent as 0.
    pub const SMALL: Self = Self(0);

    /// Reads the number in a [`Demand`](crate::Demand).
    pub fn from_wire(number: u32) -> Self {
        Self(number)
    }

    /// Returns the number for a [`Demand`](crate::Demand).
    pub fn to_wire(self) -> u32 {
        self.0
    }

    /// Returns it as a multiple of the smallest weight.
    pub fn parts(self) -> u64 {
        (u64::from(self.0) * PARTS).max(1)
    }

    /// Returns it as a multiple of [`Self::ONE`].
    pub fn as_f64(self) -> f64 {
        self.parts() as f64 / PARTS as f64
    }

    /// Returns a cost divided by the weight.
    pub fn divide(self, cost: u64) -> u64 {
        cost.checked_div(self.0.into()).unwrap_or(cost.saturating_mul(PARTS))
    }
}

impl From<NonZeroU32> for Weight {
    fn from(weight: NonZeroU32) -> Self {
        Self(weight.get())
    }
}
