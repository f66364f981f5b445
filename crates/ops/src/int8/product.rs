//! Multiplies 8-bit integers in lanes of 16 bits: with [Winograd's tile](super::winograd) on AVX2, and elsewhere with the
//! tile of int16. A block of weights is widened once, and stays in the L1 cache while all rows pass it.
//!
//! AVX2's instruction for bytes saturates at 16 bits, and the steps that avoid this take more time than it saves.

use std::ops::Range;

use collective::LINE_BYTES;
use pulp::Simd;
use pulp::bytemuck::{cast, cast_slice_mut};

use super::rows::Int8Strips;
use super::weights::Int8Weights;
#[cfg(target_arch = "x86_64")]
use super::winograd::{self, WinogradProduct};
use crate::int16::{self, BlockProduct, MAX_BLOCK_LEN, Target, WeightBlock, to_f32s};
use crate::prefetch::{CacheLines, Prefetcher};
use crate::tile::{MAX_LANES, STRIP_VECTORS, SumSlots, UNROLL, strips_mut};

/// Number of 32-bit words that hold any widened block.
pub(crate) const WIDENED_PAIRS: usize = MAX_BLOCK_LEN / 2 * STRIP_VECTORS * MAX_LANES;

/// The product of some rows with a strip of columns, over one block of the depth.
pub(crate) struct Int8Product<'a> {
    pub(crate) x: Int8Strips<'a>,
    pub(crate) weights: &'a Int8Weights,
    pub(crate) strip: usize,
    pub(crate) block: &'a Range<usize>,
    /// One slot for each term. They hold the bits of integers until the last block, and then the first has the product.
    pub(crate) sums: SumSlots<'a>,
    /// The weights that a matmul will multiply next.
    pub(crate) ahead: CacheLines,
}

// === impl Int8Product ===

impl Int8Product<'_> {
    /// Adds the product to the sums. `buffer` holds the widened weights.
    #[inline(always)]
    pub(crate) fn add<S: Simd>(self, simd: S, buffer: &mut [f32]) {
        let weights = self.weights.widen::<S>(self.strip, self.block, buffer);
        let is_first = self.block.start == 0;

        let (first_sums, second_sums) = self.sums.values.split_at_mut(self.sums.slot_len);
        let terms = [(self.x.first, first_sums, self.ahead), (self.x.second, second_sums, CacheLines::NONE)];
        for (x, sums, ahead) in terms.into_iter().filter(|(x, ..)| x.strips.rows > 0) {
            let sums = cast_slice_mut(sums);
            #[cfg(target_arch = "x86_64")]
            if let Some(simd) = winograd::detect() {
                let column_terms = is_first.then(|| &self.weights.own_terms[self.weights.columns(self.strip)]);
                WinogradProduct { x: x.strips, row_terms: x.own_terms, weights, column_terms, sums, ahead }.add(simd);
                continue;
            }

            let target = Target::Integers { sums, is_first };
            int16::add_product(simd, BlockProduct { x: x.strips, weights, target, ahead });
        }

        if self.block.end == self.weights.depth {
            self.scale(simd);
        }
    }

    /// Replaces the integer sums by the products.
    #[inline(always)]
    fn scale<S: Simd>(self, simd: S) {
        let Int8Strips { first, second, one_term_rows } = self.x;
        let column_scales = S::as_simd_f32s(&self.weights.scales[self.weights.columns(self.strip)]).0;
        let column_scales = [column_scales[0], column_scales[1]];

        let (first_sums, second_sums) = self.sums.values.split_at_mut(self.sums.slot_len);
        let products = &mut strips_mut::<S>(first_sums)[..first.strips.rows];
        for (row, sums) in products.iter_mut().enumerate() {
            *sums = scale_row(simd, *sums, first.strips.scale(row), column_scales);
        }

        let second_start = first.strips.rows - second.strips.rows;
        for (row, products) in products.iter_mut().enumerate().skip(one_term_rows) {
            let sums = strips_mut::<S>(second_sums)[row - second_start];
            let [left, right] = scale_row(simd, sums, second.strips.scale(row - second_start), column_scales);
            *products = [simd.add_f32s(products[0], left), simd.add_f32s(products[1], right)];
        }
    }
}

#[inline(always)]
fn scale_row<S: Simd>(
    simd: S,
    mut sums: [S::f32s; STRIP_VECTORS],
    row_scale: f32,
    column_scales: [S::f32s; STRIP_VECTORS],
) -> [S::f32s; STRIP_VECTORS] {
    for (sums, column_scales) in sums.iter_mut().zip(column_scales) {
        let scales = simd.mul_f32s(simd.splat_f32s(row_scale), column_scales);
        *sums = simd.mul_f32s(to_f32s(simd, cast(*sums)), scales);
    }
    sums
}

// === impl Int8Weights ===

impl Int8Weights {
    /// Returns the cache lines that hold a range of the depth of a strip.
    #[inline(always)]
    pub(crate) fn cache_lines(&self, strip: usize, depth: &Range<usize>) -> CacheLines {
        let range = self.chunk_range(strip, depth);
        CacheLines { start: Prefetcher::at(&self.chunks, range.start), count: range.len() * UNROLL / LINE_BYTES }
    }

    /// Writes a range of the depth of a strip to `buffer` in 16 bits.
    #[inline(always)]
    fn widen<'a, S: Simd>(&self, strip: usize, depth: &Range<usize>, buffer: &'a mut [f32]) -> WeightBlock<'a> {
        let chunks = &self.chunks[self.chunk_range(strip, depth)];
        let pairs = &mut cast_slice_mut(buffer)[..2 * chunks.len()];

        let (chunks, _) = S::as_simd_i32s(chunks).0.as_chunks::<STRIP_VECTORS>();
        let (widened, _) = S::as_mut_simd_i32s(pairs).0.as_chunks_mut().0.as_chunks_mut();
        for (to, &chunk) in widened.iter_mut().zip(chunks) {
            let [mut first, mut second] = [chunk; 2];
            cast_slice_mut::<_, i16>(&mut first).iter_mut().for_each(|both| *both = *both << 8 >> 8);
            cast_slice_mut::<_, i16>(&mut second).iter_mut().for_each(|both| *both >>= 8);
            *to = [first, second];
        }
        WeightBlock::without_scales(depth.start / UNROLL, pairs)
    }

    #[inline(always)]
    fn chunk_range(&self, strip: usize, depth: &Range<usize>) -> Range<usize> {
        let first = strip * self.depth.div_ceil(UNROLL);
        (first + depth.start / UNROLL) * self.strip_columns..(first + depth.end.div_ceil(UNROLL)) * self.strip_columns
    }

    #[inline(always)]
    fn columns(&self, strip: usize) -> Range<usize> {
        strip * self.strip_columns..(strip + 1) * self.strip_columns
    }
}
