//! The scores of a check, beside the rewards of the same responses.
//!
//! The responses to one prompt succeed and fail together. So the unit of evidence is the mean of a group.

use serde::{Deserialize, Serialize};

use super::means::Mean;
use super::slope::SlopeSums;

/// Sums over the groups that a check has scored or skipped.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
pub(crate) struct CheckSums {
    pub(super) name: Box<str>,
    /// The generation of the check's model at the last scores.
    pub(super) generation: u64,
    /// The scores of all responses.
    pub(super) scores: Mean,
    pub(super) check: GroupMeans,
    pub(super) reward: GroupMeans,
    #[serde(default, skip_serializing_if = "SlopeSums::is_empty")]
    pub(super) slope: SlopeSums,
    /// Number of responses without a score.
    pub(crate) skipped: u64,
    /// The last reason for that. It quotes no text of a tenant.
    pub(super) problem: Box<str>,
}

/// The weighted moments of the means of groups.
#[derive(Debug, Clone, Copy, Default, Deserialize, Serialize)]
pub(super) struct GroupMeans {
    /// Number of independent groups that they are worth.
    pub(super) weight: f64,
    pub(super) mean: f64,
    /// The weighted sum of the squared deviations from the mean.
    squares: f64,
}

/// Number of responses that count as a whole group. Fewer may be a part of one that a trainer has divided.
const WHOLE_GROUP: f64 = 8.0;
/// The weight of a response that arrives alone, as most trainers send them.
const SINGLE_WEIGHT: f64 = 1.0 / 16.0;

// === impl CheckSums ===

impl CheckSums {
    pub(crate) fn new(name: &str, generation: u64) -> Self {
        Self { name: name.into(), generation, ..Self::default() }
    }

    /// Adds the reward and the check's score of each response to a prompt. `problem` explains a missing score.
    pub(crate) fn add_group(&mut self, responses: &[(f32, Option<f32>)], problem: impl FnOnce() -> String) {
        let checked = || responses.iter().filter_map(|(reward, score)| Some((*reward, (*score)?)));
        let rewards = Mean::new(checked().map(|(reward, _)| reward));
        let scores = Mean::new(checked().map(|(_, score)| score));
        if scores.count < responses.len() as u64 {
            self.skipped += responses.len() as u64 - scores.count;
            self.problem = problem().into();
        }

        let (Some(reward), Some(score)) = (rewards.value(), scores.value()) else { return };
        let weight = if scores.count == 1 { SINGLE_WEIGHT } else { (scores.count as f64 / WHOLE_GROUP).min(1.0) };
        self.scores.add(scores);
        self.check = self.check.merge(GroupMeans { weight, mean: score, squares: 0.0 });
        self.reward = self.reward.merge(GroupMeans { weight, mean: reward, squares: 0.0 });

        let deviations = checked().map(|own| (f64::from(own.0) - reward, f64::from(own.1) - score));
        self.slope = self.slope.merge(SlopeSums::of_group(deviations));
    }

    /// Adds later sums of the same check.
    pub(super) fn add(&mut self, later: &Self) {
        if later.scores.count > 0 {
            self.generation = later.generation;
        }
        if later.skipped > 0 {
            self.problem.clone_from(&later.problem);
        }
        self.scores.add(later.scores);
        self.check = self.check.merge(later.check);
        self.reward = self.reward.merge(later.reward);
        self.slope = self.slope.merge(later.slope);
        self.skipped += later.skipped;
    }
}

// === impl GroupMeans ===

impl GroupMeans {
    /// Returns the moments of both sets together.
    pub(super) fn merge(self, other: Self) -> Self {
        if other.weight == 0.0 {
            return self;
        }
        let weight = self.weight + other.weight;
        let delta = other.mean - self.mean;
        let between = delta * delta * self.weight * other.weight / weight;
        Self {
            weight,
            mean: self.mean + delta * (other.weight / weight),
            squares: self.squares + other.squares + between,
        }
    }

    /// Returns the variance of one group's mean.
    pub(super) fn variance(self) -> f64 {
        self.squares / (self.weight - 1.0).max(1.0)
    }
}
