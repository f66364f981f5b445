//! Attributes that are weighted by an MLP on the same row. Source: URM, in SGLang's `llama_reward.py`.
//!
//! W h has the mean and the spread of each attribute. The score is the sum of the means, each multiplied by its output
//! of the MLP. The published class computes the MLP in f16, and this one in f32.

use collective::Activations;

use super::mlp::{HiddenLayer, Mlp};
use super::{NonlinearHead, dot};
use crate::error::Result;
use crate::weights::Weights;

/// The weights of the attributes and of the MLP.
pub(super) struct Attributes {
    /// The even rows of W, [attributes, hidden].
    means: Vec<f32>,
    mlp: Mlp,
}

const SELU_SCALE: f64 = 1.050_700_987_355_480_5;
const SELU_ALPHA: f64 = 1.673_263_242_354_377_2;

// === impl Attributes ===

impl Attributes {
    /// Loads the tensors of `count` attributes.
    pub(super) fn load(
        weights: &Weights,
        count: usize,
        hidden: usize,
        weight: &str,
        layers: [&str; 3],
    ) -> Result<Self> {
        let matrix = weights.matrix(weight, [2 * count, hidden])?;
        let means = matrix.chunks_exact(hidden).step_by(2).flatten().copied().collect();

        let [first @ .., last] = layers;
        let hidden_layers = first.map(|module| HiddenLayer::load(weights, module, [hidden, hidden], selu));
        let hidden_layers = hidden_layers.into_iter().collect::<Result<_>>()?;
        Ok(Self { means, mlp: Mlp::load(weights, hidden_layers, last, [count, hidden])? })
    }
}

impl NonlinearHead for Attributes {
    fn outputs(&self, rows: &Activations) -> Result<Vec<f32>> {
        let mut outputs = Vec::new();
        for (row, factors) in rows.values().chunks_exact(rows.columns()).zip(self.mlp.forward(rows)?) {
            let means: Vec<f64> = self.means.chunks_exact(row.len()).map(|weight| dot(row, weight)).collect();
            let score: f64 = means.iter().zip(factors).map(|(mean, factor)| mean * factor).sum();
            outputs.push(score as f32);
            outputs.extend(means.into_iter().map(|mean| mean as f32));
        }
        Ok(outputs)
    }
}

fn selu(x: f32) -> f32 {
    let x = f64::from(x);
    (SELU_SCALE * if x > 0.0 { x } else { SELU_ALPHA * x.exp_m1() }) as f32
}
