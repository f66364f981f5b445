//! The matmul of activations with weights that were packed at load.
//!
//! Each element of the result is a sum over the depth in chains of [`CHAIN`] fused multiply-adds. The sums of the
//! chains are added in order. This order does not depend on the other rows and columns, the number of threads or the
//! width of vectors, so a row has the same bits in any batch. Short chains also have a smaller rounding error than one
//! long chain (Higham 2002, 4.2).
//!
//! The depth can have several equal parts, the leaves of a binary tree. Each is added up like a whole depth, and then
//! their sums are added pairwise, so that several ranks can each compute a subtree. The sums wait in slots, like the
//! digits of a binary counter: leaf 5 = 101b is added up while the sums of the leaves 0 to 3 and of leaf 4 wait.
//!
//! The blocking is that of Goto and van de Geijn 2008. The part of a strip of columns that belongs to one chain stays
//! in the L1 cache while it is multiplied with all strips of rows. Each tile of the result stays in registers. The next
//! part of the weights is prefetched meanwhile. Weights of 16 bits are widened before or while the first strip of rows
//! is multiplied with them, and are read in f32 for the others.

use std::ops::Range;

use architecture::{Activation, Dtype};
use collective::Activations;
use pulp::{Simd, WithSimd};
use rayon::prelude::*;

use super::activation::activate;
use super::prefetch::LINE_BYTES;
use super::values::widen_bf16;
use super::{WeightValues, dispatch, f16, lanes, task_rows, vectorised};

/// Weights `[depth, width]`, stored in strips of columns: `[strip][depth][columns of a strip]`. A strip is the width of
/// the innermost loop.
#[derive(Debug)]
pub(crate) struct PackedWeights {
    /// The strips, preceded by padding up to `start`, which is aligned to a cache line.
    values: WeightValues,
    start: usize,
    depth: usize,
    width: usize,
    columns: usize,
    /// Depth of a leaf.
    leaf_depth: usize,
    /// Number of sums that a task needs for each element: one, and those that wait.
    slots: usize,
}

/// Number of rows in the innermost loop. With two vectors of columns each, they fill the registers of AVX2 and keep
/// AVX-512 busy.
pub(super) const ROWS: usize = 6;
/// Number of vectors of columns in the innermost loop.
pub(super) const VECTORS: usize = 2;
/// Number of products that are added in one chain. A change of it changes the bits of scores, so `KERNELS` must grow
/// too.
const CHAIN: usize = 128;
/// Unroll factor of the innermost loop. The loop counter is costly where two threads share a core.
pub(super) const UNROLL: usize = 4;
/// Number of f32 lanes in the longest supported vectors.
const MOST_LANES: usize = 16;
/// Number of weights that are prefetched together. They fill whole cache lines in every format.
const PREFETCHED: usize = LINE_BYTES / size_of::<u16>();
/// Maximum numbers of rows and columns of a task. Its inputs and sums fit the L2 cache.
const TASK_ROWS: usize = 16 * ROWS;
const TASK_COLUMNS: usize = 256;

/// A strip: its range of columns, and the weights `[depth, columns of a strip]`.
pub(crate) type Strip<'a, T> = (Range<usize>, &'a mut [T]);

/// The strips of [`PackedWeights`], for writing.
pub(crate) enum Strips<F, H> {
    /// Numbers in f32.
    F32(F),
    /// The bits of numbers of 16 bits.
    Half(H),
}

/// The weights of one chain and one strip in f32. It is aligned to a cache line, because a vector that crosses one takes
/// two loads.
#[repr(align(64))]
struct WideBlock([f32; CHAIN * VECTORS * MOST_LANES]);

/// One chain of the products with a strip of columns.
struct ChainStep {
    /// Number of the strip within the task.
    strip: usize,
    leaf: usize,
    /// Range of the depth.
    chain: Range<usize>,
}

/// The sums of some rows and a strip of columns, to which a chain is added.
struct SumSlots<'a> {
    /// The sums in the first slot, `[row][columns]`, and everything behind them.
    values: &'a mut [f32],
    /// Distance between two slots.
    distance: usize,
    /// The slots that are added to the chain. The first one receives the sum, also if there are none.
    added: Range<usize>,
}

/// Input of a matmul, in strips of [`ROWS`] rows. The last strip may have fewer rows. Each strip holds chunks of
/// [`UNROLL`] columns, `[chunk][row][column of the chunk]`, followed by the remaining columns, `[column][row]`.
#[derive(Debug, Default)]
pub(crate) struct PackedRows(Activations);

// === impl PackedWeights ===

impl PackedWeights {
    /// Creates zeros, to be overwritten through [`strips`](Self::strips).
    pub(crate) fn zeros(dtype: Dtype, depth: usize, width: usize) -> Self {
        let columns = VECTORS * lanes();
        let values = WeightValues::zeros(dtype, width.next_multiple_of(columns) * depth + PREFETCHED);
        // a vector that crosses a cache line takes two loads
        let start = values.before_line().min(PREFETCHED);
        Self { values, start, depth, width, columns, leaf_depth: depth, slots: 1 }
    }

    /// Iterates over the strips. The last one is padded.
    pub(crate) fn strips(
        &mut self,
    ) -> Strips<impl IndexedParallelIterator<Item = Strip<'_, f32>>, impl IndexedParallelIterator<Item = Strip<'_, u16>>>
    {
        let (shape, start) = ([self.depth, self.width, self.columns], self.start);
        match &mut self.values {
            WeightValues::F32(values) => Strips::F32(strips(&mut values[start..], shape)),
            WeightValues::F16(bits) | WeightValues::Bf16(bits) => Strips::Half(strips(&mut bits[start..], shape)),
        }
    }

    /// Packs a matrix `[depth, width]` in f32.
    pub(crate) fn of(values: &[f32], depth: usize, width: usize) -> Self {
        let mut packed = Self::zeros(Dtype::F32, depth, width);
        if let Strips::F32(strips) = packed.strips() {
            fill(strips, values, width);
        }
        packed
    }

    /// Divides the depth into this number of leaves. It must be a power of two, and a leaf a multiple of [`UNROLL`].
    pub(crate) fn with_leaves(self, leaves: usize) -> Self {
        debug_assert!(leaves.is_power_of_two() && (leaves == 1 || self.depth.is_multiple_of(leaves * UNROLL)));
        Self { leaf_depth: self.depth / leaves, slots: 1 + leaves.ilog2() as usize, ..self }
    }

    /// Returns the step after this one, for a number of strips. A chain passes over all strips before the next one begins.
    /// The last step is followed by an empty chain.
    #[inline(always)]
    fn step_after(&self, step: &ChainStep, strips: usize) -> ChainStep {
        let (leaf_depth, chain) = (self.leaf_depth, step.chain.clone());
        if step.strip + 1 < strips {
            return ChainStep { strip: step.strip + 1, chain, ..*step };
        }
        let leaf = step.leaf + usize::from(chain.end == (step.leaf + 1) * leaf_depth);
        let end = self.depth.min((leaf + 1) * leaf_depth).min(chain.end + CHAIN);
        ChainStep { strip: 0, leaf, chain: chain.end..end }
    }

    /// Returns the slots that the chain of a step is added to. A leaf has the slot after those of all leaves that wait. Its
    /// last chain is also added to the leaves that waited for this one.
    #[inline(always)]
    fn slots_of(&self, ChainStep { leaf, chain, .. }: &ChainStep) -> Range<usize> {
        let own = leaf.count_ones();
        let is_first = chain.start == leaf * self.leaf_depth;
        let is_last = chain.end == (leaf + 1) * self.leaf_depth;
        let first = if is_last { own - leaf.trailing_ones() } else { own };
        first as usize..own as usize + usize::from(!is_first)
    }

    /// Multiplies `x` [rows, depth] with the weights: [rows, width].
    ///
    /// # Panics
    /// If `x` has another depth.
    pub(crate) fn multiply(&self, x: &PackedRows, to: &mut Activations) {
        let to = to.reshape(x.0.rows(), self.width);
        multiply(&[self], x.all(self.depth), None, to);
    }

    /// Multiplies a range of rows of `x`, `[rows, depth]`, with the weights: [rows, width].
    ///
    /// # Panics
    /// If `x` has another depth.
    pub(crate) fn multiply_some(&self, x: &PackedRows, rows: &Range<usize>) -> Vec<f32> {
        // strips cannot be split
        let first = rows.start / ROWS * ROWS;
        let strips = first..rows.end.next_multiple_of(ROWS).min(x.0.rows());
        let mut product = vec![0.0; strips.len() * self.width];
        let x = &x.all(self.depth)[strips.start * self.depth..strips.end * self.depth];
        multiply(&[self], x, None, &mut product);
        product.truncate((rows.end - first) * self.width);
        product.drain(..(rows.start - first) * self.width);
        product
    }

    /// Computes the products of all rows of `x` with whole strips of columns, starting at `column`. The layout of `sums`
    /// is `[slot][strip of columns][row][columns]`, and the results are in the first slot.
    #[inline(always)]
    fn add_up<S: Simd>(&self, simd: S, (x, column): (&[f32], usize), sums: &mut [f32], wide: &mut WideBlock) {
        let Self { depth, columns, .. } = *self;
        let (rows, distance) = (x.len() / depth, sums.len() / self.slots);
        let (strips, turns) = (distance / (rows * columns), rows.div_ceil(ROWS));
        let weights_of = |ChainStep { strip, chain, .. }: &ChainStep| {
            let first = self.start + (column + strip * columns) * depth;
            first + chain.start * columns..first + chain.end * columns
        };
        let conversion = match self.values {
            WeightValues::F16(_) => f16::Conversion::of_processor(),
            _ => None,
        };
        let mut step = ChainStep { strip: 0, leaf: 0, chain: 0..CHAIN.min(self.leaf_depth) };
        while !step.chain.is_empty() {
            let next = self.step_after(&step, strips);
            let (own, ahead, chain) = (weights_of(&step), weights_of(&next), &step.chain);
            let each = ahead.len().div_ceil(turns).next_multiple_of(PREFETCHED);
            let mut ahead = Ahead { values: &self.values, each, range: ahead };
            let mut turns = (0..rows).step_by(ROWS).zip(x.chunks(ROWS * depth));
            let values = &mut sums[step.strip * rows * columns..];
            let mut sums = SumSlots { values, distance, added: self.slots_of(&step) };
            let wide = &mut wide.0[..own.len()];
            let weights = match &self.values {
                WeightValues::F32(values) => &values[own],
                WeightValues::F16(bits) if conversion.is_none() => {
                    f16::widen(&bits[own], wide);
                    wide
                }
                WeightValues::F16(bits) | WeightValues::Bf16(bits) => {
                    if let Some((row, x)) = turns.next() {
                        ahead.prefetch();
                        let (weights, sums) = (&bits[own], sums.behind(row * columns));
                        match conversion {
                            Some(f16) => {
                                let widen = move |from: &[u16], to: &mut [f32]| f16.widen(from, to);
                                f16.vectorize(simd, FirstRows { x, rows, chain, weights, wide, sums, widen });
                            }
                            None => {
                                let widen = widen_bf16;
                                simd.vectorize(FirstRows { x, rows, chain, weights, wide, sums, widen });
                            }
                        }
                    }
                    wide
                }
            };
            let weights = S::as_simd_f32s(weights).0.as_chunks::<VECTORS>().0;
            for (row, x) in turns {
                ahead.prefetch();
                let sums = sums.behind(row * columns);
                match rows - row {
                    1 => add::<S, 1>(simd, x, chain, weights, sums),
                    2 => add::<S, 2>(simd, x, chain, weights, sums),
                    3 => add::<S, 3>(simd, x, chain, weights, sums),
                    4 => add::<S, 4>(simd, x, chain, weights, sums),
                    5 => add::<S, 5>(simd, x, chain, weights, sums),
                    _ => add::<S, ROWS>(simd, x, chain, weights, sums),
                }
            }
            step = next;
        }
    }
}

/// Splits packed values into strips.
fn strips<T: Send>(
    values: &mut [T],
    [depth, width, columns]: [usize; 3],
) -> impl IndexedParallelIterator<Item = Strip<'_, T>> {
    let range = move |strip: usize| strip * columns..width.min((strip + 1) * columns);
    let strips = values[..width.next_multiple_of(columns) * depth].par_chunks_mut((depth * columns).max(1));
    strips.enumerate().map(move |(strip, values)| (range(strip), values))
}

/// Copies a matrix `[depth, width]` to its strips.
fn fill<'a, T: Copy + Send + Sync + 'a>(
    strips: impl ParallelIterator<Item = Strip<'a, T>>,
    values: &[T],
    width: usize,
) {
    let depth = values.len() / width;
    strips.for_each(|(columns, strip)| {
        let rows = strip.chunks_exact_mut(strip.len() / depth).zip(values.chunks_exact(width));
        rows.for_each(|(to, from)| to[..columns.len()].copy_from_slice(&from[columns.clone()]));
    });
}

/// Computes `activation(x times gate) * (x times up)` and packs the result for the next matmul.
///
/// # Panics
/// If `x` has another depth.
pub(crate) fn gated(gate_up: [&PackedWeights; 2], activation: Activation, x: &PackedRows, to: &mut PackedRows) {
    let to = to.0.reshape(x.0.rows(), gate_up[0].width);
    multiply(&gate_up, x.all(gate_up[0].depth), Some(activation), to);
}

/// Computes `activation(gate) * up` and packs the result, like [`gated`]. Overwrites `gate`.
pub(crate) fn gate(activation: Activation, gate: &mut Activations, up: &Activations, to: &mut PackedRows) {
    let task = task_rows(up.columns()) * up.columns();
    gate.values_mut().par_chunks_mut(task).zip(up.values().par_chunks(task)).for_each(|(gate, up)| {
        vectorised(
            #[inline(always)]
            || activate(activation, gate, up),
        );
    });
    to.pack(gate);
}

/// Multiplies strips of rows with one matrix, or with two of the same shape whose results are gated.
fn multiply(weights: &[&PackedWeights], x: &[f32], gated: Option<Activation>, to: &mut [f32]) {
    let &PackedWeights { depth, width, columns, .. } = weights[0];
    let rows = x.len() / depth;
    let blocks = rows.div_ceil(TASK_ROWS).max(1);
    let block = rows.div_ceil(blocks).next_multiple_of(ROWS);
    // about 24 tasks per thread, so that no thread waits long for the last one, within the sizes that fit the caches
    let tasks = (24 * rayon::current_num_threads()).div_ceil(blocks);
    let chunk = (width / tasks).clamp(4 * columns, TASK_COLUMNS / weights.len()).next_multiple_of(columns);
    // number of rows that are interleaved in the output
    let together = if gated.is_some() { ROWS } else { 1 };
    let inputs = x.chunks((block * depth).max(1)).zip(to.chunks_mut((block * width).max(1)));
    let tasks: Vec<Task<'_>> = inputs.flat_map(|(x, to)| tasks_of(x, (to, width), chunk, together)).collect();
    tasks.into_par_iter().with_max_len(1).for_each_init(Default::default, |buffers, task| {
        dispatch(TaskKernel { weights, gated, task, buffers });
    });
}

/// A range of rows and a range of columns of a product.
struct Task<'a> {
    /// Whole strips of [`PackedRows`].
    x: &'a [f32],
    /// Range of columns, which begins at a strip.
    columns: Range<usize>,
    /// Output slices: one for each row, or one for each strip of rows if the output is [`PackedRows`].
    output: Vec<&'a mut [f32]>,
}

/// Creates one task for each `chunk` of columns of a block of rows.
fn tasks_of<'a>(x: &'a [f32], (to, width): (&'a mut [f32], usize), chunk: usize, together: usize) -> Vec<Task<'a>> {
    let task = |start: usize| Task { x, columns: start..width.min(start + chunk), output: Vec::new() };
    let mut tasks: Vec<Task<'a>> = (0..width).step_by(chunk).map(task).collect();
    for rows in to.chunks_mut(together * width) {
        let chunk = chunk * (rows.len() / width);
        tasks.iter_mut().zip(rows.chunks_mut(chunk)).for_each(|(task, part)| task.output.push(part));
    }
    tasks
}

struct TaskKernel<'a> {
    weights: &'a [&'a PackedWeights],
    gated: Option<Activation>,
    task: Task<'a>,
    buffers: &'a mut TaskBuffers,
}

/// Buffers of a thread.
#[derive(Default)]
struct TaskBuffers {
    /// Sums for each matrix, `[slot][strip of columns][row][columns of the strip]`.
    sums: [Activations; 2],
    wide: WideBlock,
}

impl Default for WideBlock {
    fn default() -> Self {
        Self([0.0; CHAIN * VECTORS * MOST_LANES])
    }
}

// === impl TaskKernel ===

impl WithSimd for TaskKernel<'_> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) {
        let Self { weights, gated, mut task, buffers: TaskBuffers { sums, wide } } = self;
        let PackedWeights { depth, columns, .. } = *weights[0];
        let rows = task.x.len() / depth;
        let strips = task.columns.len().div_ceil(columns);
        for (weights, sums) in weights.iter().zip(sums.iter_mut()) {
            let sums = sums.reshape(weights.slots * strips * rows, columns);
            weights.add_up::<S>(simd, (task.x, task.columns.start), sums, wide);
        }
        let [sums, ups] = sums;
        for (strip, sums) in sums.values_mut().chunks_exact_mut(rows * columns).take(strips).enumerate() {
            match gated {
                None => {
                    for (output, sums) in task.output.iter_mut().zip(sums.chunks_exact(columns)) {
                        let own = strip * columns..output.len().min((strip + 1) * columns);
                        copy::<S>(&mut output[own.clone()], &sums[..own.len()]);
                    }
                }
                Some(activation) => {
                    activate(activation, sums, &ups.values()[strip * rows * columns..][..rows * columns]);
                    for (output, sums) in task.output.iter_mut().zip(sums.chunks(ROWS * columns)) {
                        let end = output.len().min((strip + 1) * sums.len());
                        pack_strip(sums, columns, &mut output[strip * sums.len()..end]);
                    }
                }
            }
        }
    }
}

// === impl PackedRows ===

impl PackedRows {
    /// Packs the rows of `x`.
    pub(crate) fn pack(&mut self, x: &Activations) -> &Self {
        self.strips(x).for_each(|(packed, rows)| pack_strip(rows, x.columns(), packed));
        self
    }

    /// Packs the result of `write` for each row of `x`, which has the same width. The result is not stored anywhere
    /// else.
    pub(crate) fn fill(&mut self, x: &Activations, write: impl Fn(&[f32], &mut [f32]) + Sync) -> &Self {
        let depth = x.columns();
        self.strips(x).for_each_init(Vec::new, |made, (packed, rows)| {
            made.resize(rows.len(), 0.0);
            rows.chunks_exact(depth).zip(made.chunks_exact_mut(depth)).for_each(|(row, to)| write(row, to));
            pack_strip(made, depth, packed);
        });
        self
    }

    /// Returns all strips.
    ///
    /// # Panics
    /// If the rows have another depth.
    fn all(&self, depth: usize) -> &[f32] {
        assert_eq!(self.0.columns(), depth, "rows that do not fit the weights");
        self.0.values()
    }

    /// Resizes the buffer to the shape of `x`. Iterates over the strips of both.
    fn strips<'a>(&'a mut self, x: &'a Activations) -> impl IndexedParallelIterator<Item = (&'a mut [f32], &'a [f32])> {
        let strip = (ROWS * x.columns()).max(1);
        self.0.reshape(x.rows(), x.columns()).par_chunks_mut(strip).zip(x.values().par_chunks(strip))
    }
}

/// Packs the first columns of a strip of rows `[rows, width]`. The length of `to` determines their number.
#[inline(always)]
fn pack_strip(rows: &[f32], width: usize, to: &mut [f32]) {
    let count = rows.len() / width;
    let depth = to.len() / count;
    let (turns, rest) = to.split_at_mut(depth / UNROLL * UNROLL * count);
    for (turn, to) in turns.as_chunks_mut::<UNROLL>().0.chunks_exact_mut(count).enumerate() {
        for (to, row) in to.iter_mut().zip(rows.chunks_exact(width)) {
            to.copy_from_slice(&row[turn * UNROLL..][..UNROLL]);
        }
    }
    for (number, to) in rest.chunks_exact_mut(count).enumerate() {
        to.iter_mut().zip(rows.chunks_exact(width)).for_each(|(to, row)| *to = row[depth / UNROLL * UNROLL + number]);
    }
}

/// Weights that will be multiplied next.
struct Ahead<'a> {
    values: &'a WeightValues,
    range: Range<usize>,
    /// Number of weights to prefetch at a time.
    each: usize,
}

impl Ahead<'_> {
    /// Prefetches the next part.
    #[inline(always)]
    fn prefetch(&mut self) {
        let now = self.range.start..self.range.end.min(self.range.start + self.each);
        self.values.prefetch(now.clone());
        self.range.start = now.end;
    }
}

/// The first strip of rows for one chain and one strip of weights of 16 bits. Multiplies them and writes the weights in
/// f32 to `wide`. The processor converts the next weights while it multiplies. This is a function of its own, because the
/// loop over the other rows needs all registers.
struct FirstRows<'a, W> {
    x: &'a [f32],
    /// Number of rows of the task, which may be more than those of the strip.
    rows: usize,
    chain: &'a Range<usize>,
    /// The bits of the weights.
    weights: &'a [u16],
    wide: &'a mut [f32],
    sums: SumSlots<'a>,
    /// Converts the bits of weights to f32.
    widen: W,
}

impl<W: Fn(&[u16], &mut [f32])> WithSimd for FirstRows<'_, W> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) {
        match self.rows {
            1 => self.add::<S, 1>(simd),
            2 => self.add::<S, 2>(simd),
            3 => self.add::<S, 3>(simd),
            4 => self.add::<S, 4>(simd),
            5 => self.add::<S, 5>(simd),
            _ => self.add::<S, ROWS>(simd),
        }
    }
}

impl<W: Fn(&[u16], &mut [f32])> FirstRows<'_, W> {
    #[inline(always)]
    fn add<S: Simd, const N: usize>(self, simd: S) {
        let Self { x, chain, weights, wide, sums, widen, .. } = self;
        let columns = VECTORS * S::F32_LANES;
        let turn = UNROLL * columns;
        let (x, x_rest) = x[chain.start * N..chain.end * N].split_at(weights.len() / turn * UNROLL * N);
        let (weights, weights_rest) = weights.split_at(weights.len() / turn * turn);
        let (wide, wide_rest) = wide.split_at_mut(weights.len());
        let mut chains = [[simd.splat_f32s(0.0); VECTORS]; N];
        let turns = weights.chunks_exact(turn).zip(wide.chunks_exact_mut(turn));
        for (x, (weights, wide)) in x.as_chunks::<UNROLL>().0.as_chunks::<N>().0.iter().zip(turns) {
            for k in 0..UNROLL {
                let wide = &mut wide[k * columns..(k + 1) * columns];
                widen(&weights[k * columns..(k + 1) * columns], wide);
                let weights = S::as_simd_f32s(wide).0.as_chunks::<VECTORS>().0[0];
                add_products(simd, &x.map(|row| row[k]), weights, &mut chains);
            }
        }
        widen(weights_rest, wide_rest);
        let weights = S::as_simd_f32s(wide_rest).0.as_chunks::<VECTORS>().0;
        for (x, &weights) in x_rest.as_chunks::<N>().0.iter().zip(weights) {
            add_products(simd, x, weights, &mut chains);
        }
        sums.add(simd, chains);
    }
}

/// Copies `from` to `to`, which has the same length. A full strip of columns is copied as vectors, because a copy of
/// unknown length compiles to a call.
#[inline(always)]
pub(super) fn copy<S: Simd>(to: &mut [f32], from: &[f32]) {
    match (S::as_mut_simd_f32s(to), S::as_simd_f32s(from)) {
        (([first, second], []), ([one, other], [])) => (*first, *second) = (*one, *other),
        _ => to.copy_from_slice(from),
    }
}

/// Adds the products of one chain to `sums`, for N rows `x` [depth, N] and a strip of columns.
#[inline(always)]
fn add<S: Simd, const N: usize>(
    simd: S,
    x: &[f32],
    chain: &Range<usize>,
    weights: &[[S::f32s; VECTORS]],
    sums: SumSlots<'_>,
) {
    let (x, x_rest) = x[chain.start * N..chain.end * N].split_at(chain.len() / UNROLL * UNROLL * N);
    let (weights, weights_rest) = weights.as_chunks::<UNROLL>();
    let mut chains = [[simd.splat_f32s(0.0); VECTORS]; N];
    for (x, weights) in x.as_chunks::<UNROLL>().0.as_chunks::<N>().0.iter().zip(weights) {
        for k in 0..UNROLL {
            add_products(simd, &x.map(|row| row[k]), weights[k], &mut chains);
        }
    }
    for (x, &weights) in x_rest.as_chunks::<N>().0.iter().zip(weights_rest) {
        add_products(simd, x, weights, &mut chains);
    }
    sums.add(simd, chains);
}

// === impl SumSlots ===

impl SumSlots<'_> {
    /// Returns the sums without the first ones.
    #[inline(always)]
    fn behind(&mut self, first: usize) -> SumSlots<'_> {
        SumSlots { values: &mut self.values[first..], distance: self.distance, added: self.added.clone() }
    }

    /// Adds the results of one chain for N rows.
    #[inline(always)]
    fn add<S: Simd, const N: usize>(self, simd: S, mut chains: [[S::f32s; VECTORS]; N]) {
        let Self { values, distance, added } = self;
        let place = |slot: usize| slot * distance..slot * distance + N * VECTORS * S::F32_LANES;
        for slot in added.clone().rev() {
            let sums = S::as_simd_f32s(&values[place(slot)]).0.as_chunks::<VECTORS>().0;
            for (chains, sums) in chains.iter_mut().zip(sums) {
                chains[0] = simd.add_f32s(sums[0], chains[0]);
                chains[1] = simd.add_f32s(sums[1], chains[1]);
            }
        }
        let sums = S::as_mut_simd_f32s(&mut values[place(added.start)]).0.as_chunks_mut::<VECTORS>().0;
        for (sums, chains) in sums.iter_mut().zip(chains) {
            *sums = chains;
        }
    }
}

/// Adds the products of one element of each of N rows with its row of weights.
#[inline(always)]
pub(super) fn add_products<S: Simd, const N: usize>(
    simd: S,
    x: &[f32; N],
    weights: [S::f32s; VECTORS],
    chains: &mut [[S::f32s; VECTORS]; N],
) {
    for (chains, &x) in chains.iter_mut().zip(x) {
        let x = simd.splat_f32s(x);
        chains[0] = simd.mul_add_f32s(x, weights[0], chains[0]);
        chains[1] = simd.mul_add_f32s(x, weights[1], chains[1]);
    }
}

#[cfg(test)]
mod tests;
