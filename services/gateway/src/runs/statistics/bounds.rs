//! Counts the scores that leave what a reward's file expects: the range of a part, or everything above `missing`.

use proto::v1::{Warning, WarningKind};
use serde::{Deserialize, Serialize};

use super::means::NamedMeans;

/// The counts of some responses.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
pub(crate) struct BoundSums {
    /// For each part with a range, the share of its scores that lie outside.
    pub(crate) outside: NamedMeans,
    /// Number of rewards below the fallback reward.
    pub(crate) below_fallback: u64,
}

/// The share of scores outside a range from which a run warns. Chance alone puts 2 of n + 1 outside a range of n.
const MAX_OUTSIDE_SHARE: f64 = 0.2;
/// Number of scores of a run from which that share counts.
const MIN_SCORES: u64 = 16;

impl BoundSums {
    pub(super) fn is_empty(&self) -> bool {
        self.outside.is_empty() && self.below_fallback == 0
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.outside.add(&other.outside);
        self.below_fallback += other.below_fallback;
    }

    /// Returns the warnings about these recent responses, in a run with this many scores.
    pub(super) fn warnings(&self, reward: &str, scores: u64) -> Vec<Warning> {
        let mut warnings = Vec::new();
        for (part, share) in self.outside.values() {
            if share > MAX_OUTSIDE_SHARE && scores >= MIN_SCORES {
                let message = format!(
                    "the part {part} of {reward} scores outside its calibrated range: {:.0} % of its recent scores are \
                     bounded, so calibrate again on pairs like these rollouts",
                    100.0 * share
                );
                warnings.push(Warning::new(WarningKind::OutsideRange, reward, &part, message));
            }
        }

        if self.below_fallback > 0 {
            let message = format!(
                "real rewards of {reward} lie below its fallback: a response without a score beats {} recent ones, so \
                 lower missing",
                self.below_fallback
            );
            warnings.push(Warning::new(WarningKind::BelowFallback, reward, "missing", message));
        }
        warnings
    }
}
