//! The online softmax of FlashAttention (Dao et al. 2022).

use protocol::PAGE_TOKENS;
use pulp::Simd;

use crate::math::{exp, max_block};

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

    /// Rescales the earlier sums if the scores of a block, times a positive factor, raise the maximum.
    #[inline(always)]
    pub(super) fn update_max<S: Simd>(&mut self, simd: S, scores: &[f32; KEY_BLOCK], factor: f32, sums: &mut [f32]) {
        // rounding keeps the order, so this is exactly the largest of the products
        let max = max_block(simd, scores) * factor;
        if max > self.max {
            let correction = exp(self.max - max);
            self.total *= correction;
            for sum in sums {
                *sum *= correction;
            }
            self.max = max;
        }
    }

    /// Replaces each score of a block by the exponential of its product with `factor`.
    #[inline(always)]
    pub(super) fn exponentiate(&self, scores: &mut [f32; KEY_BLOCK], factor: f32, exp: impl Fn(f32) -> f32) {
        let max = self.max;
        for score in &mut *scores {
            *score = exp(*score * factor - max);
        }
    }
}
