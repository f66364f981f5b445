//! Objectives that are weighted by a gate. Source: ArmoRM, `LlamaForRewardModelWithGating`.
//!
//! The objectives r = W h are computed from the pooled row h, and the gate g = s softmax(MLP(p) / t) from the prompt's
//! row p. The score is the sum of g * (r M), which is r . c with the coefficients c = M g.
//!
//! A step reads the prompt's row of each sequence like any other read position, so every device supports it. The head
//! computes r and c of each row, and [`Gates`] combines those of a sequence and its prompt.

use architecture::{Gate, GatedTensors, MatrixSlice};
use collective::Activations;
use protocol::checksum::fold;
use protocol::{Partial, Partials};

use super::{NonlinearHead, dot};
use crate::batch::PackedBatch;
use crate::error::Result;
use crate::layers::Linear;
use crate::ops::PackedRows;
use crate::weights::Weights;

/// The weights of the objectives and of the gate.
pub(super) struct Gated {
    /// W, [objectives, hidden].
    objectives: Vec<f32>,
    /// M, [objectives, objectives].
    transform: Vec<f32>,
    /// The layers of the MLP that are followed by a ReLU.
    hidden_layers: Vec<Linear>,
    /// The last layer of the MLP, [objectives, width].
    last_weight: Vec<f32>,
    last_bias: Vec<f32>,
    temperature: f64,
    scale: f64,
}

/// The sequences of a step, each with the read position in its prompt.
pub(crate) struct Gates {
    /// Index of the prompt's row among all rows that are read. None: the sequence has no response.
    prompts: Vec<Option<usize>>,
    /// Number of objectives.
    objectives: usize,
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

        let layer = |(index, module): (usize, &str)| {
            let name = format!("{module}.weight");
            let columns = if index == 0 { hidden } else { gate.width };
            let shape = [gate.width, columns];
            let slice = MatrixSlice { name, shape, rows: (0..gate.width).into(), columns: 0..columns };
            let bias = weights.tensor(&format!("{module}.bias"), &[gate.width])?;
            Ok(Linear::biased(weights.packed(&slice)?, bias))
        };

        Ok(Self {
            objectives: weights.matrix(objectives, [count, hidden])?,
            transform: weights.matrix(transform, [count, count])?,
            hidden_layers: first.into_iter().enumerate().map(layer).collect::<Result<_>>()?,
            last_weight: weights.matrix(&format!("{last}.weight"), [count, gate.width])?,
            last_bias: weights.tensor(&format!("{last}.bias"), &[count])?,
            temperature: gate.temperature,
            scale: f64::from(weights.tensor(scale, &[1])?[0]),
        })
    }

    /// Computes the last layer, the softmax and the coefficients from a row of the last hidden layer.
    fn coefficients(&self, row: &[f32]) -> impl Iterator<Item = f32> {
        let layer = self.last_weight.chunks_exact(row.len()).zip(&self.last_bias);
        let logits: Vec<f64> =
            layer.map(|(weight, bias)| (dot(row, weight) + f64::from(*bias)) / self.temperature).collect();

        let max_logit = logits.iter().copied().fold(f64::MIN, f64::max);
        let powers: Vec<f64> = logits.iter().map(|logit| (logit - max_logit).exp()).collect();
        let factor = self.scale / powers.iter().sum::<f64>();

        self.transform.chunks_exact(powers.len()).map(move |row| {
            let products = row.iter().zip(&powers).map(|(&weight, power)| f64::from(weight) * power);
            (products.sum::<f64>() * factor) as f32
        })
    }
}

impl NonlinearHead for Gated {
    fn outputs(&self, rows: &Activations) -> Result<Vec<f32>> {
        let mut packed = PackedRows::default();
        let mut inner = rows.clone();
        for layer in &self.hidden_layers {
            let mut next = Activations::default();
            layer.forward(packed.pack(&inner), &[], &mut next)?; // (rows, width)
            next.values_mut().iter_mut().for_each(|x| *x = x.max(0.0));
            inner = next;
        }

        let mut outputs = Vec::new();
        let rows = rows.values().chunks_exact(rows.columns());
        for (row, inner) in rows.zip(inner.values().chunks_exact(inner.columns())) {
            outputs.extend(self.objectives.chunks_exact(row.len()).map(|weight| dot(row, weight) as f32));
            outputs.extend(self.coefficients(inner));
        }
        Ok(outputs)
    }
}

// === impl Gates ===

impl Gates {
    /// Adds the prompt's row of each sequence to the read positions of a batch.
    pub(crate) fn new(batch: &PackedBatch, response_start: &[u32], objectives: usize) -> (Self, PackedBatch) {
        let mut rows = Vec::new();
        let mut prompts = Vec::with_capacity(batch.ends.len());
        for start in batch.last_occurrences(response_start) {
            prompts.push(start.map(|_| batch.ends.len() + rows.len()));
            rows.extend(start);
        }
        (Self { prompts, objectives }, batch.clone().with_read_rows(&rows))
    }

    /// Returns the score and the objectives of each sequence, from the results of all rows that were read. A sequence
    /// without a response has no finite score.
    pub(crate) fn combine(&self, rows: &Partials) -> Partials {
        let mut combined = Partials::empty(1 + self.objectives);
        for (response, prompt) in rows.iter().zip(&self.prompts) {
            let objectives = &response.values[..self.objectives];
            let prompt = prompt.and_then(|prompt| rows.get(prompt));
            let score = prompt.map_or(f32::NAN, |prompt| dot(objectives, &prompt.values[self.objectives..]) as f32);
            let checksum = prompt.map_or(response.checksum, |prompt| fold(response.checksum, prompt.checksum));
            combined.push(Partial { values: &[&[score], objectives].concat(), checksum });
        }
        combined
    }
}
