//! A tile with Winograd's inner product (1968), for processors that can add more vectors than they can multiply.
//!
//! With the two pairs of a chunk, `x0·w0 + x1·w1 = (x0 + w1)·(x1 + w0) - x0·x1 - w0·w1`. The last two products, the
//! *own terms*, are computed once for each row and each column. So two additions replace one multiplication. Two of
//! every three chunks take this way, which gives adders and multipliers equal work.
//!
//! Sums may wrap at 32 bits, but `x + w` must not wrap at 16. The *peaks* of the chunks show where it might, and the
//! tile corrects these chunks afterwards. So the sums equal those of the plain tile for any integers.
//!
//! Each product computes the own terms and the peaks of its weights again, so that they take no memory.

use pulp::Simd;
use pulp::bytemuck::cast_slice;

use super::rows::CHUNK_LEN;
use super::terms::{Peaks, RowTerms, TURN_CHUNKS, peak};
use super::tile::{BlockProduct, Columns};
use super::weights::{CHUNK_PAIRS, pair};
use crate::tile::{STRIP_ROWS, STRIP_VECTORS, UNROLL};

type RowChunk = [i16; CHUNK_LEN];
type WeightChunk<S> = [Columns<S>; CHUNK_PAIRS];
type Dots<S> = [Columns<S>; STRIP_ROWS];

/// The tile, with the instructions that it needs.
pub(super) struct Winograd<S, Add, Dot> {
    pub(super) simd: S,
    /// Adds the pairs of two vectors. Each number wraps at 16 bits.
    pub(super) add: Add,
    /// Adds to sums the dot products of the pairs of two vectors.
    pub(super) dot: Dot,
}

impl<S: Simd, Add, Dot> Winograd<S, Add, Dot>
where
    Add: Fn(S::i32s, S::i32s) -> S::i32s,
    Dot: Fn(S::i32s, S::i32s, S::i32s) -> S::i32s,
{
    /// Computes the strips that have all their rows, and removes them from the product. The rows must have terms.
    /// `overflows` returns a bit for each chunk whose two peaks add up to 255 or more.
    #[inline(always)]
    pub(super) fn add_whole(&self, product: &mut BlockProduct<'_>, overflows: impl Fn(&Peaks, &Peaks) -> u128) {
        let weights = S::as_simd_i32s(product.weights.pairs).0.as_chunks().0.as_chunks().0;
        let (column_terms, column_peaks) = self.column_terms(weights);
        let lines_per_strip = product.ahead.count.div_ceil(product.x.rows.div_ceil(STRIP_ROWS));

        let mut strips = product.x.block(&product.weights, weights.len());
        for RowTerms { own_terms, peaks } in product.x.take_whole_strips(product.weights.block) {
            let (x, row_scales) = strips.next_strip();
            product.ahead.fetch_first(lines_per_strip);
            let mut chunks_to_correct = overflows(peaks, &column_peaks);

            let mut dots = [[self.simd.splat_i32s(0); STRIP_VECTORS]; STRIP_ROWS];
            for (dots, &row_term) in dots.iter_mut().zip(own_terms) {
                let negated = self.simd.splat_i32s(row_term.wrapping_neg());
                *dots = [self.simd.sub_i32s(negated, column_terms[0]), self.simd.sub_i32s(negated, column_terms[1])];
            }
            self.add_block(x, weights, &mut dots);
            while chunks_to_correct != 0 {
                let chunk = chunks_to_correct.trailing_zeros() as usize;
                self.correct(&x[chunk], weights[chunk], &mut dots);
                chunks_to_correct &= chunks_to_correct - 1;
            }
            product.target.push(self.simd, dots, row_scales, product.weights.scales);
        }
    }

    /// Returns the own terms and the peaks of a block of weights.
    #[inline(always)]
    fn column_terms(&self, weights: &[WeightChunk<S>]) -> (Columns<S>, Peaks) {
        let mut terms = [self.simd.splat_i32s(0); STRIP_VECTORS];
        let mut peaks: Peaks = [0; _];
        for (turn, peaks) in weights.as_chunks::<TURN_CHUNKS>().0.iter().zip(peaks.as_chunks_mut::<TURN_CHUNKS>().0) {
            for (chunk @ [w0, w1], chunk_peak) in turn[..2].iter().zip(peaks) {
                *chunk_peak = peak(cast_slice(chunk));
                terms = [(self.dot)(terms[0], w0[0], w1[0]), (self.dot)(terms[1], w0[1], w1[1])];
            }
        }
        (terms, peaks)
    }

    #[inline(always)]
    fn add_block(&self, x: &[RowChunk], weights: &[WeightChunk<S>], dots: &mut Dots<S>) {
        let (x_turns, x_rest) = x.as_chunks::<TURN_CHUNKS>();
        let (turns, rest) = weights.as_chunks::<TURN_CHUNKS>();
        for (x, weights) in x_turns.iter().zip(turns) {
            self.add_winograd(&x[0], weights[0], dots);
            self.add_plain(&x[2], 0, weights[2][0], dots);
            self.add_winograd(&x[1], weights[1], dots);
            self.add_plain(&x[2], 1, weights[2][1], dots);
        }
        for (x, weights) in x_rest.iter().zip(rest) {
            self.add_plain(x, 0, weights[0], dots);
            self.add_plain(x, 1, weights[1], dots);
        }
    }

    /// Adds `(x0 + w1)·(x1 + w0)`.
    #[inline(always)]
    fn add_winograd(&self, x: &RowChunk, [w0, w1]: WeightChunk<S>, dots: &mut Dots<S>) {
        for (row, dots) in dots.iter_mut().enumerate() {
            let x0 = self.splat_pair(x, row, 0);
            let x1 = self.splat_pair(x, row, 1);
            dots[0] = (self.dot)(dots[0], (self.add)(x0, w1[0]), (self.add)(x1, w0[0]));
            dots[1] = (self.dot)(dots[1], (self.add)(x0, w1[1]), (self.add)(x1, w0[1]));
        }
    }

    /// Adds the plain product of one pair of a chunk.
    #[inline(always)]
    fn add_plain(&self, x: &RowChunk, index: usize, weights: Columns<S>, dots: &mut Dots<S>) {
        for (row, dots) in dots.iter_mut().enumerate() {
            let x = self.splat_pair(x, row, index);
            *dots = [(self.dot)(dots[0], x, weights[0]), (self.dot)(dots[1], x, weights[1])];
        }
    }

    /// Replaces Winograd's product of a chunk by the four products that it equals if nothing wraps.
    #[inline(always)]
    fn correct(&self, x: &RowChunk, [w0, w1]: WeightChunk<S>, dots: &mut Dots<S>) {
        let zeros = self.simd.splat_i32s(0);
        let mut wrapped = [[zeros; STRIP_VECTORS]; STRIP_ROWS];
        self.add_winograd(x, [w0, w1], &mut wrapped);
        self.add_plain(x, 0, w0, dots);
        self.add_plain(x, 1, w1, dots);

        for row in 0..STRIP_ROWS {
            let row_term = (self.dot)(zeros, self.splat_pair(x, row, 0), self.splat_pair(x, row, 1));
            for vector in 0..STRIP_VECTORS {
                let own_terms = (self.dot)(row_term, w0[vector], w1[vector]);
                let error = self.simd.sub_i32s(wrapped[row][vector], own_terms);
                dots[row][vector] = self.simd.sub_i32s(dots[row][vector], error);
            }
        }
    }

    #[inline(always)]
    fn splat_pair(&self, x: &RowChunk, row: usize, index: usize) -> S::i32s {
        let first = row * UNROLL + 2 * index;
        self.simd.splat_i32s(pair(x[first], x[first + 1]))
    }
}

#[cfg(test)]
mod tests;
