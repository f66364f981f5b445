//! Attention on a device (kernels/attention.h). It reads queries, keys and values where the input projection wrote
//! them, and those of cached prefixes in the pool.

use std::ops::Range;

use protocol::PAGE_TOKENS;

use super::DeviceModel;
use super::projections::Projection;
use crate::compute::AttentionKernel;
use crate::device::kernels::{Attention, CacheRows, GateHeads, QueryTiles, Rope};
use crate::device::layers::{AttentionParameters, DeviceLayer, DeviceMixer, HeadParameters};
use crate::device::plan::{DeviceStep, Part};
use crate::device::{DeviceAddress, MatrixView};
use crate::error::Result;
use crate::pass::Pass;

/// Rows of the table of a rotary embedding.
struct RopeRows {
    /// The buffer with the tables of all rotary embeddings.
    tables: DeviceAddress,
    /// Index of the rotary embedding.
    rope: usize,
    rows: Range<usize>,
}

/// The inputs of attention. The values are the columns after the keys.
struct Projections {
    queries: MatrixView,
    keys: MatrixView,
    /// The keys of the pool.
    cached_keys: MatrixView,
}

impl DeviceModel {
    /// Computes attention for a part of the rows, whose input projection begins with `queries`. The keys of earlier rows
    /// must have been computed.
    pub(super) fn attend(
        &self,
        layer: &DeviceLayer,
        queries: MatrixView,
        part: &Part,
        step: &DeviceStep<'_>,
    ) -> Result<()> {
        let DeviceMixer::Attention(attention) = &layer.mixer else { return Ok(()) };
        let rows = &part.rows;
        let keys = queries.skip_columns(self.shard.query_width);

        let rope_rows = RopeRows { tables: self.buffers.rope_tables, rope: attention.rope, rows: rows.clone() };
        self.apply_rope(&attention.queries, queries, &rope_rows, step.plan.pass)?;
        self.apply_rope(&attention.keys, keys, &rope_rows, step.plan.pass)?;
        let projections = Projections { queries, keys, cached_keys: self.cached_keys(layer, step) };
        self.launch_attention(attention, projections, step.query_tiles(part), step)?;

        // a page may have rows of several parts
        if rows.end == step.plan.rows {
            self.write_pages(layer, keys, step)?;
        }

        if attention.is_gated {
            self.gate_context(self.gates_after(keys), rows)?;
        }
        Ok(())
    }

    /// Computes the attention of the last layer: keys and values for all rows, everything else for the pooled rows.
    pub(super) fn attend_pooled(
        &self,
        layer: &DeviceLayer,
        attention: &AttentionParameters,
        step: &DeviceStep<'_>,
    ) -> Result<()> {
        let buffers = &self.buffers;
        let plan = step.plan;
        let (query_weights, key_value_weights) = layer.queries_keys_values.split_at(self.shard.query_width);

        let projection = Projection { matrix: key_value_weights, updates: &[layer.updates.keys_values] };
        let keys = self.project(&projection, &step.all_rows(), buffers.normed, buffers.projected)?;
        let all_rows = RopeRows { tables: buffers.rope_tables, rope: attention.rope, rows: 0..plan.rows };
        self.apply_rope(&attention.keys, keys, &all_rows, plan.pass)?;
        self.write_pages(layer, keys, step)?;

        // the buffers of the MLP and of partial results are free during attention
        let pooled_input = self.hidden_view(buffers.partial);
        self.gather_pooled(self.hidden_view(buffers.normed), pooled_input, step)?;
        let projection = Projection { matrix: query_weights, updates: &[layer.updates.queries] };
        let queries = self.project(&projection, &step.pooled_rows(), buffers.partial, buffers.gate_up)?;
        let pooled = RopeRows { tables: buffers.pooled_rope_tables, rope: attention.rope, rows: 0..plan.pooled_rows };
        self.apply_rope(&attention.queries, queries, &pooled, plan.pass)?;

        let projections = Projections { queries, keys, cached_keys: self.cached_keys(layer, step) };
        self.launch_attention(attention, projections, step.pooled_query_tiles(), step)?;

        if attention.is_gated {
            // the queries are not needed any more
            let pooled_gates = queries;
            self.gather_pooled(self.gates_after(keys), pooled_gates, step)?;
            self.gate_context(pooled_gates, &pooled.rows)?;
        }
        Ok(())
    }

    /// Adds the bias to queries or keys, applies the norm of the heads if there is one, and applies the rotary
    /// embedding.
    fn apply_rope(&self, heads: &HeadParameters, matrix: MatrixView, rope_rows: &RopeRows, pass: Pass) -> Result<()> {
        let RopeRows { tables, rope, ref rows } = *rope_rows;
        let head_dim = self.shard.config.head_dim;
        let rotated = self.shard.config.ropes[rope].width(head_dim);

        let arguments = Rope {
            x: matrix.row(rows.start),
            stride: matrix.stride,
            table: self.rope_table(tables, rope) + rows.start * rotated * size_of::<f32>(),
            heads: heads.count,
            head_dim,
            rotated,
            bias: match pass {
                Pass::Model => heads.bias,
                Pass::LoadCheck => heads.check_bias,
            },
            weight: heads.norm,
            eps: self.norm_eps(),
        };
        self.kernels().rope(&arguments, rows.len())
    }

    /// Computes attention into the buffer `context`.
    fn launch_attention(
        &self,
        attention: &AttentionParameters,
        Projections { queries, keys, cached_keys }: Projections,
        tiles: QueryTiles,
        step: &DeviceStep<'_>,
    ) -> Result<()> {
        let shard = &self.shard;
        let pass = step.plan.pass;
        let arguments = Attention {
            queries: queries.address,
            query_stride: queries.stride,
            keys: keys.address,
            values: keys.skip_columns(shard.key_width).address,
            value_bias: attention.value_bias,
            key_stride: keys.stride,
            out: self.buffers.context,
            out_stride: shard.query_width,
            tiles: tiles.address,
            segments: tiles.segments,
            head_dim: shard.config.head_dim,
            group: shard.heads / shard.kv_heads,
            scale: attention.scale,
            soft_cap: pass.soft_cap(shard.config.soft_cap.unwrap_or(0.0)),
            window: pass.window(attention.window),
            pages: step.lists.pages,
            cached_keys: cached_keys.address,
            cached_values: cached_keys.skip_columns(shard.key_width).address,
            cached_stride: cached_keys.stride,
        };
        match self.compute.gpu.attention {
            AttentionKernel::Fast => self.kernels().attention(&arguments, tiles.count, tiles.max_rows, shard.heads),
            AttentionKernel::Plain => self.kernels().attention_plain(&arguments, tiles.count, shard.heads),
        }
    }

    /// Returns a layer's keys in the pool. The values are the columns after them.
    fn cached_keys(&self, layer: &DeviceLayer, step: &DeviceStep<'_>) -> MatrixView {
        self.view(step.pool[layer.index].rows, 2 * self.shard.key_width)
    }

    /// Copies the keys and values of the pages that the step writes to the pool.
    fn write_pages(&self, layer: &DeviceLayer, keys: MatrixView, step: &DeviceStep<'_>) -> Result<()> {
        let cached_keys = self.cached_keys(layer, step);
        let arguments = CacheRows {
            x: keys.address,
            stride: keys.stride,
            out: cached_keys.address,
            rows: PAGE_TOKENS,
            width: cached_keys.stride,
            writes: step.lists.page_writes,
            segments: step.lists.segments,
        };
        self.kernels().cache_rows(&arguments, step.plan.batch.cache.page_writes.len())
    }

    /// Returns the gates of the output, which are the columns after the keys and values.
    fn gates_after(&self, keys: MatrixView) -> MatrixView {
        keys.skip_columns(2 * self.shard.key_width)
    }

    /// Multiplies rows of the output of attention by the sigmoid of their gates.
    fn gate_context(&self, gates: MatrixView, rows: &Range<usize>) -> Result<()> {
        let context = self.view(self.buffers.context, self.shard.query_width);
        let arguments = GateHeads {
            x: context.row(rows.start),
            stride: context.stride,
            gate: gates.row(rows.start),
            gate_stride: gates.stride,
            weight: DeviceAddress::NONE,
            heads: self.shard.heads,
            head_dim: self.shard.config.head_dim,
            eps: 0.0,
            silu: false,
        };
        self.kernels().gate_heads(&arguments, rows.len())
    }
}
