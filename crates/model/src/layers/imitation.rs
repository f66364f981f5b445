//! The CPU's imitation of a device, for the check at load.
//!
//! Softmax amplifies the rounding of large queries and keys, so the CPU rounds them, and the rows that they are
//! computed from, where a device does. Elsewhere a second rounding would only add to the difference.

use architecture::Dtype;

use crate::pass::Pass;

/// The pass and the dtype of the device that the CPU imitates.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Imitation {
    pub(crate) pass: Pass,
    pub(crate) dtype: Dtype,
}

impl Imitation {
    /// Changes no number.
    pub(crate) const NONE: Self = Self { pass: Pass::Model, dtype: Dtype::F32 };

    /// Rounds numbers as the device does when it stores them.
    pub(crate) fn round(self, values: &mut [f32]) {
        if self.dtype != Dtype::F32 {
            values.iter_mut().for_each(|value| *value = self.dtype.round(*value));
        }
    }
}
