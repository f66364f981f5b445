//! The scores of a check, beside the rewards of the same responses.
//!
//! The responses to one prompt succeed and fail together. So the unit of evidence is the mean of a group.

use serde::{Deserialize, Serialize};

use super::means::Mean;
use super::slope::SlopeSums;

/// Sums over the groups that a check has scored or skipped.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
pub(crate) struct CheckSums {
    pub(crate) name: Box<str>,
    /// The generation of the check's model at the last scores.
    pub(crate) generation: u64,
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

/// The reward of a response, and the check's score.
pub(crate) type CheckedResponse = (f32, f32);

/// Number of responses that count as a whole group. Fewer may be a part of one that a trainer has divided.
pub(super) const WHOLE_GROUP: usize = 8;
/// The weight of a response that no other has joined. The rest of its group may be at other gateways.
const SINGLE_WEIGHT: f64 = 1.0 / 16.0;

// === impl CheckSums ===

impl CheckSums {
    pub(crate) fn new(name: &str, generation: u64) -> Self {
        Self { name: name.into(), generation, ..Self::default() }
    }

    /// Counts responses, each with its reward. Returns those that the check has scored; `problem` explains the others.
    pub(crate) fn count(
        &mut self,
        responses: &[(f32, Option<f32>)],
        problem: impl FnOnce() -> String,
    ) -> Vec<CheckedResponse> {
        let checked = Vec::from_iter(responses.iter().filter_map(|(reward, score)| Some((*reward, (*score)?))));
        if checked.len() < responses.len() {
            self.skipped += (responses.len() - checked.len()) as u64;
            self.problem = problem().into();
        }
        self.scores.add(Mean::new(checked.iter().map(|(_, score)| *score)));
        checked
    }

    /// Adds the evidence of the responses to one prompt.
    pub(crate) fn add_group(&mut self, group: &[CheckedResponse]) {
        let reward = Mean::new(group.iter().map(|(reward, _)| *reward)).value();
        let score = Mean::new(group.iter().map(|(_, score)| *score)).value();
        let (Some(reward), Some(score)) = (reward, score) else { return };

        let weight = if group.len() == 1 { SINGLE_WEIGHT } else { (group.len() as f64 / WHOLE_GROUP as f64).min(1.0) };
        self.check = self.check.merge(GroupMeans { weight, mean: score, squares: 0.0 });
        self.reward = self.reward.merge(GroupMeans { weight, mean: reward, squares: 0.0 });

        let deviations = group.iter().map(|own| (f64::from(own.0) - reward, f64::from(own.1) - score));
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
