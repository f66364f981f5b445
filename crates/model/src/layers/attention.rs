//! Attention as a part of a transformer block.

use architecture::{LayerNorms, LayerTensors, MatrixSlice, RopePairs, VectorSlice};
use batch::RowBlock;
use ops::{Attention, LayerCache, LayerKeys, Norm};

use super::{Linear, Loader, StepBuffers};
use crate::error::Result;

/// One rank's heads of a layer's attention.
pub(crate) struct AttentionHeads {
    queries: RotatedProjection,
    keys: RotatedProjection,
    values: Linear,
    attention: Attention,
    /// Index of the layer's rotary embedding.
    rope: usize,
    /// Gate of the output.
    gate: Option<Linear>,
    output: Linear,
}

/// The projection to queries or to keys.
struct RotatedProjection {
    linear: Linear,
    bias: Option<Vec<f32>>,
    /// Norm of each head.
    norm: Option<Norm>,
}

// === impl AttentionHeads ===

impl AttentionHeads {
    /// Loads the attention of the layer with this index.
    ///
    /// # Errors
    /// If a tensor is missing or invalid.
    pub(crate) fn load(
        loader: &Loader<'_>,
        layer: usize,
        tensors: LayerTensors,
        norms: &LayerNorms<Norm>,
    ) -> Result<Self> {
        let shard = &loader.shard;
        let config = &loader.shard.config;

        // the only kind that `RopeTable::rotate` implements
        let RopePairs::Halves = shard.blueprint().rope_pairs;
        let [query_bias, key_bias, value_bias] = tensors.biases.map_or([None, None, None], |biases| biases.map(Some));

        Ok(Self {
            queries: RotatedProjection::load(loader, &tensors.queries, query_bias, norms.queries.clone())?,
            keys: RotatedProjection::load(loader, &tensors.keys, key_bias, norms.keys.clone())?,
            values: loader.output_split(&tensors.values, value_bias)?,
            attention: Attention {
                heads: shard.heads,
                kv_heads: shard.kv_heads,
                head_dim: config.head_dim,
                scale: config.attention_scale as f32,
                soft_cap: config.soft_cap.map(|cap| cap as f32),
                window: config.layers[layer].window,
            },
            rope: config.layers[layer].rope,
            gate: tensors.output_gate.map(|gate| loader.output_split(&gate, None)).transpose()?,
            output: loader.input_split(&tensors.output)?,
        })
    }

    /// Computes the keys and values of the rows in `step.packed`, and writes them to the step's pool.
    ///
    /// # Errors
    /// If another rank has left.
    pub(crate) fn write_keys_values(&self, rows: &RowBlock, step: &mut StepBuffers) -> Result<()> {
        self.keys.forward(rows, self.rope, step)?; // (rows, kv_heads x head_dim)
        let StepBuffers { pool, y, packed, .. } = step;
        pool.write_keys(rows.first_row(), y);

        self.values.forward(packed, &rows.adapters, y)?;
        pool.write_values(rows.first_row(), y);
        Ok(())
    }

    /// Computes attention for the rows in `step.packed`. The result is in `step.y`, [rows, hidden].
    ///
    /// # Errors
    /// If another rank has left.
    pub(crate) fn forward(&self, rows: &RowBlock, step: &mut StepBuffers, cache: &LayerCache<'_>) -> Result<()> {
        self.queries.forward(rows, self.rope, step)?; // (rows, heads x head_dim)
        let StepBuffers { pool, x, y, packed, .. } = step;
        ops::attention(&self.attention, y, LayerKeys { pool, cache }, rows, x); // (rows, heads x head_dim)

        if let Some(gate) = &self.gate {
            gate.forward(packed, &rows.adapters, y)?;
            ops::gate_attention(x, y);
        }
        self.output.forward(packed.in_layout(self.output.row_layout()).pack(x), &rows.adapters, y)
    }
}

// === impl RotatedProjection ===

impl RotatedProjection {
    fn load(loader: &Loader<'_>, weight: &MatrixSlice, bias: Option<VectorSlice>, norm: Option<Norm>) -> Result<Self> {
        let bias = bias.map(|slice| loader.weights.vector(&slice)).transpose()?;
        Ok(Self { linear: loader.output_split(weight, None)?, bias, norm })
    }

    /// Projects the rows in `step.packed` to `step.y`. Applies the bias, the norm, and the rotary embedding with the
    /// index `rope`.
    fn forward(&self, rows: &RowBlock, rope: usize, step: &mut StepBuffers) -> Result<()> {
        let StepBuffers { ropes, y, packed, imitation, .. } = step;
        self.linear.forward(packed, &rows.adapters, y)?;
        imitation.round(y.values_mut());

        if let Some(bias) = &self.bias {
            for row in y.values_mut().chunks_exact_mut(bias.len()) {
                row.iter_mut().zip(bias).for_each(|(x, &bias)| *x += imitation.pass.bias(bias));
            }
        }
        if let Some(norm) = &self.norm {
            ops::norm_runs(y, norm);
        }
        ropes[rope].rotate(y, &rows.positions);
        imitation.round(y.values_mut());
        Ok(())
    }
}
