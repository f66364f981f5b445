//! Attention with rotary embedding, for the rows of a batch. Only keys that a query sees are computed.

use std::ops::Range;
use std::sync::Arc;

use candle_core::{Result, Tensor};

use super::fused::{Fused, FusedOperation};
use super::real::{Real, add_scaled, dot, reduce};
use super::vectors::{HeadVectors, contiguous, head_range, product, transposed};
use crate::pairs::RowSpan;

/// The attention of a layer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AttentionShape {
    pub(crate) heads: usize,
    pub(crate) kv_heads: usize,
    pub(crate) head_dim: usize,
    /// The scale of the products of queries and keys.
    pub(crate) scale: f64,
    /// Scores become cap x tanh(score / cap).
    pub(crate) soft_cap: Option<f64>,
    /// The number of keys that a query sees, its own included.
    pub(crate) window: Option<usize>,
    /// The number of the rotary embedding.
    pub(crate) rope: usize,
}

/// The cosines and sines of the angles of each row, [rows, pairs].
#[derive(Debug)]
pub(crate) struct Rotation {
    /// The number of pairs of elements that are rotated in each head. The elements after them are kept.
    pub(crate) pairs: usize,
    pub(crate) cosines: Vec<f32>,
    pub(crate) sines: Vec<f32>,
}

/// The rows of a batch.
#[derive(Debug)]
pub(crate) struct AttentionRows {
    pub(crate) spans: Vec<RowSpan>,
    /// For each rotary embedding of the model.
    pub(crate) rotations: Vec<Rotation>,
}

struct Attention {
    shape: AttentionShape,
    rows: Arc<AttentionRows>,
}

/// Consecutive queries of a span, and the positions of all keys that they see.
struct QueryBlock {
    rows: Range<usize>,
    /// The position of the first query.
    position: usize,
    keys: Range<usize>,
}

/// The weights of a block's keys, [queries, keys]. Keys that a query does not see have the weight 0.
struct KeyWeights<T> {
    weights: Vec<T>,
    /// The derivatives of the scaled and capped products of queries and keys.
    slopes: Vec<T>,
}

/// Number of queries that are computed together.
const QUERY_BLOCK_ROWS: usize = 64;

/// Computes attention: queries [rows, heads x head_dim], keys and values [rows, kv_heads x head_dim].
pub(crate) fn attention(shape: AttentionShape, rows: &Arc<AttentionRows>, qkv: [&Tensor; 3]) -> Result<Tensor> {
    let [queries, keys, values] = qkv;
    queries.apply_op3(keys, values, Fused(Attention { shape, rows: Arc::clone(rows) }))
}

// === impl AttentionShape ===

impl AttentionShape {
    /// Returns the position of the first key that the query at `position` sees.
    #[inline(always)]
    fn first_key(&self, position: usize) -> usize {
        self.window.map_or(0, |window| (position + 1).saturating_sub(window))
    }
}

// === impl AttentionRows ===

impl AttentionRows {
    /// Returns the number of rows.
    pub(super) fn rows(&self) -> usize {
        self.spans.last().map_or(0, |span| span.rows.end)
    }
}

// === impl Attention ===

impl Attention {
    /// Rotates the vectors of all heads; backwards if `direction` is -1.
    #[inline(always)]
    fn rotated<T: Real>(&self, vectors: &[T], heads: usize, direction: f64) -> Vec<T> {
        let mut rotated = vectors.to_vec();
        let size = self.shape.head_dim;
        let direction = T::from_f64(direction);
        let Rotation { pairs, cosines, sines } = &self.rows.rotations[self.shape.rope];
        let angles = cosines.chunks_exact(*pairs).zip(sines.chunks_exact(*pairs));

        for (row, (cosines, sines)) in rotated.chunks_exact_mut(heads * size).zip(angles) {
            for vector in row.chunks_exact_mut(size) {
                let (first, second) = vector.split_at_mut(*pairs);
                for ((x, y), (cosine, sine)) in first.iter_mut().zip(second).zip(cosines.iter().zip(sines)) {
                    let cosine = T::from_f64((*cosine).into());
                    let sine = T::from_f64((*sine).into()) * direction;
                    let rotated_x = *x * cosine - *y * sine;
                    *y = *y * cosine + *x * sine;
                    *x = rotated_x;
                }
            }
        }
        rotated
    }

    /// Returns the keys or values that the queries of a span see, in the order of their positions.
    fn visible_vectors<T: Real>(&self, span: &RowSpan, x: &[T]) -> HeadVectors {
        let AttentionShape { kv_heads, head_dim, .. } = self.shape;
        let vectors_of = |rows: &Range<usize>| &x[rows.start * kv_heads * head_dim..rows.end * kv_heads * head_dim];
        HeadVectors::new([vectors_of(&span.prefix), vectors_of(&span.rows)].concat(), kv_heads, head_dim)
    }

    /// Iterates over the heads and the blocks of queries of a span.
    fn blocks(&self, span: &RowSpan) -> impl Iterator<Item = (usize, QueryBlock)> {
        let RowSpan { rows, prefix } = span.clone();
        let shape = self.shape;
        let heads = shape.heads;
        (0..heads * rows.len().div_ceil(QUERY_BLOCK_ROWS)).map(move |index| {
            let first = rows.start + index / heads * QUERY_BLOCK_ROWS;
            let position = prefix.len() + first - rows.start;
            let end = rows.end.min(first + QUERY_BLOCK_ROWS);
            let keys = shape.first_key(position)..position + end - first;
            (index % heads, QueryBlock { rows: first..end, position, keys })
        })
    }

    /// Computes the weights of a block's keys from the products of queries and keys.
    #[inline(always)]
    fn key_weights<T: Real>(&self, block: &QueryBlock, mut weights: Vec<T>) -> KeyWeights<T> {
        let AttentionShape { scale, soft_cap, .. } = self.shape;
        let mut slopes = vec![T::from_f64(scale); weights.len()];
        let rows = weights.chunks_exact_mut(block.keys.len()).zip(slopes.chunks_exact_mut(block.keys.len()));
        for (row, (weights, slopes)) in rows.enumerate() {
            let position = block.position + row;
            let start = block.keys.start;
            let visible = self.shape.first_key(position) - start..position + 1 - start;

            weights[..visible.start].fill(T::zero());
            weights[visible.end..].fill(T::zero());
            let weights = &mut weights[visible.clone()];
            let slopes = &mut slopes[visible];

            weights.iter_mut().for_each(|weight| *weight *= T::from_f64(scale));
            if let Some(cap) = soft_cap.map(T::from_f64) {
                for (weight, slope) in weights.iter_mut().zip(slopes) {
                    let tanh = (*weight / cap).tanh();
                    *slope *= T::one() - tanh * tanh;
                    *weight = cap * tanh;
                }
            }
            softmax(weights);
        }
        KeyWeights { weights, slopes }
    }

    /// Computes the outputs of a span's queries.
    #[inline(always)]
    fn attend<T: Real>(
        &self,
        span: &RowSpan,
        [queries, keys, values]: [&HeadVectors; 3],
        output: &mut [T],
    ) -> Result<()> {
        let AttentionShape { heads, kv_heads, head_dim, .. } = self.shape;
        for (head, block) in self.blocks(span) {
            let key_head = head / (heads / kv_heads);
            let scores = product(queries.head(head, &block.rows), transposed(keys.head(key_head, &block.keys))?)?;
            let weights = T::to_cpu_storage_owned(self.key_weights(&block, scores).weights);

            let weights = contiguous(&weights, block.rows.len(), block.keys.len());
            let sums = product::<T>(weights, values.head(key_head, &block.keys))?;
            for (row, sum) in block.rows.zip(sums.chunks_exact(head_dim)) {
                output[head_range(row, head, heads, head_dim)].copy_from_slice(sum);
            }
        }
        Ok(())
    }

    /// Adds the gradients of a span's rotated queries. Returns those of the rotated keys and of the values that they see.
    #[inline(always)]
    fn attend_backward<T: Real>(
        &self,
        span: &RowSpan,
        [queries, keys, values, gradient]: [&HeadVectors; 4],
        query_gradients: &mut [T],
    ) -> Result<[Vec<T>; 2]> {
        let AttentionShape { heads, kv_heads, head_dim, .. } = self.shape;
        let mut sums = [0, 1].map(|_| vec![T::zero(); (span.prefix.len() + span.rows.len()) * kv_heads * head_dim]);
        for (head, block) in self.blocks(span) {
            let key_head = head / (heads / kv_heads);
            let query_count = block.rows.len();
            let key_count = block.keys.len();
            let [block_queries, output_gradient] = [queries, gradient].map(|x| x.head(head, &block.rows));
            let [keys, values] = [keys, values].map(|x| x.head(key_head, &block.keys));

            let KeyWeights { weights, slopes } =
                self.key_weights(&block, product(block_queries.clone(), transposed(keys.clone())?)?);
            let mut score_gradients = product(output_gradient.clone(), transposed(values)?)?;
            for row in 0..query_count {
                let row = row * key_count..(row + 1) * key_count;
                softmax_backward(&mut score_gradients[row.clone()], &weights[row.clone()], &slopes[row]);
            }

            let [score_gradients, weights] = [score_gradients, weights].map(T::to_cpu_storage_owned);
            let [score_gradients, weights] =
                [&score_gradients, &weights].map(|x| contiguous(x, query_count, key_count));

            let change = product::<T>(score_gradients.clone(), keys)?;
            for (row, change) in block.rows.zip(change.chunks_exact(head_dim)) {
                add_scaled(&mut query_gradients[head_range(row, head, heads, head_dim)], T::one(), change);
            }

            for (sums, (factors, x)) in
                sums.iter_mut().zip([(score_gradients, block_queries), (weights, output_gradient)])
            {
                let product = product::<T>(transposed(factors)?, x)?;
                for (row, product) in block.keys.clone().zip(product.chunks_exact(head_dim)) {
                    add_scaled(&mut sums[head_range(row, key_head, kv_heads, head_dim)], T::one(), product);
                }
            }
        }
        Ok(sums)
    }
}

/// Replaces the gradients of a query's weights by those of its products with the keys.
#[inline(always)]
fn softmax_backward<T: Real>(gradients: &mut [T], weights: &[T], slopes: &[T]) {
    let mean = dot(gradients, weights);
    for (change, (weight, slope)) in gradients.iter_mut().zip(weights.iter().zip(slopes)) {
        *change = (*change - mean) * *weight * *slope;
    }
}

/// Replaces scores by weights that add up to 1.
#[inline(always)]
fn softmax<T: Real>(scores: &mut [T]) {
    let largest = reduce(scores, T::from_f64(f64::NEG_INFINITY), |a, b| if a > b { a } else { b });
    scores.iter_mut().for_each(|score| *score = (*score - largest).exp());
    let sum = reduce(scores, T::zero(), |a, b| a + b);
    scores.iter_mut().for_each(|score| *score /= sum);
}

impl FusedOperation<3> for Attention {
    const NAME: &'static str = "attention";

    #[inline(always)]
    fn forward<T: Real>(&self, [queries, keys, values]: [&[T]; 3]) -> Result<Vec<T>> {
        let AttentionShape { heads, kv_heads, head_dim, .. } = self.shape;
        let mut output = vec![T::zero(); queries.len()];
        let keys = self.rotated(keys, kv_heads, 1.0);
        let queries = HeadVectors::new(self.rotated(queries, heads, 1.0), heads, head_dim);
        for span in &self.rows.spans {
            let [keys, values] = [&keys, values].map(|x| self.visible_vectors(span, x));
            self.attend(span, [&queries, &keys, &values], &mut output)?;
        }
        Ok(output)
    }

    #[inline(always)]
    fn backward<T: Real>(&self, [queries, keys, values]: [&[T]; 3], gradient: &[T]) -> Result<[Vec<T>; 3]> {
        let AttentionShape { heads, kv_heads, head_dim, .. } = self.shape;
        let [mut query_gradients, mut key_gradients, mut value_gradients] =
            [queries, keys, values].map(|x| vec![T::zero(); x.len()]);
        let queries = self.rotated(queries, heads, 1.0);
        let keys = self.rotated(keys, kv_heads, 1.0);
        let [queries, gradient] = [queries, gradient.to_vec()].map(|x| HeadVectors::new(x, heads, head_dim));

        for span in &self.rows.spans {
            let [keys, values] = [&keys, values].map(|x| self.visible_vectors(span, x));
            let sums = self.attend_backward(span, [&queries, &keys, &values, &gradient], &mut query_gradients)?;
            for (gradients, sums) in [&mut key_gradients, &mut value_gradients].into_iter().zip(sums) {
                let rows = span.prefix.clone().chain(span.rows.clone());
                for (row, sum) in rows.zip(sums.chunks_exact(kv_heads * head_dim)) {
                    add_scaled(&mut gradients[row * sum.len()..][..sum.len()], T::one(), sum);
                }
            }
        }
        Ok([self.rotated(&query_gradients, heads, -1.0), self.rotated(&key_gradients, kv_heads, -1.0), value_gradients])
    }
}
