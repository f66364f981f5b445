//! Multiplies 8-bit integers with the [selected tile](super::kernel). Without VNNI, that has lanes of 16 bits. A block of
//! weights is then widened once, and stays in the L1 cache while all rows pass it.
//!
//! AVX2's instruction for bytes saturates at 16 bits, and the steps that avoid this take more time than it saves.

use std::ops::Range;

use collective::LINE_BYTES;
use pulp::Simd;
use pulp::bytemuck::{cast, cast_slice_mut};

use super::kernel::Kernel;
use super::rows::Int8Strips;
#[cfg(target_arch = "x86_64")]
use super::vnni::VnniProduct;
use super::weights::Int8Weights;
#[cfg(target_arch = "x86_64")]
use super::winograd::WinogradProduct;
use crate::int16::{self, BlockProduct, MAX_BLOCK_LEN, Target, WeightBlock, to_f32s};
use crate::prefetch::{CacheLines, Prefetcher};
use crate::tile::{MAX_LANES, STRIP_VECTORS, SumSlots, UNROLL, strips_mut};

/// Number of 32-bit words that hold any widened block.
pub(crate) const WIDENED_PAIRS: usize = MAX_BLOCK_LEN / 2 * STRIP_VECTORS * MAX_LANES;

/// Maximum length of a block that is not widened. It has as many bytes as a widened one, and changes no bit.
const MAX_BYTE_BLOCK_LEN: usize = 2 * MAX_BLOCK_LEN;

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
        let Self { weights, strip, block, .. } = self;
        let kernel = Kernel::current();
        let chunks = &weights.chunks[weights.chunk_range(strip, block)];
        let widened = widen::<S>(if kernel.reads_bytes() { &[] } else { chunks }, block, buffer);
        let is_first = block.start == 0;
        #[cfg(target_arch = "x86_64")]
        let column_terms = is_first.then(|| &weights.own_terms[weights.columns(strip)]);

        let (first_sums, second_sums) = self.sums.values.split_at_mut(self.sums.slot_len);
        let terms = [(self.x.first, first_sums, self.ahead), (self.x.second, second_sums, CacheLines::NONE)];
        for (x, sums, ahead) in terms.into_iter().filter(|(x, ..)| x.strips.rows > 0) {
            let sums = cast_slice_mut(sums);
            match kernel {
                #[cfg(target_arch = "x86_64")]
                Kernel::Vnni(vnni) => {
                    let bytes = &x.bytes[block.start / UNROLL..];
                    let rows = x.strips.rows;
                    let strip_chunks = weights.depth.div_ceil(UNROLL);
                    vnni.add(
                        simd,
                        VnniProduct { x: bytes, strip_chunks, rows, weights: chunks, column_terms, sums, ahead },
                    );
                }
                #[cfg(target_arch = "x86_64")]
                Kernel::Winograd(simd) => {
                    WinogradProduct {
                        x: x.strips,
                        row_terms: x.own_terms,
                        weights: widened,
                        column_terms,
                        sums,
                        ahead,
                    }
                    .add(simd);
                }
                Kernel::Int16 => {
                    let target = Target::Integers { sums, is_first };
                    int16::add_product(simd, BlockProduct { x: x.strips, weights: widened, target, ahead });
                }
            }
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

/// Writes the chunks of a range of the depth to `buffer` in 16 bits.
#[inline(always)]
fn widen<'a, S: Simd>(chunks: &[i32], depth: &Range<usize>, buffer: &'a mut [f32]) -> WeightBlock<'a> {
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

// === impl Int8Weights ===

impl Int8Weights {
    /// Returns the length of the blocks in which a matmul walks the depth. A block of a strip fits the L1 cache.
    #[inline(always)]
    pub(crate) fn block_len(&self) -> usize {
        let max_len = if Kernel::current().reads_bytes() { MAX_BYTE_BLOCK_LEN } else { MAX_BLOCK_LEN };
        self.depth.div_ceil(self.depth.div_ceil(max_len)).next_multiple_of(UNROLL)
    }

    /// Returns the cache lines that hold a range of the depth of a strip.
    #[inline(always)]
    pub(crate) fn cache_lines(&self, strip: usize, depth: &Range<usize>) -> CacheLines {
        let range = self.chunk_range(strip, depth);
        CacheLines { start: Prefetcher::at(&self.chunks, range.start), count: range.len() * UNROLL / LINE_BYTES }
    }

    #[inline(always)]
    fn chunk_range(&self, strip: usize, depth: &Range<usize>) -> Range<usize> {
        let first = strip * self.depth.div_ceil(UNROLL);
        let index = |chunk: usize| self.start + (first + chunk) * self.strip_columns;
        index(depth.start / UNROLL)..index(depth.end.div_ceil(UNROLL))
    }

    #[inline(always)]
    fn columns(&self, strip: usize) -> Range<usize> {
        strip * self.strip_columns..(strip + 1) * self.strip_columns
    }
}
