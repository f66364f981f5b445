//! The mean and the standard deviation of a reward model's scores. OpenRLHF measures them during training and writes
//! them to config.json as `mean` and `std`.

/// The mean and the standard deviation of a model's scores.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Normalization {
    mean: f64,
    deviation: f64,
}

// === impl Normalization ===

impl Normalization {
    /// Creates a normalization. Returns `None` if a number is not finite, or if the deviation is not positive.
    pub(crate) fn new(mean: f64, deviation: f64) -> Option<Self> {
        (mean.is_finite() && deviation.is_finite() && deviation > 0.0).then_some(Self { mean, deviation })
    }

    /// Returns (score - mean) / deviation.
    pub fn apply(&self, score: f32) -> f32 {
        ((f64::from(score) - self.mean) / self.deviation) as f32
    }
}

#[cfg(test)]
mod tests;
