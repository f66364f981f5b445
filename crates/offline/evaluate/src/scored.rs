//! A comparison with its scores.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A comparison with its scores. Tables are computed from these.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ScoredComparison {
    /// The number of the comparison in the data, from 1.
    pub number: u64,
    /// The id in the data.
    pub id: Value,
    /// The subset of the benchmark.
    pub subset: String,
    /// The number of the first comparison with the same prompt, if several have it. They are not independent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prompt_of: Option<u64>,
    /// True if the right response wins when both have the same score.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub wins_ties: bool,
    /// The number of right responses. Their scores come first.
    pub chosen: usize,
    /// The scores, one for each response.
    pub scores: Vec<f64>,
    /// The length of each conversation in tokens, if known.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tokens: Vec<u32>,
    /// The number of conversations that were truncated.
    #[serde(skip_serializing_if = "is_zero")]
    pub truncated: usize,
    /// The difference between a pairwise judge's probabilities in the two orders of a pair.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disagreement: Option<f64>,
    /// True if that judge prefers another response in each order.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub depends_on_order: bool,
    /// The verdicts of a judge.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub criteria: Vec<CriterionScores>,
}

/// The verdicts of a judge on one criterion, for the responses of a comparison.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CriterionScores {
    /// The name of the criterion, or else the start of its text.
    pub name: String,
    /// The weight. If it is negative, a lower value is better.
    pub weight: f32,
    /// The value for each response.
    pub values: Vec<f32>,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

// === impl ScoredComparison ===

impl ScoredComparison {
    /// Returns the scores of the right responses.
    pub fn right(&self) -> &[f64] {
        self.scores.split_at_checked(self.chosen).unwrap_or_default().0
    }

    /// Returns the scores of the wrong responses.
    pub fn wrong(&self) -> &[f64] {
        self.scores.split_at_checked(self.chosen).unwrap_or_default().1
    }

    /// Returns the score of the best right response minus that of the best wrong one.
    pub fn margin(&self) -> f64 {
        highest(self.right()) - highest(self.wrong())
    }

    /// Returns the [margin](Self::margin) that one criterion alone would give.
    pub(crate) fn margin_by(&self, criterion: &CriterionScores) -> f64 {
        let sign = if criterion.weight < 0.0 { -1.0 } else { 1.0 };
        let scores = criterion.values.iter().map(|value| sign * f64::from(*value)).collect();
        Self { scores, chosen: self.chosen, ..Self::default() }.margin()
    }

    /// Returns the same comparison for a model that has no scores for it, and so gets it wrong.
    #[must_use]
    pub fn failed(&self) -> Self {
        let scores = (0..self.scores.len()).map(|index| if index < self.chosen { 0.0 } else { 1.0 }).collect();
        Self { scores, ..self.clone() }
    }

    /// Returns true if the best right response beats all wrong ones.
    pub(crate) fn is_right(&self) -> bool {
        self.margin() > 0.0 || self.wins_ties && self.margin() == 0.0
    }

    /// Returns true if a right and a wrong response have the same score.
    pub fn is_tied(&self) -> bool {
        self.right().iter().any(|score| self.wrong().contains(score))
    }

    /// Returns the mean length of the right responses minus that of the wrong ones, in tokens; `None` if lengths are
    /// not known.
    pub(crate) fn longer_by(&self) -> Option<f64> {
        let (right, wrong) =
            self.tokens.split_at_checked(self.chosen).filter(|_| self.tokens.len() == self.scores.len())?;
        let mean = |tokens: &[u32]| tokens.iter().copied().map(f64::from).sum::<f64>() / tokens.len() as f64;
        Some(mean(right) - mean(wrong)).filter(|difference| difference.is_finite())
    }
}

/// Returns the highest score.
pub(crate) fn highest(scores: &[f64]) -> f64 {
    scores.iter().copied().fold(f64::NEG_INFINITY, f64::max)
}

/// Returns the lowest score.
pub(crate) fn lowest(scores: &[f64]) -> f64 {
    scores.iter().copied().fold(f64::INFINITY, f64::min)
}
