//! The source of a device's weights: files, or random numbers for trials.

use crate::weights::Weights;

/// The source of the weights.
#[derive(Clone, Copy)]
pub(crate) enum WeightSource<'a> {
    /// A checkpoint, and the checkpoint with each adapter that is computed beside it.
    Files { weights: &'a Weights, adapted: &'a [Weights] },
    /// Random matrices that are generated on the device, and norms with weights of one, with a number of adapters. For
    /// speed tests.
    #[cfg(feature = "trial")]
    Random { adapters: usize },
}

/// Range of the random weights. It gives a standard deviation of 0.02, the usual initialization of such models.
#[cfg(feature = "trial")]
pub(crate) const RANDOM_WEIGHT_RANGE: f64 = 0.069_282_032_302_755_1;

impl<'a> From<&'a Weights> for WeightSource<'a> {
    fn from(weights: &'a Weights) -> Self {
        Self::Files { weights, adapted: &[] }
    }
}
