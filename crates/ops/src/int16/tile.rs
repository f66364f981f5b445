//! The innermost loops of a matmul in integers. They are the same for all instructions that multiply pairs, except for
//! one multiply-add.

use protocol::PAGE_TOKENS;
use pulp::Simd;
use pulp::bytemuck::{cast_slice, cast_slice_mut};

use super::rows::{BlockStrips, CHUNK_LEN, RowStrips};
use super::weights::{CHUNK_PAIRS, WeightBlock, pair};
use crate::prefetch::CacheLines;
use crate::tile::{STRIP_ROWS, STRIP_VECTORS, SumSlots, UNROLL, strips_mut, take_front};

/// A lane of 32 bits for each column of a strip.
pub(super) type Columns<S> = [<S as Simd>::i32s; STRIP_VECTORS];

/// The product of some rows with a strip of columns, over one block of the depth.
pub(crate) struct BlockProduct<'a> {
    pub(crate) x: RowStrips<'a>,
    pub(crate) weights: WeightBlock<'a>,
    pub(crate) target: Target<'a>,
    /// The weights that a matmul will multiply next.
    pub(crate) ahead: CacheLines,
}

/// The receiver of a product.
pub(crate) enum Target<'a> {
    /// Adds it to the sums of a matmul.
    Slots(SumSlots<'a>),
    /// Adds it without scales to sums `[row][columns]`, or begins these with it.
    Integers { sums: &'a mut [i32], is_first: bool },
    /// Writes it to a strip of the columns of rows.
    Set { rows: &'a mut [[f32; PAGE_TOKENS]], strip: usize },
    /// Adds it to a strip of the columns of rows. The columns of the weights have no scales.
    Add { rows: &'a mut [f32], row_len: usize, strip: usize },
}

/// A function of sums, a pair of a row in every lane, and a pair of weights for each column. It adds the dot products of
/// the pairs to the sums.
pub(super) trait MultiplyAdd<S: Simd>: Fn(Columns<S>, S::i32s, Columns<S>) -> Columns<S> + Copy {}

impl<S: Simd, F: Fn(Columns<S>, S::i32s, Columns<S>) -> Columns<S> + Copy> MultiplyAdd<S> for F {}

/// The part of a [`BlockProduct`] that is still to be computed.
struct Tiles<'a, S: Simd> {
    simd: S,
    x: BlockStrips<'a>,
    weights: &'a [[Columns<S>; CHUNK_PAIRS]],
    column_scales: &'a [f32],
    target: Target<'a>,
    ahead: CacheLines,
}

// === impl BlockProduct ===

impl BlockProduct<'_> {
    /// Computes the product, and passes it to the target.
    #[inline(always)]
    pub(super) fn add<S: Simd>(self, simd: S, multiply_add: impl MultiplyAdd<S>) {
        let rows = self.x.rows;
        let weights = S::as_simd_i32s(self.weights.pairs).0.as_chunks().0.as_chunks().0;
        let mut tiles = Tiles {
            simd,
            x: self.x.block(&self.weights, weights.len()),
            weights,
            column_scales: self.weights.scales,
            target: self.target,
            ahead: self.ahead,
        };
        let lines_per_strip = self.ahead.count.div_ceil(rows.div_ceil(STRIP_ROWS));

        // each target gets a copy of the loop, which then has few enough variables for the registers
        match tiles.target {
            Target::Slots(_) => tiles.add_whole(rows / STRIP_ROWS, lines_per_strip, multiply_add),
            Target::Integers { .. } => tiles.add_whole(rows / STRIP_ROWS, lines_per_strip, multiply_add),
            Target::Set { .. } => tiles.add_whole(rows / STRIP_ROWS, 0, multiply_add),
            Target::Add { .. } => tiles.add_whole(rows / STRIP_ROWS, 0, multiply_add),
        }

        match rows % STRIP_ROWS {
            1 => tiles.add_next::<1>(lines_per_strip, multiply_add),
            2 => tiles.add_next::<2>(lines_per_strip, multiply_add),
            3 => tiles.add_next::<3>(lines_per_strip, multiply_add),
            4 => tiles.add_next::<4>(lines_per_strip, multiply_add),
            5 => tiles.add_next::<5>(lines_per_strip, multiply_add),
            _ => {}
        }
    }
}

// === impl Tiles ===

impl<S: Simd> Tiles<'_, S> {
    /// Computes the tiles of a number of strips that have all their rows.
    #[inline(always)]
    fn add_whole(&mut self, strips: usize, lines: usize, multiply_add: impl MultiplyAdd<S>) {
        for _ in 0..strips {
            self.add_next::<STRIP_ROWS>(lines, multiply_add);
        }
    }

    /// Prefetches a number of lines, and computes the tile of the next strip, which has N rows.
    #[inline(always)]
    fn add_next<const N: usize>(&mut self, lines: usize, multiply_add: impl MultiplyAdd<S>) {
        let simd = self.simd;
        let (x, row_scales) = self.x.next_strip();
        self.ahead.fetch_first(lines);

        let mut dots = [[simd.splat_i32s(0); STRIP_VECTORS]; N];
        let (x, x_rest) = x.as_chunks::<2>();
        let (weights, weights_rest) = self.weights.as_chunks::<2>();
        for (x, weights) in x.iter().zip(weights) {
            add_chunk(simd, &x[0], &weights[0], &mut dots, multiply_add);
            add_chunk(simd, &x[1], &weights[1], &mut dots, multiply_add);
        }
        if let ([x], [weights]) = (x_rest, weights_rest) {
            add_chunk(simd, x, weights, &mut dots, multiply_add);
        }
        self.target.push(simd, dots, row_scales, self.column_scales);
    }
}

// === impl Target ===

impl Target<'_> {
    /// Scales the dot products of the next N rows, and stores them.
    #[inline(always)]
    pub(super) fn push<S: Simd, const N: usize>(
        &mut self,
        simd: S,
        dots: [Columns<S>; N],
        row_scales: &[f32],
        column_scales: &[f32],
    ) {
        match self {
            Self::Slots(sums) => sums.push(simd, scale(simd, dots, row_scales, column_scales)),
            Self::Integers { sums, is_first } => {
                let (sums, _) = S::as_mut_simd_i32s(take_front(sums, N * STRIP_VECTORS * S::F32_LANES));
                for (sum, &dot) in sums.iter_mut().zip(dots.as_flattened()) {
                    *sum = if *is_first { dot } else { simd.add_i32s(*sum, dot) };
                }
            }
            Self::Set { rows, strip } => {
                let rows = take_front(rows, N);
                for (row, products) in scale(simd, dots, row_scales, column_scales).into_iter().enumerate() {
                    strips_mut::<S>(&mut rows[row])[*strip] = products;
                }
            }
            Self::Add { rows, row_len, strip } => {
                for row in 0..N {
                    let scale = simd.splat_f32s(row_scales[row]);
                    let sums = &mut strips_mut::<S>(take_front(rows, *row_len))[*strip];
                    sums[0] = simd.mul_add_f32s(to_f32s(simd, dots[row][0]), scale, sums[0]);
                    sums[1] = simd.mul_add_f32s(to_f32s(simd, dots[row][1]), scale, sums[1]);
                }
            }
        }
    }
}

/// Multiplies dot products with the scales of their rows and columns.
#[inline(always)]
fn scale<S: Simd, const N: usize>(
    simd: S,
    dots: [Columns<S>; N],
    row_scales: &[f32],
    column_scales: &[f32],
) -> [[S::f32s; STRIP_VECTORS]; N] {
    let column_scales = &S::as_simd_f32s(column_scales).0[..STRIP_VECTORS];
    let mut products = [[simd.splat_f32s(0.0); STRIP_VECTORS]; N];
    for row in 0..N {
        for vector in 0..STRIP_VECTORS {
            let scale = simd.mul_f32s(simd.splat_f32s(row_scales[row]), column_scales[vector]);
            products[row][vector] = simd.mul_f32s(to_f32s(simd, dots[row][vector]), scale);
        }
    }
    products
}

/// Adds the products of a chunk of N rows with its weights.
#[inline(always)]
fn add_chunk<S: Simd, const N: usize>(
    simd: S,
    x: &[i16; CHUNK_LEN],
    weights: &[Columns<S>; CHUNK_PAIRS],
    dots: &mut [Columns<S>; N],
    multiply_add: impl MultiplyAdd<S>,
) {
    for (index, &weights) in weights.iter().enumerate() {
        for (row, dots) in dots.iter_mut().enumerate() {
            let first = row * UNROLL + 2 * index;
            *dots = multiply_add(*dots, simd.splat_i32s(pair(x[first], x[first + 1])), weights);
        }
    }
}

/// Converts each lane to the nearest f32.
#[inline(always)]
pub(crate) fn to_f32s<S: Simd>(simd: S, integers: S::i32s) -> S::f32s {
    let mut floats = [simd.splat_f32s(0.0)];
    for (float, &integer) in cast_slice_mut::<_, f32>(&mut floats).iter_mut().zip(cast_slice::<_, i32>(&[integers])) {
        *float = integer as f32;
    }
    floats[0]
}
