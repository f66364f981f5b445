//! The GPU memory of a rank, computed with the sizes that are allocated at load. No GPU is needed to compute it.

use architecture::{Config, DeltaRuleSizes, DeltaRuleTensors, Dtype, LayerTensors, MatrixSlice, ModelShard, Output};
use protocol::{LABEL_OUTPUTS, MAX_LABELS, VOCAB_PARTS};

use crate::cache::PageBytes;
use crate::compute::Compute;
use crate::error::Result;
use crate::pool_size::PoolSize;
use crate::weights::{AdapterRanks, DeviceMatrix, MATRIX_ALIGNMENT};

/// GPU memory of a rank in bytes, by purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Footprint {
    /// Weight matrices.
    pub weights: usize,
    /// Weights of the adapters beside the model, and the buffer for their products.
    pub adapters: usize,
    /// Activations and other buffers of a step with the maximum number of tokens.
    pub buffers: usize,
    /// Plans and results of the steps in flight.
    pub plans: usize,
    /// Pages and states of the prefix cache, and their lists in the plans.
    pub pool: usize,
    /// Maximum size of NCCL's buffers for the communication between ranks.
    pub nccl: usize,
    /// Memory that the driver takes for code, alignment and stacks. Also covers biases, norms and a reward head, which
    /// are small.
    pub reserve: usize,
}

/// A value for each buffer between the kernels of a step: its size, or its address. Each field states the width of its
/// rows.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StepBuffers<T> {
    /// Residual stream, [rows, hidden]; f32 in int8.
    pub(crate) residual: T,
    /// Normed residual stream, [rows, hidden].
    pub(crate) normed: T,
    /// Output of attention or MLP, [rows, hidden].
    pub(crate) partial: T,
    /// Queries, keys, values, and what else the layer projects, side by side.
    pub(crate) projected: T,
    /// Output of attention or of a gated delta rule.
    pub(crate) context: T,
    /// Gate and up side by side, or the queries of the pooled rows.
    pub(crate) gate_up: T,
    /// Input of the down projection, [rows, intermediate].
    pub(crate) activated: T,
    /// Partial results for this rank's rows from all ranks, each [own rows, hidden].
    pub(crate) received: T,
    /// Cosines and sines of each rotary embedding for all rows, [rows, head_dim], f32.
    pub(crate) rope_tables: T,
    /// Cosines and sines of each rotary embedding for the pooled rows, [pooled rows, head_dim], f32.
    pub(crate) pooled_rope_tables: T,
    /// Queries, keys and values of a gated delta rule.
    pub(crate) delta_inputs: T,
    /// Decay factors and strengths of a gated delta rule, f32.
    pub(crate) delta_rates: T,
    /// Kept states of a gated delta rule, f32.
    pub(crate) delta_states: T,
    /// The log-sum-exp of each section of a language model's logits, [`MAX_LOGIT_ROWS`] rows, f32.
    pub(crate) section_sums: T,
    /// The input of a matmul in int8, with a further row for the second term of each second row.
    pub(crate) rounded: T,
    /// The scale of each of these rows, f32.
    pub(crate) row_scales: T,
    /// The output of that matmul, int32.
    pub(crate) sums: T,
}

/// Number of steps that are planned, sent or computed at the same time.
pub(crate) const MAX_STEPS_IN_FLIGHT: usize = 2;
/// Number of rows in a tile of a matmul. Inputs and outputs of matmuls are padded to a multiple of it.
pub(crate) const MATMUL_ROWS: usize = 64;
/// Number of words of a tile and of a segment in a plan, as in kernels/args.h.
pub(crate) const RECORD_WORDS: usize = 4;

/// Ranks of adapters are padded to a multiple of it, as in kernels/lora.h.
pub(crate) const RANK_STEP: usize = 16;
/// The outputs of an adapter's update are padded to a multiple of it, because a lane of kernels/lora.h writes as many.
const UPDATE_COLUMN_STEP: usize = 8;
/// Maximum number of walks of a gated delta rule. They run in parallel, each through some of a step's prefix trees.
pub(crate) const MAX_WALKS: usize = 8;

/// Maximum number of tokens in a section of the vocabulary, as in kernels/labels.h.
pub(crate) const SECTION_TOKENS: usize = 128;
/// Maximum number of rows whose logits one launch computes. It bounds the scratch memory.
pub(crate) const MAX_LOGIT_ROWS: usize = 256;

/// Size of a row's checksum in bytes.
pub(crate) const CHECKSUM_BYTES: usize = 8;

/// Maximum number of a plan's words per token of a step. A step may have as many tiles, segments and pooled rows as
/// tokens, as many tiles for adapters, and as many visits of segments.
const MAX_PLAN_WORDS: usize = 6 * RECORD_WORDS + 5;
/// NCCL's buffers on one GPU take at most this much for each rank of the replica, and as much again for its kernels. On
/// H100s with NVSwitch, the host code of NCCL 2.30.3 allocates 1.1, 2.1 and 3.6 GiB for 2, 4 and 8 ranks.
const NCCL_BYTES_PER_RANK: usize = 512 << 20;
/// Reserve for the driver and for small tensors.
const RESERVE_BYTES: usize = 256 << 20;
/// Granularity of the driver's allocations.
const ALLOCATION_GRANULARITY: usize = 2 << 20;

// === impl Footprint ===

impl Footprint {
    /// Computes the memory of each of `world_size` ranks. `adapters` are computed beside the model. `world_size` must fit
    /// the model: see [`Config::check_world_size`].
    ///
    /// # Errors
    /// If the model is no decoder.
    pub fn new(config: &Config, world_size: usize, compute: &Compute, adapters: &[AdapterRanks]) -> Result<Self> {
        // no rank has more parts of the vocabulary than the last one
        Ok(Self::for_shard(&ModelShard::new(config, world_size - 1, world_size)?, compute, adapters))
    }

    pub(crate) fn for_shard(shard: &ModelShard, compute: &Compute, adapters: &[AdapterRanks]) -> Self {
        let SlotSizes { upload, download } = SlotSizes::new(&shard.config, compute.dtype, compute.step_rows());
        Self {
            weights: DeviceMatrix::all(shard).map(|matrix| matrix_bytes(&matrix, compute)).sum(),
            adapters: adapters_bytes(shard, compute.dtype.size(), compute.step_rows(), adapters)
                .next_multiple_of(ALLOCATION_GRANULARITY),
            buffers: StepBuffers::sizes(shard, compute).total(),
            plans: MAX_STEPS_IN_FLIGHT * (upload + download),
            pool: 0,
            nccl: if shard.world_size > 1 { (shard.world_size + 1) * NCCL_BYTES_PER_RANK } else { 0 },
            reserve: RESERVE_BYTES,
        }
    }

    /// Returns the memory with a pool of the prefix cache, whose slots have these sizes.
    #[must_use]
    pub fn with_pool(self, bytes: PageBytes, pool: PoolSize, step_tokens: usize) -> Self {
        let parts = [bytes.total(pool), MAX_STEPS_IN_FLIGHT * pool_plan_bytes(pool, step_tokens)];
        Self { pool: parts.iter().map(|bytes| bytes.next_multiple_of(ALLOCATION_GRANULARITY)).sum(), ..self }
    }

    /// Returns the sum of all parts.
    pub fn total(&self) -> usize {
        let Self { weights, adapters, buffers, plans, pool, nccl, reserve } = self;
        weights + adapters + buffers + plans + pool + nccl + reserve
    }
}

// === impl StepBuffers ===

impl<T> StepBuffers<T> {
    /// Converts each value, in the order of the fields.
    pub(crate) fn map<U>(self, mut convert: impl FnMut(T) -> U) -> StepBuffers<U> {
        StepBuffers {
            residual: convert(self.residual),
            normed: convert(self.normed),
            partial: convert(self.partial),
            projected: convert(self.projected),
            context: convert(self.context),
            gate_up: convert(self.gate_up),
            activated: convert(self.activated),
            received: convert(self.received),
            rope_tables: convert(self.rope_tables),
            pooled_rope_tables: convert(self.pooled_rope_tables),
            delta_inputs: convert(self.delta_inputs),
            delta_rates: convert(self.delta_rates),
            delta_states: convert(self.delta_states),
            section_sums: convert(self.section_sums),
            rounded: convert(self.rounded),
            row_scales: convert(self.row_scales),
            sums: convert(self.sums),
        }
    }
}

impl StepBuffers<usize> {
    /// Returns the sizes of the buffers in bytes.
    pub(crate) fn sizes(shard: &ModelShard, compute: &Compute) -> Self {
        let config = &shard.config;
        let element_bytes = compute.dtype.size();
        let rows = compute.step_rows().next_multiple_of(MATMUL_ROWS);
        let hidden = rows * config.hidden * element_bytes;
        let (projected, mixed): (Vec<_>, Vec<_>) =
            config.layers.iter().map(|layer| shard.mixer_widths(layer.kind)).unzip();

        let widest = |widths: &[usize]| widths.iter().max().copied().unwrap_or_default();
        let tables = config.ropes.len() * rope_table_bytes(config.head_dim, rows);
        let delta = shard.delta_rule.map(|sizes| DeltaRuleBytes::new(sizes, element_bytes, rows)).unwrap_or_default();

        let is_int8 = compute.has_int8_on_device();
        let terms = if is_int8 { max_matmul_rows(compute) } else { 0 };
        let (outputs, inputs): (Vec<_>, Vec<_>) = shard.matrix_shapes().into_iter().unzip();

        let sizes = Self {
            residual: if is_int8 { rows * config.hidden * size_of::<f32>() } else { hidden },
            normed: hidden,
            partial: hidden,
            projected: rows * widest(&projected) * element_bytes,
            context: rows * widest(&mixed) * element_bytes,
            gate_up: rows * (2 * shard.intermediate).max(shard.query_width) * element_bytes,
            activated: rows * shard.intermediate * element_bytes,
            // the rows that this rank reduces: from each rank, at most one more than an even split
            received: if shard.world_size > 1 { (rows + shard.world_size) * config.hidden * element_bytes } else { 0 },
            rope_tables: tables,
            pooled_rope_tables: tables,
            delta_inputs: delta.inputs,
            delta_rates: delta.rates,
            delta_states: delta.states,
            section_sums: match config.output {
                Output::Labels => section_sums_bytes(config.vocab, shard.vocab_parts().len()),
                Output::Score | Output::Features => 0,
            },
            rounded: terms * widest(&inputs),
            row_scales: terms * size_of::<f32>(),
            sums: terms * widest(&outputs) * size_of::<i32>(),
        };
        sizes.map(|bytes| bytes.next_multiple_of(MATRIX_ALIGNMENT))
    }

    /// Returns the size of all buffers together.
    pub(crate) fn total(self) -> usize {
        let mut total = 0;
        self.map(|bytes| total += bytes);
        total
    }
}

// === impl AdapterRanks ===

impl AdapterRanks {
    /// Returns the GPU memory of the adapter's weights on each of `world_size` ranks, in bytes.
    ///
    /// # Errors
    /// If the model is no decoder.
    pub fn gpu_bytes(&self, config: &Config, world_size: usize, dtype: Dtype) -> Result<usize> {
        Ok(adapter_bytes(&ModelShard::new(config, 0, world_size)?, dtype.size(), self))
    }
}

/// Returns the number of rows of a step's largest matmul, padded to whole tiles. In int8, each second row has two terms.
pub(crate) fn max_matmul_rows(compute: &Compute) -> usize {
    (compute.step_rows() + compute.max_second_rows()).next_multiple_of(MATMUL_ROWS)
}

/// Returns the size of the allocation of a matrix.
pub(crate) fn matrix_bytes(matrix: &DeviceMatrix, compute: &Compute) -> usize {
    matrix.bytes(compute).next_multiple_of(ALLOCATION_GRANULARITY)
}

/// Returns the size of the weights of all adapters and the buffer for their products. They are allocated at once.
pub(crate) fn adapters_bytes(
    shard: &ModelShard,
    element_bytes: usize,
    rows: usize,
    adapters: &[AdapterRanks],
) -> usize {
    let weights: usize = adapters.iter().map(|adapter| adapter_bytes(shard, element_bytes, adapter)).sum();
    weights + inner_bytes(element_bytes, rows, adapters)
}

/// Returns the size of the weights of an adapter. Each update has two matrices and a record, all of them aligned.
fn adapter_bytes(shard: &ModelShard, element_bytes: usize, adapter: &AdapterRanks) -> usize {
    let aligned = |elements: usize| (elements * element_bytes).next_multiple_of(MATRIX_ALIGNMENT);
    let layer_bytes = |layer: LayerTensors| {
        let update = |slice: &MatrixSlice| {
            let rank = adapter.rank(slice).next_multiple_of(RANK_STEP);
            let rule =
                layer.delta_rule.as_ref().filter(|rule| [&rule.strength.name, &rule.decay.name].contains(&&slice.name));
            let outputs = rule.map_or(slice.rows.count(), rate_columns);
            aligned(rank * slice.columns.len()) + aligned(outputs * rank) + MATRIX_ALIGNMENT
        };
        layer.matrices().map(update).sum::<usize>()
    };
    (0..shard.config.layers.len()).map(|index| layer_bytes(shard.layer(index))).sum()
}

/// Returns the number of outputs of the update of a gated delta rule's strengths and decays. They have a column for
/// each head, which may be too few for the kernels, so both are one update.
pub(crate) fn rate_columns(rule: &DeltaRuleTensors) -> usize {
    (rule.strength.rows.count() + rule.decay.rows.count()).next_multiple_of(UPDATE_COLUMN_STEP)
}

/// Returns the size of the buffer for the products of `rows` rows with the matrices A of a matmul's projections: keys,
/// values and gates at most, as wide as the highest rank.
pub(crate) fn inner_bytes(element_bytes: usize, rows: usize, adapters: &[AdapterRanks]) -> usize {
    let max_rank = adapters.iter().map(AdapterRanks::max_rank).max().unwrap_or_default();
    (rows * 3 * max_rank.next_multiple_of(RANK_STEP) * element_bytes).next_multiple_of(MATRIX_ALIGNMENT)
}

/// The sizes of the buffers of a gated delta rule.
#[derive(Default)]
struct DeltaRuleBytes {
    inputs: usize,
    rates: usize,
    states: usize,
}

impl DeltaRuleBytes {
    fn new(sizes: DeltaRuleSizes, element_bytes: usize, rows: usize) -> Self {
        let state_bytes = sizes.value_width() * sizes.key_dim * size_of::<f32>();
        Self {
            inputs: rows * (2 * sizes.key_width() + sizes.value_width()) * element_bytes,
            // a decay and a strength for each value head
            rates: rows * sizes.value_heads * 2 * size_of::<f32>(),
            states: MAX_WALKS * state_slots(rows) * state_bytes,
        }
    }
}

/// Returns the number of states that a walk through a prefix tree of `rows` tokens keeps at most. The walk takes the
/// largest branch last, so each kept state belongs to a branch of less than half the tokens.
pub(crate) fn state_slots(rows: usize) -> usize {
    rows.max(1).ilog2() as usize + 1
}

/// Returns the size of the table of a rotary embedding for `rows` rows.
pub(crate) fn rope_table_bytes(head_dim: usize, rows: usize) -> usize {
    rows.next_multiple_of(MATMUL_ROWS) * head_dim * size_of::<f32>()
}

/// Returns the number of sections into which each part of the vocabulary is split.
pub(crate) fn sections_per_part(vocab: usize) -> usize {
    vocab.div_ceil(VOCAB_PARTS * SECTION_TOKENS)
}

/// Returns the size of the scratch memory for the logits of this many parts of the vocabulary.
pub(crate) fn section_sums_bytes(vocab: usize, parts: usize) -> usize {
    MAX_LOGIT_ROWS * parts * sections_per_part(vocab) * size_of::<f32>()
}

/// Sizes of the buffers for the plan and the results of a step, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SlotSizes {
    pub(crate) upload: usize,
    pub(crate) download: usize,
}

impl SlotSizes {
    /// Returns the maximum sizes for a step of `tokens` tokens. Every row may be pooled, and a step has at most as many
    /// sequences as tokens.
    pub(crate) fn new(config: &Config, dtype: Dtype, tokens: usize) -> Self {
        let mut sizes = Self {
            upload: (tokens * MAX_PLAN_WORDS + MAX_WALKS + 1) * size_of::<u32>(),
            download: tokens * (config.hidden * dtype.size() + CHECKSUM_BYTES),
        };
        if config.output == Output::Labels {
            // the labels, and the start of each row's
            sizes.upload += (tokens * (MAX_LABELS + 1) + 1) * size_of::<u32>();
            sizes.download += tokens * LABEL_OUTPUTS * size_of::<f32>();
        }
        sizes
    }

    /// Returns the sizes for steps of `tokens` tokens that use a pool.
    #[cfg(any(feature = "cuda", feature = "host-kernels"))]
    pub(crate) fn with_pool(self, pool: PoolSize, tokens: usize) -> Self {
        Self { upload: self.upload + pool_plan_bytes(pool, tokens), ..self }
    }
}

/// Returns the maximum size of the lists that a pool adds to a plan. A step may write every slot once. Each write has a
/// record, and that of a state also adds a visit. A second row may list the pages of its prefix again.
fn pool_plan_bytes(pool: PoolSize, step_tokens: usize) -> usize {
    (2 * pool.max_listed_pages(step_tokens) + (pool.pages + 2 * pool.states) * RECORD_WORDS) * size_of::<u32>()
}

#[cfg(test)]
pub(crate) mod tests;
