//! The arguments of the kernels, with the same fields as in kernels/args.h, and functions that launch them.

pub(crate) mod int8;

use architecture::{Activation, DeltaRuleSizes, Dtype, ModelShard};

#[cfg(feature = "cuda")]
use super::KernelSet;
use super::{Device, DeviceAddress, Launch, OperationCost};
use crate::compute::Compute;
use crate::error::{Error, Result};
use crate::footprint::{RANK_STEP, SECTION_TOKENS};

/// A value that can be passed to a kernel as a field of 8 bytes.
trait KernelWord {
    fn to_word(self) -> u64;
}

impl KernelWord for DeviceAddress {
    fn to_word(self) -> u64 {
        self.0
    }
}

impl KernelWord for usize {
    fn to_word(self) -> u64 {
        self as u64
    }
}

impl KernelWord for bool {
    fn to_word(self) -> u64 {
        u64::from(self)
    }
}

impl KernelWord for f64 {
    fn to_word(self) -> u64 {
        self.to_bits()
    }
}

/// The arguments of a kernel.
trait Arguments {
    /// Returns one word for each field, in order.
    fn words(&self) -> Vec<u64>;

    /// Returns the number of elements that the kernel reads and writes for each row; 0 if it is not known.
    fn row_elements(&self) -> usize {
        0
    }
}

/// Declares the arguments of a kernel. The closure after `moves` is [`Arguments::row_elements`].
macro_rules! arguments {
    ($(#[$doc:meta])* $name:ident { $($field:ident: $kind:ty),+ $(,)? } $(moves |$this:ident| $elements:expr)?) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy)]
        #[cfg_attr(test, derive(Default))]
        pub(crate) struct $name {
            $(pub(crate) $field: $kind),+
        }

        impl Arguments for $name {
            fn words(&self) -> Vec<u64> {
                vec![$(self.$field.to_word()),+]
            }

            $(fn row_elements(&self) -> usize {
                let $this = self;
                $elements
            })?
        }
    };
}

arguments!(
    /// Looks up embeddings. Writes a checksum of each token's id and embedding, unless `checksums` is
    /// [`DeviceAddress::NONE`].
    Embed {
        tokens: DeviceAddress,
        weight: DeviceAddress,
        out: DeviceAddress,
        hidden: usize,
        scale: f64,
        checksums: DeviceAddress,
    }
    moves |embed| 2 * embed.hidden
);
arguments!(
    /// Adds up `parts` of x. Then b = norm(x) with `branch_weight`, or x without; h = residual + b; out = norm(h) *
    /// weight.
    Norm {
        x: DeviceAddress,
        parts: usize,
        part_stride: usize,
        residual: DeviceAddress,
        residual_out: DeviceAddress,
        branch_weight: DeviceAddress,
        weight: DeviceAddress,
        out: DeviceAddress,
        hidden: usize,
        eps: f64,
    }
    moves |norm| (norm.parts + count_present([norm.residual, norm.residual_out, norm.out])) * norm.hidden
);
arguments!(
    /// Computes the cosines and sines of a rotary embedding for the position of each row.
    RopeTable {
        positions: DeviceAddress,
        inverse_frequencies: DeviceAddress,
        table: DeviceAddress,
        pairs: usize,
    }
);
arguments!(
    /// Adds the bias and applies the norm of each head, if there are any. Then rotates the heads in place.
    Rope {
        x: DeviceAddress,
        stride: usize,
        table: DeviceAddress,
        heads: usize,
        head_dim: usize,
        rotated: usize,
        bias: DeviceAddress,
        weight: DeviceAddress,
        eps: f64,
    }
    moves |rope| 2 * rope.heads * rope.head_dim
);
arguments!(
    /// Computes activation(gate) * up. The activation is GELU or SiLU.
    Gated { gate_up: DeviceAddress, out: DeviceAddress, width: usize, gelu: bool }
    moves |gated| 3 * gated.width
);
arguments!(
    /// Applies a gate to each head of x, after the norm if `weight` is not [`DeviceAddress::NONE`].
    GateHeads {
        x: DeviceAddress,
        stride: usize,
        gate: DeviceAddress,
        gate_stride: usize,
        weight: DeviceAddress,
        heads: usize,
        head_dim: usize,
        eps: f64,
        silu: bool,
    }
    moves |gate| 3 * gate.heads * gate.head_dim
);
arguments!(
    /// Computes the inputs of a gated delta rule.
    DeltaInputs {
        x: DeviceAddress,
        stride: usize,
        previous: DeviceAddress,
        history: DeviceAddress,
        filters: DeviceAddress,
        taps: usize,
        decay_bias: DeviceAddress,
        decay_rate: DeviceAddress,
        out: DeviceAddress,
        rates: DeviceAddress,
        first: usize,
        key_heads: usize,
        key_dim: usize,
        value_heads: usize,
        value_dim: usize,
    }
    moves |inputs| 2 * (2 * inputs.key_heads * inputs.key_dim + inputs.value_heads * inputs.value_dim)
);
arguments!(
    /// Applies a gated delta rule to the rows of all walks.
    DeltaWalk {
        inputs: DeviceAddress,
        rates: DeviceAddress,
        out: DeviceAddress,
        visits: DeviceAddress,
        walks: DeviceAddress,
        states: DeviceAddress,
        slots: usize,
        cached_states: DeviceAddress,
        key_heads: usize,
        key_dim: usize,
        value_heads: usize,
        value_dim: usize,
    }
);
arguments!(
    /// Multiplies rows by the matrices A of their adapters: `inner` [rows, parts, rank].
    Shrink {
        x: DeviceAddress,
        inner: DeviceAddress,
        tiles: DeviceAddress,
        updates: DeviceAddress,
        parts: usize,
        rank: usize,
        inputs: usize,
    }
);
arguments!(
    /// Adds the products of `inner` and the matrices B of the rows' adapters to `out`.
    Expand {
        inner: DeviceAddress,
        out: DeviceAddress,
        tiles: DeviceAddress,
        updates: DeviceAddress,
        parts: usize,
        rank: usize,
        stride: usize,
    }
);
arguments!(
    /// Computes attention for tiles of query rows, each over the keys of its segment, its ancestors and their cached
    /// prefix.
    Attention {
        queries: DeviceAddress,
        query_stride: usize,
        keys: DeviceAddress,
        values: DeviceAddress,
        value_bias: DeviceAddress,
        key_stride: usize,
        out: DeviceAddress,
        out_stride: usize,
        tiles: DeviceAddress,
        segments: DeviceAddress,
        head_dim: usize,
        group: usize,
        scale: f64,
        soft_cap: f64,
        window: usize,
        pages: DeviceAddress,
        cached_keys: DeviceAddress,
        cached_values: DeviceAddress,
        cached_stride: usize,
    }
);
arguments!(
    /// Copies the last `rows` rows of the path of each write from `x` to its slot of `out` [slots, rows, width].
    CacheRows {
        x: DeviceAddress,
        stride: usize,
        out: DeviceAddress,
        rows: usize,
        width: usize,
        writes: DeviceAddress,
        segments: DeviceAddress,
    }
);
arguments!(
    /// Copies row `rows[i]` of `x` to row i of `out` if its index is in first .. end. Otherwise fills row i with zeros,
    /// or keeps it if `leave` is set.
    Gather {
        x: DeviceAddress,
        rows: DeviceAddress,
        out: DeviceAddress,
        width: usize,
        stride: usize,
        first: usize,
        end: usize,
        leave: bool,
    }
    moves |gather| 2 * gather.width
);
arguments!(
    /// Computes the logits of some sections of the vocabulary. Writes the log-sum-exp of each section, and the logits
    /// of the rows' labels.
    LabelLogits {
        x: DeviceAddress,
        rows: usize,
        hidden: usize,
        weight: DeviceAddress,
        vocab: usize,
        all_sections: usize,
        first_section: usize,
        sections: usize,
        soft_cap: f64,
        label_starts: DeviceAddress,
        labels: DeviceAddress,
        out: DeviceAddress,
        section_sums: DeviceAddress,
    }
);
arguments!(
    /// Combines the log-sum-exp of the `sections` sections of each part of the vocabulary.
    LabelParts { section_sums: DeviceAddress, sections: usize, out: DeviceAddress }
);
arguments!(
    /// Fills a buffer with random numbers: (uniform(seed, i) - 1/2) * scale + offset.
    Fill { out: DeviceAddress, count: usize, seed: usize, scale: f64, offset: f64 }
);

/// The tiles of query rows that one launch of attention computes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueryTiles {
    pub(crate) address: DeviceAddress,
    pub(crate) count: usize,
    /// Maximum number of rows in a tile.
    pub(crate) max_rows: usize,
    /// The segments of the prefix tree that the tiles refer to.
    pub(crate) segments: DeviceAddress,
}

/// Tiles of rows that are computed with adapters.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AdapterTiles {
    pub(crate) address: DeviceAddress,
    pub(crate) count: usize,
}

/// Number of query rows in a short tile. Each warp takes 16 rows. Short tiles keep all warps busy when conversations
/// are short.
pub(crate) const SHORT_TILE_ROWS: usize = 64;
/// Number of query rows in a long tile. Long tiles reuse loaded keys more often.
pub(crate) const LONG_TILE_ROWS: usize = 128;

/// Number of rows in a tile of an adapter's rows.
pub(crate) const LORA_ROWS: usize = 16;
/// Number of columns that a warp computes in `lora_expand`.
const LORA_COLUMNS: usize = 32;

/// Number of rows in a tile of logits.
const LOGIT_ROWS: usize = 64;

/// Threads of a block that processes one row.
const ROW_BLOCK_THREADS: usize = 256;
/// Threads of a block in which each warp processes a head or a row.
const HEAD_BLOCK_THREADS: usize = 128;
const WARP_THREADS: usize = 32;
/// Query rows per warp.
const WARP_ROWS: usize = 16;
/// Number of bytes that a thread loads at a time.
const LOAD_BYTES: usize = 16;
/// Number of elements that a thread fills.
const FILL_PER_THREAD: usize = 16;

/// Shared memory of the norms: one sum for each warp, of 4 or 8 bytes.
const NORM_SHARED_BYTES: usize = ROW_BLOCK_THREADS / WARP_THREADS * 8;

/// Maximum width of a row in the norms, which keep it in registers: 48 numbers per thread.
pub(crate) const MAX_HIDDEN: usize = ROW_BLOCK_THREADS * 48;
/// Largest head size that the kernels support.
pub(crate) const MAX_HEAD_DIM: usize = 512;

// limits of a gated delta rule, as in kernels/delta.h
const MAX_DELTA_KEY_DIM: usize = 128;
const MAX_DELTA_VALUE_DIM: usize = 256;
const MAX_TAPS: usize = 4;
/// Numbers of value columns and of rows that a block of a gated delta rule computes together.
const DELTA_COLUMNS: usize = 32;
const DELTA_ROWS: usize = 16;

/// Returns the names of the kernels of a set for `dtype`.
#[cfg(feature = "cuda")]
pub(crate) fn names(set: KernelSet, dtype: Dtype) -> Vec<String> {
    let general = "embed gather cache_rows fill norm rope gated gate_heads delta_inputs delta_rule lora_shrink \
                   lora_expand label_logits attention_plain";
    let mut names: Vec<String> = general.split(' ').map(|name| format!("{name}_{dtype}")).collect();
    if dtype != Dtype::F32 {
        names.extend(set.tensor_core_heads().iter().map(|head_dim| format!("attention_{head_dim}_{dtype}")));
    }
    names.extend(["rope_table", "label_parts"].map(str::to_owned));
    names
}

impl Norm {
    /// Creates arguments for one part without further operations. The caller sets the other fields.
    pub(crate) fn new(x: DeviceAddress, hidden: usize, eps: f64) -> Self {
        let none = DeviceAddress::NONE;
        Self {
            x,
            parts: 1,
            part_stride: 0,
            residual: none,
            residual_out: none,
            branch_weight: none,
            weight: none,
            out: none,
            hidden,
            eps,
        }
    }
}

/// Returns the number of optional arguments that are given.
fn count_present<const N: usize>(addresses: [DeviceAddress; N]) -> usize {
    addresses.iter().filter(|&&address| address != DeviceAddress::NONE).count()
}

/// The resources of a block of threads.
#[derive(Clone, Copy)]
struct BlockSize {
    threads: usize,
    shared_bytes: usize,
}

impl BlockSize {
    /// Creates the size of a block without shared memory.
    fn threads(threads: usize) -> Self {
        Self { threads, shared_bytes: 0 }
    }
}

/// Launches kernels on a device.
#[derive(Clone, Copy)]
pub(crate) struct Kernels<'a> {
    pub(crate) device: &'a dyn Device,
}

// === impl Kernels ===

impl Kernels<'_> {
    pub(crate) fn embed(&self, arguments: &Embed, rows: usize) -> Result<()> {
        let block = BlockSize { threads: self.row_threads(arguments.hidden), shared_bytes: WARP_THREADS * 8 };
        self.launch("embed", [rows, 1], block, arguments)
    }

    pub(crate) fn norm(&self, arguments: &Norm, rows: usize) -> Result<()> {
        let block = BlockSize { threads: self.row_threads(arguments.hidden), shared_bytes: NORM_SHARED_BYTES };
        self.launch("norm", [rows, 1], block, arguments)
    }

    pub(crate) fn rope_table(&self, arguments: &RopeTable, rows: usize) -> Result<()> {
        let launch = Launch {
            kernel: "rope_table",
            grid: [rows, 1],
            threads: arguments.pairs.next_multiple_of(WARP_THREADS).min(ROW_BLOCK_THREADS),
            shared_bytes: 0,
            arguments: &arguments.words(),
            cost: OperationCost::default(),
        };
        self.launch_unless_empty(&launch)
    }

    pub(crate) fn rope(&self, arguments: &Rope, rows: usize) -> Result<()> {
        let groups = arguments.heads.div_ceil(HEAD_BLOCK_THREADS / WARP_THREADS);
        self.launch("rope", [rows, groups], BlockSize::threads(HEAD_BLOCK_THREADS), arguments)
    }

    pub(crate) fn gated(&self, arguments: &Gated, rows: usize) -> Result<()> {
        let block_columns = ROW_BLOCK_THREADS * LOAD_BYTES / self.device.dtype().size();
        let grid = [rows, arguments.width.div_ceil(block_columns)];
        self.launch("gated", grid, BlockSize::threads(ROW_BLOCK_THREADS), arguments)
    }

    pub(crate) fn gate_heads(&self, arguments: &GateHeads, rows: usize) -> Result<()> {
        let groups = arguments.heads.div_ceil(HEAD_BLOCK_THREADS / WARP_THREADS);
        self.launch("gate_heads", [rows, groups], BlockSize::threads(HEAD_BLOCK_THREADS), arguments)
    }

    pub(crate) fn delta_inputs(&self, arguments: &DeltaInputs, rows: usize) -> Result<()> {
        // a warp for each head of queries, keys and values, and one for the rates
        let groups = (2 * arguments.key_heads + arguments.value_heads + 1).div_ceil(HEAD_BLOCK_THREADS / WARP_THREADS);
        self.launch("delta_inputs", [rows, groups], BlockSize::threads(HEAD_BLOCK_THREADS), arguments)
    }

    pub(crate) fn delta_rule(&self, arguments: &DeltaWalk, walks: usize) -> Result<()> {
        // a query, a key, the block's columns of a value, and two rates
        let row_bytes = (2 * arguments.key_dim + DELTA_COLUMNS) * self.device.dtype().size() + 2 * size_of::<f32>();
        let block = BlockSize { threads: HEAD_BLOCK_THREADS, shared_bytes: 2 * DELTA_ROWS * row_bytes };
        let blocks = arguments.value_heads * arguments.value_dim / DELTA_COLUMNS;
        self.launch("delta_rule", [walks, blocks], block, arguments)
    }

    /// Computes the inner rows of `tiles` tiles.
    pub(crate) fn shrink(&self, arguments: &Shrink, tiles: usize) -> Result<()> {
        let sections = arguments.parts * arguments.rank / RANK_STEP;
        let shared_bytes = ROW_BLOCK_THREADS / WARP_THREADS * LORA_ROWS * RANK_STEP * 4; // the sums of each warp
        let block = BlockSize { threads: LORA_ROWS * RANK_STEP, shared_bytes };
        self.launch("lora_shrink", [tiles, sections], block, arguments)
    }

    /// Adds the updates to `tiles` tiles. `columns` is the width of the widest part.
    pub(crate) fn expand(&self, arguments: &Expand, tiles: usize, columns: usize) -> Result<()> {
        let sections = arguments.parts * columns.div_ceil(ROW_BLOCK_THREADS / WARP_THREADS * LORA_COLUMNS);
        self.launch("lora_expand", [tiles, sections], BlockSize::threads(ROW_BLOCK_THREADS), arguments)
    }

    pub(crate) fn label_logits(&self, arguments: &LabelLogits) -> Result<()> {
        let LabelLogits { rows, hidden, vocab, sections, all_sections, .. } = *arguments;
        let weights = vocab * sections / all_sections * hidden;
        let bytes = (weights + rows * hidden) * self.device.dtype().size();

        self.launch_unless_empty(&Launch {
            kernel: &format!("label_logits_{}", self.device.dtype()),
            grid: [rows.div_ceil(LOGIT_ROWS), sections],
            threads: SECTION_TOKENS,
            shared_bytes: LOGIT_ROWS * SECTION_TOKENS * size_of::<f32>(),
            arguments: &arguments.words(),
            cost: OperationCost { flops: (2 * rows * weights) as f64, bytes: bytes as f64 },
        })
    }

    /// Computes `count` parts: those of one row after another.
    pub(crate) fn label_parts(&self, arguments: &LabelParts, count: usize) -> Result<()> {
        let launch = Launch {
            kernel: "label_parts",
            grid: [count, 1],
            threads: WARP_THREADS,
            shared_bytes: 0,
            arguments: &arguments.words(),
            cost: OperationCost::default(),
        };
        self.launch_unless_empty(&launch)
    }

    /// Returns the maximum number of query rows in a tile for this head size.
    pub(crate) fn max_tile_rows(&self, head_dim: usize) -> usize {
        // with larger heads, long tiles would need more shared memory than smaller GPUs have
        if self.on_tensor_cores(head_dim) && head_dim <= 128 { LONG_TILE_ROWS } else { SHORT_TILE_ROWS }
    }

    /// Returns true if attention runs on tensor cores, which depends on the device, the dtype and the head size.
    fn on_tensor_cores(&self, head_dim: usize) -> bool {
        self.device.dtype() != Dtype::F32 && self.device.kernel_set().tensor_core_heads().contains(&head_dim)
    }

    /// Computes attention for `tiles` tiles of at most `tile_rows` rows.
    pub(crate) fn attention(&self, arguments: &Attention, tiles: usize, tile_rows: usize, heads: usize) -> Result<()> {
        let head_dim = arguments.head_dim;
        if !self.on_tensor_cores(head_dim) {
            return self.attention_plain(arguments, tiles, heads);
        }

        let block_keys = if head_dim > 128 { 32 } else { 64 };
        // the queries of narrower heads stay in registers, and borrow a buffer of keys and values to get there
        let query_rows = if head_dim > 128 { tile_rows } else { 0 };
        // queries, two blocks of keys, two blocks of values, and the address of each of their rows
        let shared_bytes = (query_rows + 4 * block_keys) * head_dim * self.device.dtype().size() + 4 * block_keys * 8;
        let block = BlockSize { threads: tile_rows / WARP_ROWS * WARP_THREADS, shared_bytes };
        self.launch(&format!("attention_{head_dim}"), [tiles, heads], block, arguments)
    }

    /// Computes attention without tensor cores, for any dtype and head size.
    pub(crate) fn attention_plain(&self, arguments: &Attention, tiles: usize, heads: usize) -> Result<()> {
        let shared_bytes = HEAD_BLOCK_THREADS * (4 + 8); // a weight and a row index for each lane
        let block = BlockSize { threads: HEAD_BLOCK_THREADS, shared_bytes };
        self.launch("attention_plain", [tiles, heads], block, arguments)
    }

    pub(crate) fn gather(&self, arguments: &Gather, count: usize) -> Result<()> {
        self.launch("gather", [count, 1], BlockSize::threads(self.row_threads(arguments.width)), arguments)
    }

    pub(crate) fn cache_rows(&self, arguments: &CacheRows, writes: usize) -> Result<()> {
        let block = BlockSize::threads(self.row_threads(arguments.width));
        self.launch("cache_rows", [writes, arguments.rows], block, arguments)
    }

    pub(crate) fn fill(&self, arguments: &Fill) -> Result<()> {
        let blocks = arguments.count.div_ceil(ROW_BLOCK_THREADS * FILL_PER_THREAD);
        self.launch("fill", [blocks, 1], BlockSize::threads(ROW_BLOCK_THREADS), arguments)
    }

    /// Returns the number of threads that process a row of `width` numbers: whole warps that need as few iterations as
    /// `ROW_BLOCK_THREADS` would, with evenly distributed work.
    fn row_threads(&self, width: usize) -> usize {
        let loads = width * self.device.dtype().size() / LOAD_BYTES;
        let iterations = loads.div_ceil(ROW_BLOCK_THREADS).max(1);
        loads.div_ceil(iterations).next_multiple_of(WARP_THREADS).max(WARP_THREADS)
    }

    /// Launches the variant of a kernel for the device's dtype.
    fn launch(&self, name: &str, grid: [usize; 2], block: BlockSize, arguments: &impl Arguments) -> Result<()> {
        let BlockSize { threads, shared_bytes } = block;
        let dtype = self.device.dtype();
        let kernel = &format!("{name}_{dtype}");
        let cost = OperationCost::moving(grid[0] * arguments.row_elements() * dtype.size());
        self.launch_unless_empty(&Launch { kernel, grid, threads, shared_bytes, arguments: &arguments.words(), cost })
    }

    fn launch_unless_empty(&self, launch: &Launch<'_>) -> Result<()> {
        if launch.grid.contains(&0) { Ok(()) } else { self.device.launch(launch) }
    }
}

/// Returns the argument `gelu` of the gated kernels for a model.
pub(crate) fn has_gelu(shard: &ModelShard) -> bool {
    match shard.blueprint().activation {
        Activation::GeluTanh => true,
        Activation::Silu => false,
    }
}

/// Refuses models that the kernels do not support.
///
/// # Errors
/// [`Error::Device`] naming the size.
pub(crate) fn check_model(shard: &ModelShard, compute: &Compute) -> Result<()> {
    if compute.has_int8_on_device() {
        int8::check_widths(shard)?;
    }

    let hidden = shard.config.hidden;
    let head_dim = shard.config.head_dim;
    if hidden > MAX_HIDDEN {
        return Err(Error::Device(format!("hidden_size {hidden} exceeds the GPU kernels' limit of {MAX_HIDDEN}")));
    }

    if head_dim > MAX_HEAD_DIM || !head_dim.is_multiple_of(4) {
        return Err(Error::Device(format!(
            "head_dim {head_dim} does not fit the GPU kernels: expected a multiple of 4, at most {MAX_HEAD_DIM}"
        )));
    }

    if let Some(DeltaRuleSizes { key_dim, value_dim, kernel, .. }) = shard.delta_rule {
        let fits = key_dim.is_multiple_of(16) && value_dim.is_multiple_of(DELTA_COLUMNS) && kernel <= MAX_TAPS;
        if !fits || key_dim > MAX_DELTA_KEY_DIM || value_dim > MAX_DELTA_VALUE_DIM {
            return Err(Error::Device(format!(
                "linear_key_head_dim {key_dim}, linear_value_head_dim {value_dim} and linear_conv_kernel_dim {kernel} \
                 do not fit the GPU kernels: expected multiples of 16 up to {MAX_DELTA_KEY_DIM}, of {DELTA_COLUMNS} \
                 up to {MAX_DELTA_VALUE_DIM}, and up to {MAX_TAPS}"
            )));
        }
    }

    let widths = [("hidden_size", hidden), ("intermediate_size", shard.intermediate)];
    match widths.iter().find(|(_, width)| !width.is_multiple_of(8)) {
        Some((name, width)) => Err(Error::Device(format!("{name} {width} is not a multiple of 8 on each rank"))),
        None => Ok(()),
    }
}
