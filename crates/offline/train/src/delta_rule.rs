//! A gated delta rule as a part of a transformer block, in place of attention.

use std::sync::Arc;

use architecture::{Activation, DeltaRuleSizes, DeltaRuleTensors, LayerTensors};
use candle_core::{Result, Tensor};

use crate::ops::{self, AttentionRows};
use crate::parameters::{Projection, WeightReader};

/// The gated delta rule of a layer, without its output projection.
pub(crate) struct DeltaRuleLayer {
    settings: DeltaRuleSettings,
    /// The projection to all queries, all keys and all values.
    qkv: Projection,
    /// The weights of the convolution over the last tokens, [columns, 1, kernel].
    convolution: Tensor,
    strength: Projection,
    decay: Projection,
    decay_bias: Tensor,
    decay_rate: Tensor,
    gate: Projection,
    /// The norm of each value head's output.
    norm: Tensor,
}

/// The values of the model's config that a delta rule needs.
#[derive(Clone, Copy)]
pub(crate) struct DeltaRuleSettings {
    pub(crate) sizes: DeltaRuleSizes,
    pub(crate) norm_eps: f64,
}

/// The number that is added to the squares of a query or key before it is normalised.
const L2_NORM_EPSILON: f64 = 1e-6;

// === impl DeltaRuleLayer ===

impl DeltaRuleLayer {
    /// Reads the weights of a layer.
    pub(crate) fn read(
        settings: DeltaRuleSettings,
        tensors: &LayerTensors,
        rule_tensors: &DeltaRuleTensors,
        is_trained: bool,
        reader: &mut WeightReader<'_>,
    ) -> crate::Result<Self> {
        let [convolution, ..] = &rule_tensors.convolutions;
        let [columns, kernel] = convolution.shape;
        let gate = tensors.output_gate.as_ref().unwrap_or(&tensors.values);

        Ok(Self {
            settings,
            qkv: reader.projection(&tensors.queries, None, is_trained)?,
            convolution: reader.stored(&convolution.name, &[columns, 1, kernel], is_trained)?,
            strength: reader.projection(&rule_tensors.strength, None, is_trained)?,
            decay: reader.projection(&rule_tensors.decay, None, is_trained)?,
            decay_bias: reader.vector(&rule_tensors.decay_bias, is_trained)?,
            decay_rate: reader.vector(&rule_tensors.decay_rate, is_trained)?,
            gate: reader.projection(gate, None, is_trained)?,
            norm: reader.vector(&rule_tensors.norm, is_trained)?,
        })
    }

    /// Returns the input of the output projection, [rows, value_heads x value_dim], for x [rows, hidden].
    pub(crate) fn apply(&self, x: &Tensor, rows: &Arc<AttentionRows>) -> Result<Tensor> {
        let DeltaRuleSettings { sizes, norm_eps } = self.settings;
        let DeltaRuleSizes { key_heads, value_heads, key_dim, value_dim, .. } = sizes;
        let row_count = x.dim(0)?;
        let key_width = sizes.key_width();
        let value_width = sizes.value_width();

        let qkv = ops::convolution(&self.qkv.apply(x)?, &self.convolution, rows)?.silu()?;
        let key_heads_at = |start: usize| qkv.narrow(1, start, key_width)?.reshape((row_count, key_heads, key_dim));
        let queries = normalised(&key_heads_at(0)?, (key_dim as f64).sqrt().recip())?;
        let keys = normalised(&key_heads_at(key_width)?, 1.0)?;
        let values = qkv.narrow(1, 2 * key_width, value_width)?.reshape((row_count, value_heads, value_dim))?;

        let strengths = ops::sigmoid(&self.strength.apply(x)?)?;
        let steps = ops::softplus(&self.decay.apply(x)?.broadcast_add(&self.decay_bias)?)?;
        let decays = steps.broadcast_mul(&self.decay_rate.exp()?.neg()?)?;

        // candle's custom operations take at most three tensors
        let inputs = [&values, &Tensor::stack(&[queries, keys], 0)?, &Tensor::stack(&[decays, strengths], 0)?];
        let outputs = ops::norm(&ops::delta_rule(sizes, rows, inputs)?, &self.norm, 0.0, norm_eps)?;
        ops::gated(Activation::Silu, &self.gate.apply(x)?, &outputs.reshape((row_count, value_width))?)
    }
}

/// Scales each vector so that its L2 norm is `length`.
fn normalised(vectors: &Tensor, length: f64) -> Result<Tensor> {
    let size = vectors.dim(2)?;
    let no_weight = Tensor::zeros(size, vectors.dtype(), vectors.device())?;
    // a norm divides by the root of the mean, not of the sum
    ops::norm(vectors, &no_weight, length / (size as f64).sqrt(), L2_NORM_EPSILON / size as f64)
}
