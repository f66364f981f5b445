//! The innermost loops of a matmul in integers. They are the same for all instruction sets, except for one
//! multiply-add.

use pulp::Simd;
use pulp::bytemuck::{cast_slice, cast_slice_mut};

use super::rows::{CHUNK_LEN, RowStrips};
use super::weights::{CHUNK_PAIRS, WeightBlock, pair};
use crate::ops::prefetch::CacheLines;
use crate::ops::tile::{STRIP_ROWS, STRIP_VECTORS, SumSlots, UNROLL};

/// A lane of 32 bits for each column of a strip.
pub(super) type Columns<S> = [<S as Simd>::i32s; STRIP_VECTORS];

/// The product of some rows with a strip of columns, over one block of the depth.
pub(in crate::ops) struct BlockProduct<'a> {
    pub(in crate::ops) x: RowStrips<'a>,
    pub(in crate::ops) weights: WeightBlock<'a>,
    pub(in crate::ops) sums: SumSlots<'a>,
    /// The weights that will be multiplied next.
    pub(in crate::ops) ahead: CacheLines,
}

/// A function of sums, a pair of a row in every lane, and a pair of weights for each column. It adds the dot products of
/// the pairs to the sums.
pub(super) trait MultiplyAdd<S: Simd>: Fn(Columns<S>, S::i32s, Columns<S>) -> Columns<S> + Copy {}

impl<S: Simd, F: Fn(Columns<S>, S::i32s, Columns<S>) -> Columns<S> + Copy> MultiplyAdd<S> for F {}

// === impl BlockProduct ===

impl BlockProduct<'_> {
    /// Adds the product to the sums.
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
        let row_scales = self.x.scales(strip, self.weights.block);
        let column_scales = &S::as_simd_f32s(self.weights.scales).0[..STRIP_VECTORS];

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

        let mut products = [[simd.splat_f32s(0.0); STRIP_VECTORS]; N];
        for row in 0..N {
            for vector in 0..STRIP_VECTORS {
                let scale = simd.mul_f32s(simd.splat_f32s(row_scales[row]), column_scales[vector]);
                products[row][vector] = simd.mul_f32s(to_f32s(simd, dots[row][vector]), scale);
            }
        }
        self.sums.skip(strip * STRIP_ROWS * STRIP_VECTORS * S::F32_LANES).add(simd, products);
    }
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
