//! The scores on which a part was calibrated. Its weight says nothing about others, so their effect is bounded.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The lowest and the highest score of a calibration.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(expecting = "the lowest and the highest score, as in [-8.5, 9]")]
pub struct FittedRange(pub f64, pub f64);

/// The most that a score counts beyond a range, as a share of its width.
const MARGIN_SHARE: f64 = 0.25;

impl FittedRange {
    /// True if it has a finite width above 0.
    pub fn is_valid(self) -> bool {
        self.margin() > 0.0 && self.margin().is_finite()
    }

    /// True for a score between both ends.
    pub fn contains(self, score: f32) -> bool {
        (self.0..=self.1).contains(&f64::from(score))
    }

    /// Returns the score as it counts. Outside the range it flattens, but still rises: clipping would make all rollouts
    /// of a policy tie once they have left the range.
    pub fn bound(self, score: f32) -> f64 {
        let inside = f64::from(score).max(self.0).min(self.1);
        let excess = f64::from(score) - inside;
        inside + excess / (1.0 + excess.abs() / self.margin())
    }

    /// Returns the numbers between which every bounded score lies.
    pub fn limits(self) -> [f64; 2] {
        [self.0 - self.margin(), self.1 + self.margin()]
    }

    fn margin(self) -> f64 {
        MARGIN_SHARE * (self.1 - self.0)
    }
}
