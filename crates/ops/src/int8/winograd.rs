//! The tile for AVX2 without VNNI, where only some of the pipes that add can also multiply.
//!
//! It uses Winograd's inner product (1968). With the two pairs of a chunk,
//! `x0·w0 + x1·w1 = (x0 + w1)·(x1 + w0) - x0·x1 - w0·w1`. The last two products are the *own terms* of a row and of a
//! column, and are subtracted once. Sums of two 8-bit numbers fit 16 bits, so the result is that of any other tile.

use pulp::bytemuck::{cast, cast_slice, cast_slice_mut, pod_read_unaligned};
use pulp::x86::V3;
use pulp::{i16x16, i32x8};

use crate::int16::{CHUNK_LEN, RowStrips, WeightBlock, pair};
use crate::prefetch::CacheLines;
use crate::tile::{STRIP_ROWS, STRIP_VECTORS, UNROLL};

/// Number of rows of a tile. With the weights of a chunk, their sums fill the 16 registers.
const TILE_ROWS: usize = STRIP_ROWS / 2;

type Columns = [i32x8; STRIP_VECTORS];
/// The two pairs of weights of each column.
type WeightChunk = [[i16x16; STRIP_VECTORS]; 2];

/// The product of some rows with a strip of columns, over one block of the depth.
pub(super) struct WinogradProduct<'a> {
    pub(super) x: RowStrips<'a>,
    /// The own terms of the rows.
    pub(super) row_terms: &'a [[i32; STRIP_ROWS]],
    pub(super) weights: WeightBlock<'a>,
    /// The own terms of the columns, in the first block. The sums then begin with the own terms.
    pub(super) column_terms: Option<&'a [i32]>,
    /// `[row][columns]`.
    pub(super) sums: &'a mut [i32],
    /// The weights that a matmul will multiply next.
    pub(super) ahead: CacheLines,
}

impl WinogradProduct<'_> {
    /// Adds the product to the sums. This is a function of its own, because its loop needs all registers.
    #[inline(never)]
    pub(super) fn add(mut self, simd: V3) {
        simd.vectorize(
            #[inline(always)]
            move || self.add_strips(simd),
        );
    }

    #[inline(always)]
    fn add_strips(&mut self, simd: V3) {
        let rows = self.x.rows;
        let weights: &[WeightChunk] = cast_slice(self.weights.pairs);
        let sums: &mut [Columns] = cast_slice_mut(&mut self.sums[..rows * 8 * STRIP_VECTORS]);
        let mut strips = self.x.block(&self.weights, weights.len());
        let lines_per_strip = self.ahead.count.div_ceil(rows.div_ceil(STRIP_ROWS));

        for (sums, row_terms) in sums.chunks_mut(STRIP_ROWS).zip(self.row_terms) {
            if let Some(column_terms) = self.column_terms {
                let column_terms: &[i32x8] = cast_slice(column_terms);
                for (sums, row_term) in sums.iter_mut().zip(row_terms) {
                    let negated = simd.splat_i32x8(row_term.wrapping_neg());
                    *sums = [0, 1].map(|vector| simd.wrapping_sub_i32x8(negated, column_terms[vector]));
                }
            }

            let (x, _) = strips.next_strip();
            self.ahead.fetch_first(lines_per_strip);
            for (half, sums) in sums.chunks_mut(TILE_ROWS).enumerate() {
                for (sums, dots) in sums.iter_mut().zip(multiply(simd, x, half, weights)) {
                    *sums = [simd.wrapping_add_i32x8(sums[0], dots[0]), simd.wrapping_add_i32x8(sums[1], dots[1])];
                }
            }
        }
    }
}

/// Returns the own terms of the rows of a strip.
#[inline(always)]
pub(super) fn row_terms(simd: V3, strip: &[[i16; CHUNK_LEN]]) -> [i32; STRIP_ROWS] {
    const SWAP_PAIRS: i32 = 0b10_11_00_01;

    // a vector holds four rows, so the two overlap
    let mut sums = [simd.splat_i32x8(0); 2];
    for chunk in strip {
        for (sums, rows) in sums.iter_mut().zip([&chunk[..16], &chunk[8..]]) {
            let rows: i16x16 = pod_read_unaligned(cast_slice(rows));
            let swapped = cast(simd.avx2._mm256_shuffle_epi32::<SWAP_PAIRS>(cast(rows)));
            *sums = simd.wrapping_add_i32x8(*sums, simd.multiply_wrapping_add_adjacent_i16x16(rows, swapped));
        }
    }
    let [first, last] = sums;
    [first.0, first.2, first.4, first.6, last.4, last.6]
}

/// Returns the sums of `(x0 + w1)·(x1 + w0)` for one half of a strip.
#[inline(always)]
fn multiply(simd: V3, x: &[[i16; CHUNK_LEN]], half: usize, weights: &[WeightChunk]) -> [Columns; TILE_ROWS] {
    let mut dots = [[simd.splat_i32x8(0); STRIP_VECTORS]; TILE_ROWS];
    for (x, weights) in x.iter().zip(weights) {
        add_chunk(simd, x, half, weights, &mut dots);
    }
    dots
}

#[inline(always)]
fn add_chunk(simd: V3, x: &[i16; CHUNK_LEN], half: usize, [w0, w1]: &WeightChunk, dots: &mut [Columns; TILE_ROWS]) {
    for (row, dots) in dots.iter_mut().enumerate() {
        let first = (half % 2 * TILE_ROWS + row) * UNROLL;
        let x0 = cast(simd.splat_i32x8(pair(x[first], x[first + 1])));
        let x1 = cast(simd.splat_i32x8(pair(x[first + 2], x[first + 3])));
        for vector in 0..STRIP_VECTORS {
            let left = simd.wrapping_add_i16x16(x0, w1[vector]);
            let right = simd.wrapping_add_i16x16(x1, w0[vector]);
            let dot = simd.multiply_wrapping_add_adjacent_i16x16(left, right);
            dots[vector] = simd.wrapping_add_i32x8(dots[vector], dot);
        }
    }
}
