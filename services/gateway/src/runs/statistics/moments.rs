//! The distribution of scores: a histogram, the mean and the deviation, and the correlation with the number of tokens.

use proto::v1;
use serde::{Deserialize, Serialize};

/// Means and second moments of scores and lengths.
///
/// Sets are merged with the pairwise formula of Chan, Golub and LeVeque, which stays accurate for any number of scores.
#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize, Serialize)]
pub(super) struct ScoreMoments {
    count: f64,
    truncated_count: f64,
    mean_score: f64,
    mean_length: f64,

    // Sums of the squares and products of the deviations from the means.
    score_squares: f64,
    length_squares: f64,
    cross_products: f64,
}

/// Counts of scores in bins of width 1, centred on 0. The outermost bins also count all scores beyond them.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub(super) struct ScoreHistogram {
    counts: Vec<u64>,
}

pub(super) const BIN_COUNT: usize = 128;
/// Index of the bin for scores from 0 to 1.
const ZERO_BIN: usize = BIN_COUNT / 2;

// === impl ScoreMoments ===

impl ScoreMoments {
    /// Creates the moments of a single conversation.
    pub(super) fn single(score: f32, tokens: u32, is_truncated: bool) -> Self {
        Self {
            count: 1.0,
            truncated_count: if is_truncated { 1.0 } else { 0.0 },
            mean_score: score.into(),
            mean_length: tokens.into(),
            ..Self::default()
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.count as u64
    }

    /// Returns the moments of both sets of scores together.
    pub(super) fn merge(self, other: Self) -> Self {
        let count = self.count + other.count;
        if count == 0.0 {
            return self;
        }

        let other_fraction = other.count / count;
        let weight = self.count * other.count / count;
        let score_delta = other.mean_score - self.mean_score;
        let length_delta = other.mean_length - self.mean_length;

        Self {
            count,
            truncated_count: self.truncated_count + other.truncated_count,
            mean_score: self.mean_score + score_delta * other_fraction,
            mean_length: self.mean_length + length_delta * other_fraction,
            score_squares: self.score_squares + other.score_squares + score_delta * score_delta * weight,
            length_squares: self.length_squares + other.length_squares + length_delta * length_delta * weight,
            cross_products: self.cross_products + other.cross_products + score_delta * length_delta * weight,
        }
    }

    /// Returns the statistics as the API reports them, without a histogram.
    pub(super) fn to_spread(self) -> v1::ScoreSpread {
        // If all scores or all lengths are the same, there is no correlation.
        let norm = (self.score_squares * self.length_squares).sqrt();
        let length_correlation = if norm > 0.0 { (self.cross_products / norm).clamp(-1.0, 1.0) } else { 0.0 };

        v1::ScoreSpread {
            scores: self.count(),
            mean: self.mean_score,
            deviation: (self.score_squares / self.count.max(1.0)).sqrt(),
            mean_tokens: self.mean_length,
            length_correlation,
            truncated: self.truncated_count / self.count.max(1.0),
            ..v1::ScoreSpread::default()
        }
    }
}

// === impl ScoreHistogram ===

impl Default for ScoreHistogram {
    fn default() -> Self {
        Self { counts: vec![0; BIN_COUNT] }
    }
}

impl ScoreHistogram {
    pub(super) fn add(&mut self, score: f32) {
        let bin = (score.floor() + ZERO_BIN as f32).clamp(0.0, (BIN_COUNT - 1) as f32);
        self.counts[bin as usize] += 1;
    }

    /// Returns the histogram of both sets of scores together.
    pub(super) fn merge(&self, other: &Self) -> Self {
        Self { counts: self.counts.iter().zip(&other.counts).map(|(own, other)| own + other).collect() }
    }

    /// Returns the counts without the empty bins at both ends, and the score at which the first of them starts.
    pub(super) fn trimmed(&self) -> (Vec<u64>, i32) {
        let start = self.counts.iter().position(|count| *count > 0).unwrap_or(ZERO_BIN);
        let end = self.counts.iter().rposition(|count| *count > 0).map_or(start, |last| last + 1);
        (self.counts[start..end].to_vec(), start as i32 - ZERO_BIN as i32)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Conversations with more tokens count as truncated.
    const MAX_TOKENS: u32 = 50;

    fn moments_of(samples: &[(f32, u32)]) -> ScoreMoments {
        let singles = samples.iter().map(|&(score, tokens)| ScoreMoments::single(score, tokens, tokens > MAX_TOKENS));
        singles.fold(ScoreMoments::default(), ScoreMoments::merge)
    }

    /// Returns the mean of a function of score and length.
    fn mean_of(samples: &[(f32, u32)], term: impl Fn(f64, f64) -> f64) -> f64 {
        let sum: f64 = samples.iter().map(|&(score, tokens)| term(score.into(), tokens.into())).sum();
        sum / samples.len() as f64
    }

    proptest! {
        #[test]
        fn the_spread_is_that_of_the_definition(
            samples in prop::collection::vec((-30.0_f32..30.0, 1..100_u32), 2..200),
            split in 0..200_usize,
        ) {
            let (first, second) = samples.split_at(split.min(samples.len()));
            let spread = moments_of(first).merge(moments_of(second)).to_spread();

            let mean_score = mean_of(&samples, |score, _| score);
            let mean_length = mean_of(&samples, |_, length| length);
            let truncated = mean_of(&samples, |_, length| f64::from(length > f64::from(MAX_TOKENS)));
            prop_assert!((spread.mean - mean_score).abs() < 1e-9);
            prop_assert!((spread.mean_tokens - mean_length).abs() < 1e-9);
            prop_assert!((spread.truncated - truncated).abs() < 1e-9);

            let score_deviation = mean_of(&samples, |score, _| (score - mean_score).powi(2)).sqrt();
            let length_deviation = mean_of(&samples, |_, length| (length - mean_length).powi(2)).sqrt();
            prop_assert!((spread.deviation - score_deviation).abs() < 1e-9);

            if score_deviation * length_deviation > 1e-3 {
                let covariance = mean_of(&samples, |score, length| (score - mean_score) * (length - mean_length));
                let correlation = covariance / score_deviation / length_deviation;
                prop_assert!((spread.length_correlation - correlation).abs() < 1e-6);
            }
        }
    }
}
