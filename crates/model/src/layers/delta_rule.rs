//! A gated delta rule as a part of a transformer block, in place of attention.

use architecture::{Activation, DeltaRuleSizes, DeltaRuleTensors, LayerTensors};
use batch::RowBlock;
use ops::{DeltaHeads, LayerCache, Norm, OutputRows, RecordPart};

use super::{Linear, Loader, StepBuffers};
use crate::error::Result;

/// One rank's heads of a layer's gated delta rule.
pub(crate) struct DeltaRuleHeads {
    /// Projections to the parts of the pool's records, in order.
    inputs: [Linear; 5],
    decay_bias: Vec<f32>,
    /// Rate of the decay, a negative number for each value head.
    decay_rate: Vec<f32>,
    heads: DeltaHeads,
    /// Norm of each value head's output.
    norm: Norm,
    /// Gate of the output.
    gate: Linear,
    output: Linear,
}

// === impl DeltaRuleHeads ===

impl DeltaRuleHeads {
    /// Loads the gated delta rule of a layer.
    ///
    /// # Errors
    /// If a tensor is missing or invalid.
    pub(crate) fn load(
        loader: &Loader<'_>,
        sizes: DeltaRuleSizes,
        tensors: &LayerTensors,
        rule: &DeltaRuleTensors,
    ) -> Result<Self> {
        let LayerTensors { queries, keys, values, output, .. } = tensors;
        let projection = |slice| loader.output_split(slice, None);
        let [query_convolution, key_convolution, value_convolution] = &rule.convolutions;
        let filters = |slice| loader.weights.filters(slice);
        let gate = tensors.output_gate.as_ref().unwrap_or(values);

        Ok(Self {
            inputs: [
                projection(queries)?,
                projection(keys)?,
                projection(values)?,
                projection(&rule.strength)?,
                projection(&rule.decay)?,
            ],
            decay_bias: loader.weights.vector(&rule.decay_bias)?,
            decay_rate: loader.weights.vector(&rule.decay_rate)?.into_iter().map(|rate| -rate.exp()).collect(),
            heads: DeltaHeads::new(
                sizes,
                &[filters(query_convolution)?, filters(key_convolution)?, filters(value_convolution)?],
            ),
            norm: Norm { weight: loader.weights.vector(&rule.norm)?, eps: loader.shard.config.norm_eps },
            gate: projection(gate)?,
            output: loader.input_split(output)?,
        })
    }

    /// Computes the inputs of the rule for the rows in `step.packed`, and writes them to the step's pool.
    ///
    /// # Errors
    /// If another rank has left.
    pub(crate) fn write_inputs(&self, rows: &RowBlock, step: &mut StepBuffers) -> Result<()> {
        let StepBuffers { states, y, packed, .. } = step;
        let parts = [RecordPart::Query, RecordPart::Key, RecordPart::Values, RecordPart::Strengths, RecordPart::Decays];

        for (projection, part) in self.inputs.iter().zip(parts) {
            projection.forward(packed, &rows.adapters, y)?;
            match part {
                RecordPart::Query | RecordPart::Key | RecordPart::Values => {}
                RecordPart::Strengths => y.values_mut().iter_mut().for_each(|x| *x = sigmoid(*x)),
                RecordPart::Decays => {
                    let parameters = self.decay_bias.iter().zip(&self.decay_rate).cycle();
                    for (x, (bias, rate)) in y.values_mut().iter_mut().zip(parameters) {
                        *x = rate * softplus(*x + bias);
                    }
                }
            }

            states.write(rows.first_row(), part, y);
        }
        Ok(())
    }

    /// Computes the outputs of the rule in the step's pool.
    pub(crate) fn run(&self, step: &mut StepBuffers, outputs: OutputRows, cache: &mut LayerCache<'_>) {
        self.heads.run(&mut step.states, outputs, cache);
    }

    /// Computes the rest of the layer's first half for the rows in `step.packed`. The result is in `step.y`, [rows,
    /// hidden].
    ///
    /// # Errors
    /// If another rank has left.
    pub(crate) fn forward(&self, rows: &RowBlock, step: &mut StepBuffers) -> Result<()> {
        let StepBuffers { states, x, y, packed, .. } = step;
        states.read(&rows.sources, x); // (rows, value_heads x value_dim)
        ops::norm_runs(x, &self.norm);

        self.gate.forward(packed, &rows.adapters, y)?;
        ops::gate_and_pack(Activation::Silu, y, x, packed.in_layout(self.output.row_layout()));
        self.output.forward(packed, &rows.adapters, y)
    }
}

/// Returns 1 / (1 + e^-x), rounded once.
fn sigmoid(x: f32) -> f32 {
    (1.0 / (1.0 + f64::from(-x).exp())) as f32
}

/// Returns ln(1 + e^x), rounded once.
fn softplus(x: f32) -> f32 {
    let x = f64::from(x);
    (x.max(0.0) + (-x.abs()).exp().ln_1p()) as f32
}
