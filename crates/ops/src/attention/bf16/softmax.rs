//! The online softmax of a panel of query vectors. Totals stay in lanes until the end, which saves a sum for each block.

use pulp::Simd;

use crate::bf16::{Block, HALF, SIDE, Sums, flush, round_unflushed};
use crate::math::{coarse_exp, max_block, sum_block};

/// The running state of the softmax of up to 32 query vectors.
#[repr(C, align(64))]
pub(super) struct PanelSoftmax {
    totals: [[f32; HALF]; SIDE],
    maxima: [f32; SIDE],
    rows: usize,
}

impl PanelSoftmax {
    /// Creates the state before the first key. The maxima are finite, because a row may see no key of a span.
    pub(super) fn new(rows: usize) -> Self {
        Self { totals: [[0.0; HALF]; SIDE], maxima: [f32::MIN; SIDE], rows }
    }

    /// Returns the sum of all exponentials of a row.
    #[inline(always)]
    pub(super) fn total<S: Simd>(&self, simd: S, row: usize) -> f32 {
        sum_block(simd, &self.totals[row])
    }

    /// Raises the maxima to the scores times a positive factor. Returns the factors for the earlier sums.
    #[inline(always)]
    pub(super) fn update_maxima<S: Simd>(&mut self, simd: S, scores: &[Sums], factor: f32) -> [f32; SIDE] {
        let mut span_maxima = [0.0; SIDE];
        for (row, max) in span_maxima.iter_mut().enumerate().take(self.rows) {
            let mut largest = scores[0][row];
            for scores in &scores[1..] {
                let (vectors, _) = S::as_mut_simd_f32s(&mut largest);
                for (largest, &scores) in vectors.iter_mut().zip(S::as_simd_f32s(&scores[row]).0) {
                    *largest = simd.max_f32s(*largest, scores);
                }
            }
            *max = max_block(simd, &largest);
        }

        let mut corrections = [0.0; SIDE];
        for row in 0..SIDE {
            let earlier = self.maxima[row];
            let max = span_maxima[row] * factor;
            corrections[row] = if max > earlier { coarse_exp(earlier - max) } else { 1.0 };
            self.maxima[row] = if max > earlier { max } else { earlier };
        }
        corrections
    }

    /// Multiplies the total and the sums of each row with its factor.
    #[inline(always)]
    pub(super) fn rescale(&mut self, factors: &[f32; SIDE], sums: &mut [Sums]) {
        for (row, &factor) in factors.iter().enumerate().take(self.rows) {
            if factor < 1.0 {
                for total in &mut self.totals[row] {
                    *total *= factor;
                }
                for sums in &mut *sums {
                    // the barrier keeps the compiler from putting several blocks into one vector
                    for sum in std::hint::black_box(&mut sums[row]) {
                        *sum = flush(*sum * factor);
                    }
                }
            }
        }
    }

    /// Writes the exponentials of the scores times `factor` to `weights`, and adds them to the totals.
    #[inline(always)]
    pub(super) fn exponentiate<S: Simd>(&mut self, simd: S, scores: &Sums, factor: f32, weights: &mut Block) {
        for row in 0..self.rows {
            let max = self.maxima[row];
            let mut powers = scores[row];
            for power in &mut powers {
                *power = coarse_exp(*power * factor - max);
            }
            let (totals, _) = S::as_mut_simd_f32s(&mut self.totals[row]);
            let (low, high) = S::as_simd_f32s(&powers).0.split_at(totals.len());
            for (index, total) in totals.iter_mut().enumerate() {
                *total = simd.add_f32s(*total, simd.add_f32s(low[index], high[index]));
            }
            weights[row] = round_unflushed(&powers);
        }
    }
}
