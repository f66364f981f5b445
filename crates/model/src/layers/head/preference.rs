//! A vector for a response, and weights for its prompt. Source: GPM, `gpm_example_usage.py`.
//!
//! The vector is V h with the length 1, and the weights are softmax(P p) for the prompt's row p. A response has no score
//! of its own: a gateway compares the vectors of a group, and puts the result in the first output.

use collective::Activations;

use super::{NonlinearHead, dot, softmax_powers};
use crate::error::Result;
use crate::weights::Weights;

/// The matrices of both parts.
pub(super) struct PreferenceHead {
    /// V, [2 x weights, hidden].
    vector: Vec<f32>,
    /// P, [weights, hidden].
    weights: Vec<f32>,
}

/// The least length by which a vector is divided, as in PyTorch's `normalize`.
const MIN_LENGTH: f64 = 1e-12;

// === impl PreferenceHead ===

impl PreferenceHead {
    /// Loads V and P by these names, for `count` weights.
    pub(super) fn load(weights: &Weights, count: usize, hidden: usize, vector: &str, prompt: &str) -> Result<Self> {
        Ok(Self {
            vector: weights.matrix(vector, [2 * count, hidden])?,
            weights: weights.matrix(prompt, [count, hidden])?,
        })
    }
}

impl NonlinearHead for PreferenceHead {
    fn outputs(&self, rows: &Activations) -> Result<Vec<f32>> {
        let mut outputs = Vec::new();
        for row in rows.values().chunks_exact(rows.columns()) {
            let project = |matrix: &[f32]| matrix.chunks_exact(row.len()).map(|weight| dot(row, weight)).collect();

            let vector: Vec<f64> = project(&self.vector);
            let length = vector.iter().map(|x| x * x).sum::<f64>().sqrt().max(MIN_LENGTH);
            outputs.extend(vector.iter().map(|x| (x / length) as f32));

            let powers = softmax_powers(project(&self.weights));
            let sum: f64 = powers.iter().sum();
            outputs.extend(powers.iter().map(|power| (power / sum) as f32));
        }
        Ok(outputs)
    }
}

/// Returns the outputs of a sequence from those of two rows: 0 for the score, the response's vector, and the prompt's
/// weights.
pub(super) fn combine(response: &[f32], prompt: &[f32]) -> Vec<f32> {
    let length = response.len() / 3 * 2;
    [&[0.0], &response[..length], &prompt[length..]].concat()
}
