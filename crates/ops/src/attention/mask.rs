//! The parameters of attention, and the rules that follow from them: the causal mask, the window and the soft cap.

use std::ops::Range;

use pulp::Simd;

use crate::math::tanh_all;

/// Number of products that are capped together. They take the fast path of `tanh_all` only if all of them are small.
const CAP_LEN: usize = 256;

/// The attention parameters of one rank.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Attention {
    /// Number of query heads.
    pub heads: usize,
    /// Number of key and value heads.
    pub kv_heads: usize,
    /// Size of a head.
    pub head_dim: usize,
    /// Scale of the query-key products.
    pub scale: f32,
    /// Soft cap of the scores: cap x tanh(score / cap).
    pub soft_cap: Option<f32>,
    /// Sliding window: the number of keys that a query attends to, its own position included.
    pub window: Option<usize>,
}

impl Attention {
    /// Returns the number of query heads that share a key/value head.
    pub(super) fn group(&self) -> usize {
        self.heads / self.kv_heads
    }

    /// Returns the positions of the keys that the query at `position` attends to.
    pub(super) fn visible_keys(&self, position: usize) -> Range<usize> {
        let end = position + 1;
        self.window.map_or(0, |window| end.saturating_sub(window))..end
    }

    /// Returns the positive factor that turns the results of [`cap_and_mask`](Self::cap_and_mask) into scores.
    #[inline(always)]
    pub(super) fn score_factor(&self) -> f32 {
        self.soft_cap.unwrap_or(self.scale)
    }

    /// Applies the soft cap and the mask to the products of query vectors with the N keys from `first_key` on.
    /// `visible` has the keys of each vector, in ascending order.
    #[inline(always)]
    pub(super) fn cap_and_mask<S: Simd, const N: usize>(
        &self,
        simd: S,
        products: &mut [[f32; N]],
        first_key: usize,
        visible: &[Range<usize>],
    ) {
        if let Some(cap) = self.soft_cap {
            let scale = self.scale / cap;
            for products in products.as_flattened_mut().chunks_mut(CAP_LEN) {
                for product in &mut *products {
                    *product *= scale;
                }
                tanh_all(products);
            }
        }

        let hides_keys = visible[0].end < first_key + N || visible[visible.len() - 1].start > first_key;
        if hides_keys {
            // explicit vectors, because the compiler would gather one key of several rows
            let indices: [u32; N] = std::array::from_fn(|index| index as u32);
            let hidden = simd.splat_f32s(f32::NEG_INFINITY);
            for (products, visible) in products.iter_mut().zip(visible) {
                // a key before the window wraps around, so one comparison tests both ends
                let offset = simd.splat_u32s(first_key.wrapping_sub(visible.start) as u32);
                let len = simd.splat_u32s(visible.len() as u32);
                for (products, &indices) in S::as_mut_simd_f32s(products).0.iter_mut().zip(S::as_simd_u32s(&indices).0)
                {
                    let is_visible = simd.less_than_u32s(simd.add_u32s(indices, offset), len);
                    *products = simd.select_f32s(is_visible, *products, hidden);
                }
            }
        }
    }
}
