//! The mean and the standard deviation of a reward model's scores. OpenRLHF measures them during training and writes
//! them to config.json as `mean` and `std`.

use std::fmt;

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

    /// Parses the JSON `[mean, std]`. Returns `None` for any other text.
    pub fn from_json(text: &str) -> Option<Self> {
        let [mean, deviation] = serde_json::from_str(text).ok()?;
        Self::new(mean, deviation)
    }

    /// Returns (score - mean) / deviation.
    pub fn apply(&self, score: f32) -> f32 {
        ((f64::from(score) - self.mean) / self.deviation) as f32
    }

    /// Returns the raw score of a normalized one.
    pub fn undo(&self, score: f32) -> f32 {
        (f64::from(score) * self.deviation + self.mean) as f32
    }
}

/// Writes the text that the digest of a reward covers.
impl fmt::Display for Normalization {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "mean {}, std {}", self.mean, self.deviation)
    }
}

#[cfg(test)]
mod tests;
