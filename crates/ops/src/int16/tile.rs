//! The innermost loops of a matmul in integers. They are the same for all instructions that multiply pairs, except for
//! one multiply-add.

use pulp::Simd;
use pulp::bytemuck::{cast_slice, cast_slice_mut};

use super::rows::{CHUNK_LEN, RowStrips};
use super::weights::{CHUNK_PAIRS, WeightBlock, pair};
use crate::prefetch::CacheLines;
use crate::tile::{STRIP_ROWS, STRIP_VECTORS, SumSlots, UNROLL};

/// A lane of 32 bits for each column of a strip.
pub(super) type Columns<S> = [<S as Simd>::i32s; STRIP_VECTORS];

/// The product of some rows with a strip of columns, over one block of the depth.
pub(crate) struct BlockProduct<'a> {
    pub(crate) x: RowStrips<'a>,
    pub(crate) weights: WeightBlock<'a>,
    pub(crate) target: Target<'a>,
    /// The weights that will be multiplied next.
    pub(crate) ahead: CacheLines,
}

/// The receiver of a product.
pub(crate) enum Target<'a> {
    /// Adds it to the sums of a matmul.
    Slots(SumSlots<'a>),
    /// Writes it to the first columns of rows.
    Set { rows: &'a mut [f32], row_len: usize },
    /// Adds it to the first columns of rows. The columns of the weights have no scales.
    Add { rows: &'a mut [f32], row_len: usize },
}

/// A function of sums, a pair of a row in every lane, and a pair of weights for each column. It adds the dot products of
/// the pairs to the sums.
pub(super) trait MultiplyAdd<S: Simd>: Fn(Columns<S>, S::i32s, Columns<S>) -> Columns<S> + Copy {}

impl<S: Simd, F: Fn(Columns<S>, S::i32s, Columns<S>) -> Columns<S> + Copy> MultiplyAdd<S> for F {}

// === impl BlockProduct ===

impl BlockProduct<'_> {
    /// Computes the product, and passes it to the target.
    #[inline(always)]
    pub(super) fn add<S: Simd>(mut self, simd: S, multiply_add: impl MultiplyAdd<S>) {
        let strips = self.x.rows.div_ceil(STRIP_ROWS);
        let lines_per_strip = self.ahead.count.div_ceil(strips);

        for strip in 0..strips {
            self.ahead.start.fetch(lines_per_strip);
            match self.x.rows - strip * STRIP_ROWS {
                1 => self.add_strip::<S, 1>(simd, strip, multiply_add),
                2 => self.add_strip::<S, 2>(simd, strip, multiply_add),
                3 => self.add_strip::<S, 3>(simd, strip, multiply_add),
                4 => self.add_strip::<S, 4>(simd, strip, multiply_add),
                5 => self.add_strip::<S, 5>(simd, strip, multiply_add),
                _ => self.add_strip::<S, STRIP_ROWS>(simd, strip, multiply_add),
            }
        }
    }

    /// Computes the tile of a strip with N rows.
    #[inline(always)]
    fn add_strip<S: Simd, const N: usize>(&mut self, simd: S, strip: usize, multiply_add: impl MultiplyAdd<S>) {
        let weights = S::as_simd_i32s(self.weights.pairs).0.as_chunks().0.as_chunks().0;
        let x = &self.x.chunks(strip)[self.weights.first_chunk..][..weights.len()];

        let mut dots = [[simd.splat_i32s(0); STRIP_VECTORS]; N];
        let (x, x_rest) = x.as_chunks::<2>();
        let (weights, weights_rest) = weights.as_chunks::<2>();
        for (x, weights) in x.iter().zip(weights) {
            add_chunk(simd, &x[0], &weights[0], &mut dots, multiply_add);
            add_chunk(simd, &x[1], &weights[1], &mut dots, multiply_add);
        }
        if let ([x], [weights]) = (x_rest, weights_rest) {
            add_chunk(simd, x, weights, &mut dots, multiply_add);
        }
        self.store(simd, strip, 0, dots);
    }

    /// Scales the dot products of N rows, which begin at a row of a strip, and passes them to the target.
    #[inline(always)]
    pub(super) fn store<S: Simd, const N: usize>(&mut self, simd: S, strip: usize, row: usize, dots: [Columns<S>; N]) {
        let row_scales = &self.x.scales(strip, self.weights.block)[row..][..N];
        let first_row = strip * STRIP_ROWS + row;

        match &mut self.target {
            Target::Slots(sums) => {
                let products = scale(simd, dots, row_scales, self.weights.scales);
                sums.skip(first_row * STRIP_VECTORS * S::F32_LANES).add(simd, products);
            }
            Target::Set { rows, row_len } => {
                let products = scale(simd, dots, row_scales, self.weights.scales);
                for (row, products) in products.iter().enumerate() {
                    *columns_at::<S>(rows, (first_row + row) * *row_len) = *products;
                }
            }
            Target::Add { rows, row_len } => {
                for row in 0..N {
                    let scale = simd.splat_f32s(row_scales[row]);
                    let sums = columns_at::<S>(rows, (first_row + row) * *row_len);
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

/// Returns the vectors of a strip of columns that begins at an index.
#[inline(always)]
fn columns_at<S: Simd>(rows: &mut [f32], index: usize) -> &mut [S::f32s; STRIP_VECTORS] {
    &mut S::as_mut_simd_f32s(&mut rows[index..index + STRIP_VECTORS * S::F32_LANES]).0.as_chunks_mut().0[0]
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
fn to_f32s<S: Simd>(simd: S, integers: S::i32s) -> S::f32s {
    let mut floats = [simd.splat_f32s(0.0)];
    for (float, &integer) in cast_slice_mut::<_, f32>(&mut floats).iter_mut().zip(cast_slice::<_, i32>(&[integers])) {
        *float = integer as f32;
    }
    floats[0]
}
