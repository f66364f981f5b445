//! The balance of each input of a layer's projections in int8. Projections that read one input share it.
//!
//! The size of an input is estimated from the weights that produce it. A norm's results have the size of its weights.

use std::iter::repeat_n;
use std::sync::OnceLock;

use architecture::{LayerTensors, MatrixSlice, ModelShard, VectorSlice};
use ops::balance;

use super::Weights;
use crate::error::Result;

/// The balances of a layer. They need a pass over its matrices, so they are computed at their first use, and kept.
pub(super) struct LayerBalance {
    tensors: LayerTensors,
    norm_offset: f32,
    head_dim: usize,
    factors: OnceLock<Factors>,
}

/// The factors of the four inputs of a layer.
struct Factors {
    mixer: Vec<f32>,
    output: Vec<f32>,
    mlp: Vec<f32>,
    down: Vec<f32>,
}

impl LayerBalance {
    pub(super) fn new(shard: &ModelShard, layer: usize) -> Self {
        let norm_offset = shard.blueprint().norm_weight.offset();
        Self { tensors: shard.layer(layer), norm_offset, head_dim: shard.config.head_dim, factors: OnceLock::new() }
    }

    /// Iterates over the names and shapes of the tensors that the balances depend on.
    pub(super) fn sources(&self) -> impl Iterator<Item = (&str, Vec<usize>)> {
        let LayerTensors { norms, delta_rule, .. } = &self.tensors;
        let norms =
            [&norms.before_attention, &norms.before_mlp].into_iter().chain(delta_rule.iter().map(|rule| &rule.norm));
        let matrices = self.tensors.matrices().map(|slice| (slice.name.as_str(), slice.shape.to_vec()));
        matrices.chain(norms.map(|slice| (slice.name.as_str(), vec![slice.len])))
    }

    /// Returns the factors of the inputs of one of the layer's matrices.
    pub(super) fn of(&self, slice: &MatrixSlice, weights: &Weights) -> Result<Vec<f32>> {
        let factors = match self.factors.get() {
            Some(factors) => factors,
            None => {
                let factors = self.compute(weights)?;
                self.factors.get_or_init(|| factors)
            }
        };

        let LayerTensors { output, gate, up, down, .. } = &self.tensors;
        Ok(match &slice.name {
            name if *name == output.name => factors.output.clone(),
            name if *name == gate.name || *name == up.name => factors.mlp.clone(),
            name if *name == down.name => factors.down.clone(),
            _ => factors.mixer.clone(),
        })
    }

    fn compute(&self, weights: &Weights) -> Result<Factors> {
        let LayerTensors { queries, keys, values, output_gate, delta_rule, output, gate, up, down, norms, .. } =
            &self.tensors;
        let measure =
            |slice: &MatrixSlice, inputs: &[f32]| weights.find(&slice.name, &slice.shape)?.measure(slice, inputs);

        let mixer_inputs = self.norm(&norms.before_attention, weights)?;
        let mut readers = measure(values, &mixer_inputs)?;
        let rates = delta_rule.iter().flat_map(|rule| [&rule.strength, &rule.decay]);
        for slice in output_gate.iter().chain([queries, keys]).chain(rates) {
            readers.append(&measure(slice, &mixer_inputs)?);
        }

        let (value_sizes, gate_sizes) = readers.outputs.split_at(values.rows.count());
        let output_inputs: Vec<f32> = match delta_rule {
            // the norm of each head, times the gate
            Some(rule) => weights
                .vector(&rule.norm)?
                .iter()
                .cycle()
                .zip(gate_sizes)
                .map(|(a, b)| a * b)
                .take(output.columns.len())
                .collect(),
            // a mean of the values, which several query heads share
            None => {
                let group = output.columns.len() / value_sizes.len();
                value_sizes.chunks(self.head_dim).flat_map(|head| repeat_n(head, group)).flatten().copied().collect()
            }
        };

        let mlp_inputs = self.norm(&norms.before_mlp, weights)?;
        let mut mlp_readers = measure(gate, &mlp_inputs)?;
        let up = measure(up, &mlp_inputs)?;
        let down_inputs: Vec<f32> = mlp_readers.outputs.iter().zip(&up.outputs).map(|(gate, up)| gate * up).collect();
        mlp_readers.append(&up);

        Ok(Factors {
            mixer: balance(&mixer_inputs, &readers),
            output: balance(&output_inputs, &measure(output, &output_inputs)?),
            mlp: balance(&mlp_inputs, &mlp_readers),
            down: balance(&down_inputs, &measure(down, &down_inputs)?),
        })
    }

    fn norm(&self, slice: &VectorSlice, weights: &Weights) -> Result<Vec<f32>> {
        Ok(weights.vector(slice)?.into_iter().map(|weight| weight + self.norm_offset).collect())
    }
}
