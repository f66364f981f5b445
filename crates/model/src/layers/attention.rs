//! Attention as a part of a transformer block.

use architecture::{LayerNorms, LayerTensors, RopePairs};
use collective::Activations;

use super::{Linear, Loader, StepBuffers};
use crate::error::Result;
use crate::ops::{self, Attention, LayerCache, LayerKeys, Norm, RopeTable};
use crate::plan::RowBlock;

/// One rank's heads of a layer's attention.
pub(crate) struct AttentionHeads {
    queries: Linear,
    keys: Linear,
    values: Linear,
    /// Norm of each query head.
    query_norm: Option<Norm>,
    /// Norm of each key head.
    key_norm: Option<Norm>,
    attention: Attention,
    /// Index of the layer's rotary embedding.
    rope: usize,
    /// Gate of the output.
    gate: Option<Linear>,
    output: Linear,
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
            queries: loader.output_split(&tensors.queries, query_bias)?,
            keys: loader.output_split(&tensors.keys, key_bias)?,
            values: loader.output_split(&tensors.values, value_bias)?,
            query_norm: norms.queries.clone(),
            key_norm: norms.keys.clone(),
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
        let StepBuffers { ropes, pool, y, packed, .. } = step;

        self.keys.forward(packed, &rows.adapters, y)?; // (rows, kv_heads x head_dim)
        apply_rope(y, self.key_norm.as_ref(), rows, &ropes[self.rope]);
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
        let StepBuffers { ropes, pool, x, y, packed, .. } = step;

        self.queries.forward(packed, &rows.adapters, y)?; // (rows, heads x head_dim)
        apply_rope(y, self.query_norm.as_ref(), rows, &ropes[self.rope]);
        ops::attention(&self.attention, y, LayerKeys { pool, cache }, rows, x); // (rows, heads x head_dim)

        if let Some(gate) = &self.gate {
            gate.forward(packed, &rows.adapters, y)?;
            ops::gate_attention(x, y);
        }
        self.output.forward(packed.pack(x), &rows.adapters, y)
    }
}

/// Applies the norm of the heads, if there is one, and the rotary embedding to queries or keys.
fn apply_rope(x: &mut Activations, norm: Option<&Norm>, rows: &RowBlock, rope: &RopeTable) {
    if let Some(norm) = norm {
        ops::norm_runs(x, norm);
    }
    rope.rotate(x, &rows.positions);
}
