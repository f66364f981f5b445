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
//! in the L1 cache while it is multiplied with all strips of rows. Each [`MatmulTile`] of the result stays in
//! registers. The next part of the weights is prefetched meanwhile.
//!
//! Weights of 16 bits are widened before or while the first strip of rows is multiplied with them, and are read in f32
//! for the others.

mod rows;

use std::cell::RefCell;
use std::ops::Range;

use architecture::{Activation, Dtype};
use collective::{Activations, LINE_BYTES};
use pulp::{Simd, WithSimd};
use rayon::prelude::*;

pub(crate) use self::rows::PackedRows;
use self::rows::pack_strip;
use super::activation::activate;
use super::tile::{FirstTile, MOST_LANES, MatmulTile, ROWS, SumSlots, UNROLL, VECTORS, copy, tile_rows};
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

/// Number of products that are added in one chain. A change of it changes the bits of scores, so `KERNELS` must grow
/// too.
const CHAIN: usize = 128;
/// Number of additional weights that let the first one begin a cache line, in every format.
const ALIGNMENT: usize = LINE_BYTES / size_of::<u16>();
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

// === impl PackedWeights ===

impl PackedWeights {
    /// Creates zeros, to be overwritten through [`strips`](Self::strips).
    pub(crate) fn zeros(dtype: Dtype, depth: usize, width: usize) -> Self {
        let columns = VECTORS * lanes();
        let values = WeightValues::zeros(dtype, width.next_multiple_of(columns) * depth + ALIGNMENT);
        // a vector that crosses a cache line takes two loads
        let start = values.before_line().min(ALIGNMENT);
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
        let (strips, tiles) = (distance / (rows * columns), rows.div_ceil(tile_rows(S::F32_LANES)));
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
            let (own, (prefetcher, lines)) = (weights_of(&step), self.values.lines(weights_of(&next)));
            let values = &mut sums[step.strip * rows * columns..];
            let sums = SumSlots { values, distance, added: self.slots_of(&step) };
            let mut all =
                MatmulTile { x, rows, depth, chain: &step.chain, sums, ahead: (prefetcher, lines.div_ceil(tiles)) };
            let wide = &mut wide.0[..own.len()];
            let (weights, mut row) = match (&self.values, conversion) {
                (WeightValues::F32(values), _) => (&values[own], 0),
                (WeightValues::F16(bits), None) => {
                    f16::widen(&bits[own], wide);
                    (&*wide, 0)
                }
                (WeightValues::F16(bits), Some(f16)) => {
                    let widen = move |from: &[u16], to: &mut [f32]| f16.widen(from, to);
                    f16.vectorize(simd, FirstTile { tile: all.next::<S>(0), weights: &bits[own], wide, widen });
                    (&*wide, ROWS)
                }
                (WeightValues::Bf16(bits), _) => {
                    simd.vectorize(FirstTile { tile: all.next::<S>(0), weights: &bits[own], wide, widen: widen_bf16 });
                    (&*wide, ROWS)
                }
            };
            while row < rows {
                row += all.next::<S>(row).add(simd, weights);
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
    let block = rows.div_ceil(blocks).next_multiple_of(tile_rows(columns / VECTORS));
    // about 24 tasks per thread, so that no thread waits long for the last one, within the sizes that fit the caches
    let tasks = (24 * rayon::current_num_threads()).div_ceil(blocks);
    let chunk = (width / tasks).clamp(4 * columns, TASK_COLUMNS / weights.len()).next_multiple_of(columns);
    // number of rows that are interleaved in the output
    let together = if gated.is_some() { ROWS } else { 1 };
    let inputs = x.chunks((block * depth).max(1)).zip(to.chunks_mut((block * width).max(1)));
    let tasks: Vec<Task<'_>> = inputs.flat_map(|(x, to)| tasks_of(x, (to, width), chunk, together)).collect();
    tasks.into_par_iter().with_max_len(1).for_each(|task| {
        BUFFERS.with_borrow_mut(|buffers| dispatch(TaskKernel { weights, gated, task, buffers }));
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

thread_local! {
    /// Kept between tasks, because new memory has to be cleared.
    static BUFFERS: RefCell<Box<TaskBuffers>> = RefCell::default();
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

#[cfg(test)]
mod tests;
