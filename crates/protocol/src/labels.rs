//! The outputs of a language model that is read at its labels: tokens that can begin an answer.
//!
//! ```text
//! | logit of each label, then zeros: MAX_LABELS | log-sum-exp of each part of the vocabulary: VOCAB_PARTS |
//! ```
//!
//! A rank holds whole parts. It fills in their values and the logits of the labels in them, and zeros elsewhere. So the
//! sum over the ranks is exact, and the parts are the same for any number of ranks.

use std::ops::Range;

use crate::Outputs;

/// Maximum number of labels of a conversation.
pub const MAX_LABELS: usize = 64;

/// Number of parts of the vocabulary. A model needs at least this many tokens.
pub const VOCAB_PARTS: usize = 16;

/// Number of outputs of a language model.
pub const LABEL_OUTPUTS: usize = MAX_LABELS + VOCAB_PARTS;

/// The logits of the labels of a conversation, and the normalizer of the whole vocabulary.
#[derive(Debug, Clone, PartialEq)]
pub struct LabelLogits {
    /// The logit of each label.
    pub logits: Vec<f64>,
    /// The log-sum-exp of the logits of all tokens.
    pub log_normalizer: f64,
}

/// Returns the token ids of a part of the vocabulary.
pub fn vocab_part(vocab: usize, part: usize) -> Range<usize> {
    vocab * part / VOCAB_PARTS..vocab * (part + 1) / VOCAB_PARTS
}

/// Returns the parts of the vocabulary that a rank holds. Some of more than [`VOCAB_PARTS`] ranks hold none.
pub fn parts_of_rank(rank: usize, world_size: usize) -> Range<usize> {
    VOCAB_PARTS * rank / world_size..VOCAB_PARTS * (rank + 1) / world_size
}

// === impl LabelLogits ===

impl LabelLogits {
    /// Reads the outputs of a conversation with this many labels.
    pub fn new(outputs: &Outputs, labels: usize) -> Self {
        let values = || outputs.iter().map(f64::from);
        let parts: Vec<f64> = values().skip(MAX_LABELS).collect();
        Self { logits: values().take(labels.min(MAX_LABELS)).collect(), log_normalizer: log_sum_exp(&parts) }
    }

    /// Returns the softmax over the labels alone.
    pub fn probabilities(&self) -> Vec<f64> {
        let normalizer = log_sum_exp(&self.logits);
        self.logits.iter().map(|logit| (logit - normalizer).exp()).collect()
    }

    /// Returns the logarithm of each label's probability in the whole vocabulary.
    pub fn log_probabilities(&self) -> Vec<f64> {
        // rounding can lift a logit just above the normalizer
        self.logits.iter().map(|logit| (logit - self.log_normalizer).min(0.0)).collect()
    }

    /// Returns the label mass: the probability that the next token is one of the labels.
    pub fn mass(&self) -> f64 {
        (log_sum_exp(&self.logits) - self.log_normalizer).min(0.0).exp()
    }
}

fn log_sum_exp(values: &[f64]) -> f64 {
    let max = values.iter().copied().fold(f64::MIN, f64::max);
    max + values.iter().map(|value| (value - max).exp()).sum::<f64>().ln()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ranks_hold_each_token_once() {
        for world_size in [1, 2, 3, 8, 16, 32] {
            let parts = (0..world_size).flat_map(|rank| parts_of_rank(rank, world_size));
            assert!(parts.flat_map(|part| vocab_part(1001, part)).eq(0..1001), "{world_size} ranks");
        }
    }

    #[test]
    fn the_mass_is_the_share_of_the_labels_in_all_parts() {
        let mut others = vec![0.0; LABEL_OUTPUTS - 1];
        // the labels weigh 3 and 1, and each part weighs 1; the offset would overflow exp
        others[0] = 800.0;
        others[MAX_LABELS - 1..].fill(800.0);
        let labels = LabelLogits::new(&Outputs { score: 800.0 + 3f32.ln(), others: others.into() }, 2);

        assert!((labels.mass() - 0.25).abs() < 1e-4);
        assert!((labels.probabilities()[0] - 0.75).abs() < 1e-4);
        assert!((labels.log_probabilities()[1] + 16f64.ln()).abs() < 1e-9);
    }
}
