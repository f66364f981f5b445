//! The forward pass of one rank on a device.

mod delta_rule;

use std::ops::Range;
use std::sync::Arc;

use architecture::Activation;
use architecture::Config;
use architecture::ModelShard;
use protocol::{Checksum, Partials};

use super::adapters::{self, AdapterTiles};
use super::flight::StepsInFlight;
use super::kernels::{self, Attention, Embed, GateHeads, Gated, Gather, Kernels, Norm, Rope, RopeTable, SHORT_TILE};
use super::layers::{AttentionParameters, DeviceLayer, DeviceMixer, DeviceWeights, Heads};
use super::loader::DeviceLoader;
use super::plan::{DevicePlan, PARTS, Part, PlanAddresses, SplitLimits};
use super::reduce::{Join, Reduction};
use super::room::{self, check_memory};
use super::source::WeightSource;
use super::{Device, DeviceAddress, Memory, Slot};
use crate::batch::PackedBatch;
use crate::error::Result;
use crate::footprint::{RECORD, StepBuffers, rope_table_bytes};
use crate::forward::{Forward, Pending};

/// One rank of a reward model on a device.
pub(crate) struct DeviceModel {
    share: ModelShard,
    weights: DeviceWeights,
    room: StepBuffers<DeviceAddress>,
    /// Maximum number of tokens in a step.
    step_tokens: usize,
    flights: StepsInFlight,
    cut: SplitLimits,
    _memories: Vec<Memory>,
    /// Must be dropped last, because the other fields use its memory.
    device: Box<dyn Device>,
}

/// The address of a matrix, and the distance between its rows in elements.
type Strided = (DeviceAddress, usize);

// === impl DeviceModel ===

impl DeviceModel {
    /// Loads this rank's shard of a checkpoint and allocates the buffers for steps of `step_tokens` tokens.
    ///
    /// # Errors
    /// If the kernels do not support the model, a tensor is missing or invalid, or the device's memory is too small.
    pub(crate) fn load<'a>(
        config: &Config,
        source: impl Into<WeightSource<'a>>,
        device: Box<dyn Device>,
        step_tokens: usize,
    ) -> Result<Self> {
        let (rank, world_size) = device.place();
        let share = ModelShard::new(config, rank, world_size);
        kernels::check(&share)?;
        device.prepare(&share.matrix_shapes())?;
        let source = source.into();
        check_memory(&share, &adapters::ranks(source), &*device, step_tokens)?;
        let loader = DeviceLoader::new(&share, source, &*device, step_tokens)?;
        let heads = loader.heads()?;
        let (weights, mut memories) = loader.load()?;
        let (room, memory) = room::allocate(&share, &*device, step_tokens)?;
        memories.push(memory);
        let flights = StepsInFlight::new(&*device, step_tokens, config.hidden, heads)?;
        let tile_rows = Kernels { device: &*device }.longest_tile(config.head_dim);
        let cut = SplitLimits { parts: if world_size > 1 { PARTS } else { 1 }, tile_rows };
        Ok(Self { share, weights, room, step_tokens, flights, cut, _memories: memories, device })
    }

    #[cfg(feature = "trial")]
    pub(crate) fn share(&self) -> &ModelShard {
        &self.share
    }

    #[cfg(feature = "trial")]
    pub(crate) fn layers(&self) -> &[DeviceLayer] {
        &self.weights.layers
    }

    fn kernels(&self) -> Kernels<'_> {
        Kernels { device: &*self.device }
    }

    fn reduction(&self) -> Reduction<'_> {
        let (hidden, eps) = (self.share.config.hidden, f64::from(self.share.config.norm_eps));
        Reduction { kernels: self.kernels(), hidden, eps, received: self.room.received }
    }

    fn enqueue(&self, plan: &DevicePlan, slot: &mut dyn Slot) -> Result<()> {
        // communication of a failed step may still be running
        (0..PARTS).try_for_each(|part| self.device.join_collective(part))?;
        slot.send(&plan.bytes())?;
        let at = plan.at(slot.plan());
        self.begin(plan, &at, slot.results())?;
        let Some((last, inner)) = self.weights.layers.split_last() else { return Ok(()) };
        for (layer, next) in inner.iter().zip(self.weights.layers.iter().skip(1)) {
            if let DeviceMixer::DeltaRule(rule) = &layer.mixer {
                self.delta_rule(layer, rule, plan, &at)?;
            }
            // the ranks reduce one part while the next part is computed
            for (number, part) in plan.parts.iter().enumerate() {
                self.device.join_collective(number)?;
                if let DeviceMixer::Attention(attention) = &layer.mixer {
                    self.attend(layer, attention, (part, plan.tile_rows), &at)?;
                }
                self.project_output(layer, &part.rows, at.adapter_tiles(part))?;
                self.join(number, &self.join_attention(layer, &part.rows, self.room.h, self.room.x))?;
            }
            for (number, part) in plan.parts.iter().enumerate() {
                self.device.join_collective(number)?;
                self.feed_forward(layer, &part.rows, self.room.x, at.adapter_tiles(part))?;
                let joined = self.join_mlp(layer, &part.rows, self.room.h, self.room.x);
                self.join(number, &Join { weight: next.norms.before_attention, ..joined })?;
            }
        }
        (0..plan.parts.len()).try_for_each(|part| self.device.join_collective(part))?;
        self.finish(last, plan, (&at, slot.results()))?;
        slot.receive(plan.result_bytes(self.row_bytes()))
    }

    /// Enqueues the sum over the ranks. It runs in parallel to what is enqueued next, until `join_collective` is called
    /// for this part.
    fn join(&self, part: usize, join: &Join) -> Result<()> {
        self.device.enqueue_collective(part, &mut || self.reduction().join(join))
    }

    /// Enqueues the sum over the ranks and makes the next operations wait for it.
    fn join_pooled(&self, join: &Join) -> Result<()> {
        self.join(0, join)?;
        self.device.join_collective(0)
    }

    /// Computes the embedding, the first norm and the tables of the rotary embedding. Writes the checksums of the
    /// embeddings to `results`.
    fn begin(&self, plan: &DevicePlan, at: &PlanAddresses, results: DeviceAddress) -> Result<()> {
        let (config, room, kernels) = (&self.share.config, &self.room, self.kernels());
        let hidden = config.hidden;
        let embed = Embed {
            tokens: at.tokens,
            weight: self.weights.embedding,
            out: room.partial,
            hidden,
            scale: config.blueprint.embedding_scale.factor(hidden, self.device.dtype()),
            checksums: match plan.checksum {
                Checksum::Path => results + plan.pooled_bytes(self.row_bytes()),
                Checksum::Row => DeviceAddress::NONE,
            },
        };
        kernels.embed(&embed, plan.rows)?;
        let Some(first) = self.weights.layers.first() else { return Ok(()) };
        let plain = Norm::of(room.partial, hidden, f64::from(config.norm_eps));
        kernels.norm(&Norm { weight: first.norms.before_attention, out: room.x, ..plain }, plan.rows)?;
        for part in &plan.parts {
            let own = self.reduction().own(&part.rows);
            let [from, to] = [room.partial, room.h].map(|rows| self.row((rows, hidden), own.start));
            self.device.copy(from, to, own.len() * hidden * self.device.dtype().size())?;
        }
        for (rope, &inverse_frequencies) in self.weights.inverse_frequencies.iter().enumerate() {
            let pairs = config.ropes[rope].width(config.head_dim) / 2;
            for (positions, tables, rows) in
                [(at.positions, room.table, plan.rows), (at.pooled_positions, room.pooled_table, plan.pooled)]
            {
                let table = self.rope_table(tables, rope);
                kernels.rope_table(&RopeTable { positions, inverse_frequencies, table, pairs }, rows)?;
            }
        }
        Ok(())
    }

    /// Returns the address of the table of a rotary embedding.
    fn rope_table(&self, tables: DeviceAddress, rope: usize) -> DeviceAddress {
        tables + rope * rope_table_bytes(self.share.config.head_dim, self.step_tokens)
    }

    /// Returns the size of a row of the residual stream.
    fn row_bytes(&self) -> usize {
        self.share.config.hidden * self.device.dtype().size()
    }

    /// Returns the address of a column in the first row of a matrix.
    fn column(&self, matrix: DeviceAddress, column: usize) -> DeviceAddress {
        matrix + column * self.device.dtype().size()
    }

    /// Returns the address of a row.
    fn row(&self, (matrix, stride): Strided, row: usize) -> DeviceAddress {
        matrix + row * stride * self.device.dtype().size()
    }

    /// Computes the input projection of attention or of a gated delta rule for a part of the rows. Returns the
    /// projection, and the part of it after the queries, which have `queries` columns.
    fn project(
        &self,
        layer: &DeviceLayer,
        queries: usize,
        rows: &Range<usize>,
        adapted: AdapterTiles,
    ) -> Result<(Strided, Strided)> {
        let (room, width) = (&self.room, layer.queries_keys_values.output);
        let (projected, rest) = ((room.projected, width), (self.column(room.projected, queries), width));
        let x = self.row((room.x, self.share.config.hidden), rows.start);
        self.device.matmul(&layer.queries_keys_values, x, rows.len(), self.row(projected, rows.start))?;
        layer.updates.queries.add(self.kernels(), adapted, room.x, projected)?;
        layer.updates.keys_values.add(self.kernels(), adapted, room.x, rest)?;
        Ok((projected, rest))
    }

    /// Computes this rank's partial result of the output projection for a range of rows.
    fn project_output(&self, layer: &DeviceLayer, rows: &Range<usize>, adapted: AdapterTiles) -> Result<()> {
        let (context, partial) = (self.room.context, (self.room.partial, self.share.config.hidden));
        let from = self.row((context, layer.output.input), rows.start);
        self.device.matmul(&layer.output, from, rows.len(), self.row(partial, rows.start))?;
        layer.updates.output.add(self.kernels(), adapted, context, partial)
    }

    /// Computes attention for a part of the rows. The keys of earlier rows must have been computed.
    fn attend(
        &self,
        layer: &DeviceLayer,
        attention: &AttentionParameters,
        (part, tile_rows): (&Part, usize),
        at: &PlanAddresses,
    ) -> Result<()> {
        let (share, room, rows) = (&self.share, &self.room, &part.rows);
        let (queries, keys) = self.project(layer, share.query_width, rows, at.adapter_tiles(part))?;
        let first = |matrix: Strided| (self.row(matrix, rows.start), matrix.1);
        let table = (room.table, attention.rope, rows.clone());
        self.apply_rope(&attention.queries, first(queries), &table)?;
        self.apply_rope(&attention.keys, first(keys), &table)?;
        let tiles = at.tiles + part.tiles.start * RECORD * 4;
        self.attention(attention, at, (queries, keys), (tiles, part.tiles.len(), tile_rows))?;
        if !attention.is_gated {
            return Ok(());
        }
        let gates = (self.column(keys.0, 2 * share.key_width), keys.1);
        self.gate_attention(first((room.context, share.query_width)), first(gates), rows.len())
    }

    /// Multiplies the output of attention by the sigmoid of its gates.
    fn gate_attention(&self, (x, stride): Strided, (gate, gate_stride): Strided, rows: usize) -> Result<()> {
        let (heads, head_dim, weight) = (self.share.heads, self.share.config.head_dim, DeviceAddress::NONE);
        let gate = GateHeads { x, stride, gate, gate_stride, weight, heads, head_dim, eps: 0.0, silu: false };
        self.kernels().gate_heads(&gate, rows)
    }

    /// Computes attention. The values are stored next to the keys.
    fn attention(
        &self,
        attention: &AttentionParameters,
        at: &PlanAddresses,
        ((queries, query_stride), (keys, key_stride)): (Strided, Strided),
        (tiles, count, tile_rows): (DeviceAddress, usize, usize),
    ) -> Result<()> {
        let (share, config) = (&self.share, &self.share.config);
        let attention = Attention {
            queries,
            query_stride,
            keys,
            values: self.column(keys, share.key_width),
            value_bias: attention.value_bias,
            key_stride,
            out: self.room.context,
            out_stride: share.query_width,
            tiles,
            segments: at.segments,
            head_dim: config.head_dim,
            group: share.heads / share.kv_heads,
            scale: attention.scale,
            soft_cap: config.soft_cap.unwrap_or(0.0),
            window: attention.window,
        };
        self.kernels().attention(&attention, (count, tile_rows), share.heads)
    }

    /// Adds the bias, applies the norm of the heads if there is one, and applies the rotary embedding.
    /// `table` has the tables, the index of the rotary embedding, and the rows.
    fn apply_rope(
        &self,
        heads: &Heads,
        (x, stride): Strided,
        (tables, rope, rows): &(DeviceAddress, usize, Range<usize>),
    ) -> Result<()> {
        let (config, Heads { count: heads, bias, norm: weight }) = (&self.share.config, *heads);
        let (head_dim, rotated, eps) =
            (config.head_dim, config.ropes[*rope].width(config.head_dim), f64::from(config.norm_eps));
        let table = self.rope_table(*tables, *rope) + rows.start * rotated * 4;
        self.kernels().rope(&Rope { x, stride, table, heads, head_dim, rotated, bias, weight, eps }, rows.len())
    }

    /// Computes the MLP for a range of rows of `x`, up to this rank's partial result of the down projection. `adapted`
    /// are those of the rows that are computed with adapters.
    fn feed_forward(
        &self,
        layer: &DeviceLayer,
        rows: &Range<usize>,
        x: DeviceAddress,
        adapted: AdapterTiles,
    ) -> Result<()> {
        let (room, width, hidden) = (&self.room, self.share.intermediate, self.share.config.hidden);
        let first = |matrix: Strided| self.row(matrix, rows.start);
        let (wide, activated, partial) = ((room.wide, 2 * width), (room.activated, width), (room.partial, hidden));
        self.device.matmul(&layer.gate_up, first((x, hidden)), rows.len(), first(wide))?;
        layer.updates.gate_up.add(self.kernels(), adapted, x, wide)?;
        let gelu = match self.share.blueprint().activation {
            Activation::GeluTanh => true,
            Activation::Silu => false,
        };
        self.kernels().gated(&Gated { gate_up: first(wide), out: first(activated), width, gelu }, rows.len())?;
        self.device.matmul(&layer.down, first(activated), rows.len(), first(partial))?;
        layer.updates.down.add(self.kernels(), adapted, room.activated, partial)
    }

    fn join_attention(&self, layer: &DeviceLayer, rows: &Range<usize>, h: DeviceAddress, x: DeviceAddress) -> Join {
        Join {
            rows: rows.clone(),
            partial: self.room.partial,
            residual: h,
            residual_out: h,
            branch_weight: layer.norms.after_attention.unwrap_or(DeviceAddress::NONE),
            weight: layer.norms.before_mlp,
            out: x,
        }
    }

    /// Returns the arguments for the sum after the MLP. The caller sets the weight of the next norm.
    fn join_mlp(&self, layer: &DeviceLayer, rows: &Range<usize>, h: DeviceAddress, x: DeviceAddress) -> Join {
        let weight = DeviceAddress::NONE;
        let branch_weight = layer.norms.after_mlp.unwrap_or(DeviceAddress::NONE);
        Join { branch_weight, weight, ..self.join_attention(layer, rows, h, x) }
    }

    /// Computes the last layer and the final norm. Only keys and values are computed for all rows, everything else for the
    /// pooled rows. The normed rows are the results; the host computes the head from them.
    fn finish(&self, layer: &DeviceLayer, plan: &DevicePlan, at: (&PlanAddresses, DeviceAddress)) -> Result<()> {
        let (room, (at, results)) = (&self.room, at);
        match &layer.mixer {
            DeviceMixer::Attention(attention) => self.attend_pooled(layer, attention, plan, at)?,
            DeviceMixer::DeltaRule(rule) => self.pool_delta_rule(layer, rule, plan, at)?,
        }
        // x is free now: it holds the pooled rows of the residual stream, and h becomes the output of norms
        let (h, x) = (room.x, room.h);
        self.pool_residual(plan, at, (room.h, h))?;
        let (pooled, rows) = (plan.pooled, 0..plan.pooled);
        let adapted = (at.pooled_adapter_tiles, plan.pooled_adapter_tiles);
        self.project_output(layer, &rows, adapted)?;
        self.join_pooled(&self.join_attention(layer, &rows, h, x))?;
        self.feed_forward(layer, &rows, x, adapted)?;
        let joined = Join { weight: self.weights.final_norm, ..self.join_mlp(layer, &rows, h, x) };
        let mut norm = Norm::of(x, self.share.config.hidden, 0.0);
        self.device.enqueue_collective(0, &mut || self.reduction().join_whole(&joined, x).map(|whole| norm = whole))?;
        self.device.join_collective(0)?;
        self.kernels().norm(&Norm { residual_out: DeviceAddress::NONE, out: results, ..norm }, pooled)
    }

    fn attend_pooled(
        &self,
        layer: &DeviceLayer,
        attention: &AttentionParameters,
        plan: &DevicePlan,
        at: &PlanAddresses,
    ) -> Result<()> {
        let (share, room, hidden) = (&self.share, &self.room, self.share.config.hidden);
        let (queries, keys_values) = layer.split_queries(share.query_width, self.device.dtype().size());
        let keys = (room.projected, keys_values.output);
        self.device.matmul(&keys_values, room.x, plan.rows, room.projected)?;
        for part in &plan.parts {
            layer.updates.keys_values.add(self.kernels(), at.adapter_tiles(part), room.x, keys)?;
        }
        self.apply_rope(&attention.keys, keys, &(room.table, attention.rope, 0..plan.rows))?;
        self.gather_pooled((room.x, hidden), (room.partial, hidden), plan, at)?;
        self.device.matmul(&queries, room.partial, plan.pooled, room.wide)?;
        let queries = (room.wide, share.query_width);
        let adapted = (at.pooled_adapter_tiles, plan.pooled_adapter_tiles);
        layer.updates.queries.add(self.kernels(), adapted, room.partial, queries)?;
        self.apply_rope(&attention.queries, queries, &(room.pooled_table, attention.rope, 0..plan.pooled))?;
        self.attention(attention, at, (queries, keys), (at.pooled_tiles, plan.pooled_tiles, SHORT_TILE))?;
        if !attention.is_gated {
            return Ok(());
        }
        // the queries are not needed any more
        let (gates, pooled) = (self.column(keys.0, 2 * share.key_width), queries);
        self.gather_pooled((gates, keys.1), pooled, plan, at)?;
        self.gate_attention((room.context, share.query_width), pooled, plan.pooled)
    }

    /// Copies the pooled rows of a matrix to another one, whose whole rows they fill.
    fn gather_pooled(
        &self,
        (x, stride): Strided,
        (out, width): Strided,
        plan: &DevicePlan,
        at: &PlanAddresses,
    ) -> Result<()> {
        let (rows, end) = (at.pooled_rows, plan.rows);
        self.kernels().gather(&Gather { x, rows, out, width, stride, first: 0, end, leave: false }, plan.pooled)
    }

    /// Gathers the pooled rows of the residual stream. If its rows are split over the ranks, each rank contributes its
    /// own rows and zeros for the others, so the sum is exact.
    fn pool_residual(
        &self,
        plan: &DevicePlan,
        at: &PlanAddresses,
        (from, to): (DeviceAddress, DeviceAddress),
    ) -> Result<()> {
        let (reduction, hidden) = (self.reduction(), self.share.config.hidden);
        let out = if reduction.splits_rows() { self.room.partial } else { to };
        for (number, part) in plan.parts.iter().enumerate() {
            let own = reduction.own(&part.rows);
            let (rows, first, end, leave) = (at.pooled_rows, own.start, own.end, number > 0);
            let gather = Gather { x: from, rows, out, width: hidden, stride: hidden, first, end, leave };
            self.kernels().gather(&gather, plan.pooled)?;
        }
        if !reduction.splits_rows() {
            return Ok(());
        }
        let none = DeviceAddress::NONE;
        self.join_pooled(&Join {
            rows: 0..plan.pooled,
            partial: out,
            residual: none,
            residual_out: to,
            branch_weight: none,
            weight: none,
            out: none,
        })
    }
}

impl Drop for DeviceModel {
    fn drop(&mut self) {
        self.flights.finish_all();
    }
}

impl Forward for Arc<DeviceModel> {
    fn submit(&self, batch: &PackedBatch, checksum: Checksum) -> Result<Pending> {
        if batch.ends.is_empty() {
            return Ok(Pending::ready(Partials::empty(self.share.config.outputs())));
        }
        let model = Self::clone(self);
        let plan = DevicePlan::new(batch, checksum, self.cut);
        let plan = if self.share.delta_rule.is_some() { plan.with_walks() } else { plan };
        let flight = self.flights.start(plan, |plan, slot| self.enqueue(plan, slot))?;
        Ok(Pending::later(move || model.flights.finish(&flight)))
    }
}
