//! The forward pass of one rank on a device.
//!
//! A step is a list of operations that [`DeviceModel::enqueue_step`] puts on the device's queue without waiting: the
//! embedding, the inner layers for all rows, and the last layer for the pooled rows.

mod attention;
mod delta_rule;
mod fused;
mod last_layer;
mod projections;

use std::ops::Range;
use std::sync::Arc;

use architecture::{Config, Dtype, ModelShard};
use batch::PackedBatch;
use parking_lot::Mutex;
use protocol::{MAX_LABELS, Partials};

use super::adapters::adapter_ranks;
use super::buffers;
use super::in_flight::StepsInFlight;
use super::kernels::{self, Embed, Kernels, Norm, RopeTable, SHORT_TILE_ROWS};
use super::labels::{LabelBuffers, LabelHead};
use super::layers::{DeviceHead, DeviceLayer, DeviceMixer, DeviceWeights};
use super::loader::DeviceLoader;
use super::plan::{DevicePlan, DeviceStep, MAX_PARTS, SplitLimits};
use super::pool::{DevicePool, LayerPool};
use super::reduce::{Reducer, Reduction};
use super::source::WeightSource;
use super::{Device, DeviceAddress, MatrixView, Memory, Slot, WeightShape};
use crate::compute::{AttentionKernel, Compute};
use crate::error::{Error, Result};
use crate::footprint::{StepBuffers, rope_table_bytes};
use crate::forward::{Forward, Pending};
use crate::pass::Pass;
use crate::pool_size::PoolSize;

/// One rank of a reward model on a device.
pub(crate) struct DeviceModel {
    shard: ModelShard,
    weights: DeviceWeights,
    /// None if the host computes the head.
    label_head: Option<LabelHead>,
    buffers: StepBuffers<DeviceAddress>,
    compute: Compute,
    /// True if the inner layers are those of `fused.rs`.
    is_fused: bool,
    in_flight: StepsInFlight,
    split_limits: SplitLimits,
    pool: Mutex<DevicePool>,
    /// Keeps the memory of the weights and buffers allocated. Other models may use its matrices too.
    _allocations: Vec<Memory>,
    /// Must be dropped last, because the other fields use its memory.
    device: Box<dyn Device>,
}

/// The buffers of the residual stream and of its normed copy, both [rows, hidden].
#[derive(Clone, Copy)]
struct ResidualStream {
    residual: DeviceAddress,
    residual_dtype: Dtype,
    normed: DeviceAddress,
}

// === impl DeviceModel ===

impl DeviceModel {
    /// Loads this rank's shard of a checkpoint and allocates the buffers for the steps of `compute`. The pool of the
    /// prefix cache must fit too, and is empty until it is resized.
    ///
    /// # Errors
    /// If the kernels do not support the model, a tensor is missing or invalid, or the device's memory is too small.
    pub(crate) fn load<'a>(
        config: &Config,
        source: impl Into<WeightSource<'a>>,
        device: Box<dyn Device>,
        compute: &Compute,
    ) -> Result<Self> {
        let source = source.into();
        let shard = ModelShard::new(config, device.rank(), device.world_size())?;
        kernels::check_model(&shard, compute)?;
        device.prepare_matmuls(&WeightShape::all(&shard))?;
        buffers::check_memory(&shard, source, &*device, compute)?;

        let mut loader = DeviceLoader::new(&shard, source, &*device, compute)?;
        let head = loader.load_head()?;
        let label_head = match &head {
            DeviceHead::Labels(head) => Some(head.clone()),
            DeviceHead::Scores(_) => None,
        };
        let (weights, mut allocations) = loader.load()?;

        let (buffers, buffer_memory) = buffers::allocate(&shard, &*device, compute)?;
        allocations.push(buffer_memory);
        let in_flight = StepsInFlight::new(&*device, compute, &shard, head)?;

        let is_alone = shard.world_size == 1 && adapter_ranks(source).is_empty();
        let is_fused = compute.has_int8_on_device() && is_alone && shard.delta_rule.is_none();
        let split_limits = SplitLimits {
            // a single rank has no communication that could overlap with computation
            parts: if shard.world_size > 1 { MAX_PARTS } else { 1 },
            tile_rows: match compute.gpu.attention {
                AttentionKernel::Fast => Kernels { device: &*device }.max_tile_rows(config.head_dim),
                AttentionKernel::Plain => SHORT_TILE_ROWS,
            },
        };
        Ok(Self {
            pool: Mutex::new(DevicePool::empty(&shard)),
            shard,
            weights,
            label_head,
            buffers,
            compute: *compute,
            is_fused,
            in_flight,
            split_limits,
            _allocations: allocations,
            device,
        })
    }

    #[cfg(feature = "trial")]
    pub(crate) fn shard(&self) -> &ModelShard {
        &self.shard
    }

    #[cfg(feature = "trial")]
    pub(crate) fn layers(&self) -> &[DeviceLayer] {
        &self.weights.layers
    }

    /// Plans a step and enqueues it.
    fn submit_pass(self: &Arc<Self>, batch: &PackedBatch, pass: Pass) -> Result<Pending> {
        if batch.ends.is_empty() {
            let no_results = Partials::empty(pass.outputs(&self.shard.config));
            if batch.cache.is_empty() {
                return Ok(Pending::ready(no_results));
            }
            // the step may write pages, and the last layer needs a row
            return Ok(self.submit_pass(&PackedBatch { ends: vec![0], ..batch.clone() }, pass)?.map(|_| no_results));
        }

        let labels: usize = batch.labels.iter().map(|labels| labels.len()).sum();
        let max_labels = self.compute.step_tokens * MAX_LABELS;
        if labels > max_labels {
            return Err(Error::Sequence(format!("a step with {labels} labels exceeds the maximum of {max_labels}")));
        }

        if !self.compute.has_int8_on_device() {
            return self.start(DevicePlan::new(batch, self.split_limits), pass);
        }

        let (parts, places) = batch.split_sequences(self.compute.max_second_rows());
        let mut pending = Vec::new();
        for part in parts {
            let mut plan = DevicePlan::new(&part.with_second_rows(), self.split_limits);
            plan.second_rows = plan.pooled_rows;
            pending.push(self.start(plan, pass)?);
        }
        Ok(Pending::concat(pending).map(move |partials| partials.select(&places)))
    }

    /// Completes a plan and enqueues it.
    fn start(self: &Arc<Self>, mut plan: DevicePlan, pass: Pass) -> Result<Pending> {
        plan.pass = pass;
        if self.shard.delta_rule.is_some() {
            plan = plan.with_walks();
        }
        if self.label_head.is_some() {
            plan = plan.with_labels();
        }

        let pool = self.pool.lock();
        let step = self.in_flight.start(plan, |plan, slot| self.enqueue_step(plan, &pool.layers, slot))?;
        let model = Arc::clone(self);
        Ok(Pending::later(move || model.in_flight.finish(&step)))
    }

    /// Enqueues all operations of a step, from the upload of its plan to the download of its results.
    fn enqueue_step(&self, plan: &DevicePlan, pool: &[LayerPool], slot: &mut dyn Slot) -> Result<()> {
        // communication of a failed step may still be running
        self.wait_for_parts(MAX_PARTS)?;

        slot.send(&plan.to_bytes())?;
        let step = DeviceStep { plan, lists: plan.addresses(slot.plan()), results: slot.results(), pool };
        self.embed(&step)?;
        self.fill_rope_tables(&step)?;

        let indices = plan.pass.layers(&self.shard.config);
        let layers: Vec<_> = indices.into_iter().map(|index| &self.weights.layers[index]).collect();
        let Some(last_layer) = layers.last() else { return Ok(()) };
        if self.is_fused {
            self.fused_layers(&layers, &step)?;
        } else {
            for (layer, next_layer) in layers.iter().zip(&layers[1..]) {
                self.inner_layer(layer, next_layer, &step)?;
            }
        }

        self.wait_for_parts(plan.parts.len())?;
        self.last_layer(last_layer, &step)?;
        let head_bytes = self.label_head.as_ref().map_or(Ok(0), |head| self.compute_labels(head, &step))?;
        slot.receive(plan.result_bytes(self.row_bytes()) + head_bytes)
    }

    /// Computes the head of a language model from the normed pooled rows. Returns the size of its results.
    fn compute_labels(&self, head: &LabelHead, step: &DeviceStep<'_>) -> Result<usize> {
        let buffers = LabelBuffers {
            rows: step.results,
            starts: step.lists.label_starts,
            tokens: step.lists.labels,
            section_sums: self.buffers.section_sums,
            results: step.results + step.plan.result_bytes(self.row_bytes()),
        };
        head.enqueue(self.kernels(), &buffers, step.plan.pooled_rows)?;
        Ok(head.result_bytes(&step.plan.labels))
    }

    /// Computes the embedding and the first norm. Writes the checksums of the embeddings to the step's results.
    fn embed(&self, step: &DeviceStep<'_>) -> Result<()> {
        let config = &self.shard.config;
        let embedded = self.buffers.partial;

        let embed = Embed {
            tokens: step.lists.tokens,
            weight: self.weights.embedding,
            out: embedded,
            hidden: config.hidden,
            scale: self.shard.blueprint().embedding_scale.factor(config.hidden, self.device.dtype()),
            checksums: step.results + step.plan.pooled_bytes(self.row_bytes()),
        };
        self.kernels().embed(&embed, step.plan.rows)?;

        let Some(first_layer) = self.weights.layers.first() else { return Ok(()) };
        let norm = Norm {
            weight: first_layer.norms.before_attention,
            out: self.buffers.normed,
            ..Norm::new(embedded, config.hidden, self.norm_eps())
        };
        if self.compute.has_int8_on_device() {
            let norm = Norm { residual_out: self.buffers.residual, ..norm };
            return self.kernels().norm_with_f32_residual(&norm, step.plan.rows);
        }
        self.kernels().norm(&norm, step.plan.rows)?;

        // each rank holds only its own rows of the residual stream
        for part in &step.plan.parts {
            let local_rows = self.reducer().local_rows(&part.rows);
            let from = self.hidden_view(embedded).row(local_rows.start);
            let to = self.hidden_view(self.buffers.residual).row(local_rows.start);
            self.device.copy(from, to, local_rows.len() * self.row_bytes())?;
        }
        Ok(())
    }

    /// Computes a layer for all rows, up to the norm that `next_layer` begins with.
    ///
    /// The ranks reduce one part of the step while they compute the next part.
    fn inner_layer(&self, layer: &DeviceLayer, next_layer: &DeviceLayer, step: &DeviceStep<'_>) -> Result<()> {
        let stream = self.inner_stream();

        if let DeviceMixer::DeltaRule(rule) = &layer.mixer {
            self.delta_rule(layer, rule, step)?;
        }
        for (index, part) in step.plan.parts.iter().enumerate() {
            self.device.wait_for_collective(index)?;
            if let DeviceMixer::Attention(_) = &layer.mixer {
                let projected = self.project_input(layer, self.shard.query_width, &step.part_rows(part))?;
                self.attend(layer, projected, part, step)?;
            }
            self.project_output(layer, &step.part_rows(part))?;
            self.reduce(index, &self.reduction_after_attention(layer, &part.rows, stream))?;
        }

        for (index, part) in step.plan.parts.iter().enumerate() {
            self.device.wait_for_collective(index)?;
            self.feed_forward(layer, &step.part_rows(part), stream.normed)?;
            self.reduce(
                index,
                &self.reduction_after_mlp(layer, &part.rows, stream, next_layer.norms.before_attention),
            )?;
        }
        Ok(())
    }

    /// Returns the buffers of all layers but the last.
    fn inner_stream(&self) -> ResidualStream {
        // int8 keeps the CPU's precision there, because its errors come on top of all others
        let residual_dtype = if self.compute.has_int8_on_device() { Dtype::F32 } else { self.device.dtype() };
        ResidualStream { residual: self.buffers.residual, residual_dtype, normed: self.buffers.normed }
    }

    /// Describes the sum after the output projection, which ends with the norm before the MLP.
    fn reduction_after_attention(&self, layer: &DeviceLayer, rows: &Range<usize>, stream: ResidualStream) -> Reduction {
        Reduction {
            rows: rows.clone(),
            partial: self.buffers.partial,
            residual: stream.residual,
            residual_out: stream.residual,
            residual_dtype: stream.residual_dtype,
            branch_weight: layer.norms.after_attention.unwrap_or(DeviceAddress::NONE),
            weight: layer.norms.before_mlp,
            out: stream.normed,
        }
    }

    /// Describes the sum after the MLP, which ends with the norm whose weights are `next_norm`.
    fn reduction_after_mlp(
        &self,
        layer: &DeviceLayer,
        rows: &Range<usize>,
        stream: ResidualStream,
        next_norm: DeviceAddress,
    ) -> Reduction {
        Reduction {
            branch_weight: layer.norms.after_mlp.unwrap_or(DeviceAddress::NONE),
            weight: next_norm,
            ..self.reduction_after_attention(layer, rows, stream)
        }
    }

    /// Enqueues the sum over the ranks. It runs in parallel to what is enqueued next, until `wait_for_collective` is
    /// called for this part.
    fn reduce(&self, part: usize, reduction: &Reduction) -> Result<()> {
        self.device.enqueue_collective(part, &mut || self.reducer().reduce(reduction))
    }

    /// Makes the next operations wait for the communication of the first `count` parts.
    fn wait_for_parts(&self, count: usize) -> Result<()> {
        (0..count).try_for_each(|part| self.device.wait_for_collective(part))
    }

    /// Computes the cosines and sines of each rotary embedding, for all rows and for the pooled rows.
    fn fill_rope_tables(&self, step: &DeviceStep<'_>) -> Result<()> {
        let config = &self.shard.config;

        for (rope, &inverse_frequencies) in self.weights.inverse_frequencies.iter().enumerate() {
            let pairs = config.ropes[rope].width(config.head_dim) / 2;
            let fill = |tables, positions, rows| {
                let table = self.rope_table(tables, rope);
                self.kernels().rope_table(&RopeTable { positions, inverse_frequencies, table, pairs }, rows)
            };
            fill(self.buffers.rope_tables, step.lists.positions, step.plan.rows)?;
            fill(self.buffers.pooled_rope_tables, step.lists.pooled_positions, step.plan.pooled_rows)?;
        }
        Ok(())
    }

    /// Returns the address of the table of the rotary embedding with the index `rope`.
    fn rope_table(&self, tables: DeviceAddress, rope: usize) -> DeviceAddress {
        tables + rope * rope_table_bytes(self.shard.config.head_dim, self.compute.step_rows())
    }

    fn kernels(&self) -> Kernels<'_> {
        Kernels { device: &*self.device }
    }

    fn reducer(&self) -> Reducer<'_> {
        Reducer {
            kernels: self.kernels(),
            hidden: self.shard.config.hidden,
            eps: self.norm_eps(),
            received: self.buffers.received,
        }
    }

    fn norm_eps(&self) -> f64 {
        f64::from(self.shard.config.norm_eps)
    }

    /// Returns the size of a row of the residual stream.
    fn row_bytes(&self) -> usize {
        self.shard.config.hidden * self.device.dtype().size()
    }

    /// Views a buffer as a matrix whose rows are `stride` elements apart.
    fn view(&self, address: DeviceAddress, stride: usize) -> MatrixView {
        MatrixView { address, stride, element_bytes: self.device.dtype().size() }
    }

    /// Views a buffer as a matrix [rows, hidden].
    fn hidden_view(&self, address: DeviceAddress) -> MatrixView {
        self.view(address, self.shard.config.hidden)
    }
}

impl Drop for DeviceModel {
    fn drop(&mut self) {
        self.in_flight.finish_all();
    }
}

impl Forward for Arc<DeviceModel> {
    fn submit(&self, batch: &PackedBatch) -> Result<Pending> {
        self.submit_pass(batch, Pass::Model)
    }

    fn submit_load_check(&self, batch: &PackedBatch) -> Result<Pending> {
        self.submit_pass(batch, Pass::LoadCheck)
    }

    fn resize_pool(&self, size: PoolSize) -> Result<()> {
        let mut pool = self.pool.lock();
        self.in_flight.finish_all();
        if size == pool.size {
            return Ok(());
        }

        // the new pool may need the memory of the old one
        *pool = DevicePool::empty(&self.shard);
        self.in_flight.prepare_for_pool(&*self.device, size)?;
        *pool = DevicePool::allocate(&self.shard, &*self.device, size)?;
        Ok(())
    }
}
