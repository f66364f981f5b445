//! The online softmax of FlashAttention (Dao et al. 2022).

use protocol::PAGE_TOKENS;
use pulp::Simd;

use crate::math::{exp, sum_lanes};

/// Number of keys in a block. Blocks begin at multiples of it, so each is either a cached page or has none of one.
pub(super) const KEY_BLOCK: usize = PAGE_TOKENS;

/// The running state of one query vector's softmax.
#[derive(Clone, Copy)]
pub(super) struct Softmax {
    max: f32,
    pub(super) total: f32,
}

impl Softmax {
    /// The state before the first key.
    pub(super) const EMPTY: Self = Self { max: f32::NEG_INFINITY, total: 0.0 };

    /// Rescales the earlier sums if the scores of a block raise the maximum.
    #[inline(always)]
    pub(super) fn update_max<S: Simd>(&mut self, simd: S, scores: &[f32; KEY_BLOCK], sums: &mut [f32]) {
        let mut lanes = simd.splat_f32s(self.max);
        for &vector in S::as_simd_f32s(scores).0 {
            lanes = simd.max_f32s(vector, lanes);
        }

        let max = simd.reduce_max_f32s(lanes);
        if max > self.max {
            let correction = exp(self.max - max);
            self.total *= correction;
            for sum in sums {
                *sum *= correction;
            }
            self.max = max;
        }
    }

    /// Replaces the scores of a block by their exponentials, and adds these to the total.
    #[inline(always)]
    pub(super) fn exponentiate(&mut self, scores: &mut [f32; KEY_BLOCK], exp: impl Fn(f32) -> f32) {
        let max = self.max;
        let mut totals = [0.0f32; 16];
        for chunk in scores.as_chunks_mut::<16>().0 {
            for (total, score) in totals.iter_mut().zip(chunk) {
                *score = exp(*score - max);
                *total += *score;
            }
        }
        self.total += sum_lanes(totals);
    }
}
