//! The probability that a step is right: softmax over two labels. Source: `Qwen2ForProcessRewardModel`, and
//! `make_step_rewards` of its model card.

use collective::Activations;

use super::NonlinearHead;
use super::two_layers::TwoLayers;
use crate::error::Result;

/// The layers that compute the logits of both labels.
pub(super) struct Probability(pub(super) TwoLayers);

impl NonlinearHead for Probability {
    fn outputs(&self, rows: &Activations) -> Result<Vec<f32>> {
        let logits = self.0.outputs(rows)?;
        let (pairs, _) = logits.as_chunks();
        let probability =
            |&[incorrect, correct]: &[f32; 2]| (1.0 / (1.0 + f64::from(incorrect - correct).exp())) as f32;
        Ok(pairs.iter().map(probability).collect())
    }
}
