//! Objectives that are weighted by a gate. Source: ArmoRM, `LlamaForRewardModelWithGating`.
//!
//! The objectives r = W h are computed from the pooled row h, and the gate g = s softmax(MLP(p) / t) from the prompt's
//! row p. The score is the sum of g * (r M), which is r . c with the coefficients c = M g.
//!
//! The head computes r and c of each row, and `gates` combines those of a sequence and its prompt.

use architecture::{Gate, GatedTensors};
use collective::Activations;

use super::mlp::{HiddenLayer, Mlp};
use super::{NonlinearHead, dot, softmax_powers};
use crate::error::Result;
use crate::weights::Weights;

/// The weights of the objectives and of the gate.
pub(super) struct Gated {
    /// W, [objectives, hidden].
    pub(super) objectives: Vec<f32>,
    /// M, [objectives, objectives].
    pub(super) transform: Vec<f32>,
    pub(super) mlp: Mlp,
    pub(super) temperature: f64,
    pub(super) scale: f64,
}

// === impl Gated ===

impl Gated {
    /// Loads the tensors, for W of the shape `[count, hidden]`.
    pub(super) fn load(
        weights: &Weights,
        count: usize,
        hidden: usize,
        gate: &Gate,
        tensors: GatedTensors,
    ) -> Result<Self> {
        let GatedTensors { objectives, transform, scale, layers: [first @ .., last] } = tensors;
        let objectives = weights.matrix(objectives, [count, hidden])?;
        let transform = weights.matrix(transform, [count, count])?;

        let mut hidden_layers = Vec::new();
        for (module, inputs) in first.into_iter().zip([hidden, gate.width, gate.width]) {
            hidden_layers.push(HiddenLayer::load(weights, module, [gate.width, inputs], |x| x.max(0.0))?);
        }

        Ok(Self {
            objectives,
            transform,
            mlp: Mlp::load(weights, hidden_layers, last, [count, gate.width])?,
            temperature: gate.temperature,
            scale: f64::from(weights.tensor(scale, &[1])?[0]),
        })
    }

    /// Computes the softmax and the coefficients from the outputs of the MLP.
    fn coefficients(&self, logits: &[f64]) -> impl Iterator<Item = f32> {
        let powers = softmax_powers(logits.iter().map(|logit| logit / self.temperature).collect());
        let factor = self.scale / powers.iter().sum::<f64>();

        self.transform.chunks_exact(powers.len()).map(move |row| {
            let products = row.iter().zip(&powers).map(|(&weight, power)| f64::from(weight) * power);
            (products.sum::<f64>() * factor) as f32
        })
    }
}

impl NonlinearHead for Gated {
    fn outputs(&self, rows: &Activations) -> Result<Vec<f32>> {
        let mut outputs = Vec::new();
        for (row, logits) in rows.values().chunks_exact(rows.columns()).zip(self.mlp.forward(rows)?) {
            outputs.extend(self.objectives.chunks_exact(row.len()).map(|weight| dot(row, weight) as f32));
            outputs.extend(self.coefficients(&logits));
        }
        Ok(outputs)
    }
}
