//! Attention with rotary embedding, for the rows of a batch. Only keys that a query sees are computed.
//!
//! A task computes one key head of one span. The queries of all heads that share this key head are the rows of one
//! matrix.

use std::ops::Range;
use std::sync::Arc;

use ::ops::Matrix;
use candle_core::{Result, Tensor};
use rayon::prelude::*;

use super::fused::{Fused, FusedOperation, vectorised};
use super::products::to_rows;
use super::real::{Real, add_scaled, dot, reduce};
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

/// One key head of one span.
struct SpanHead<'a> {
    span: &'a RowSpan,
    key_head: usize,
}

/// Consecutive rows of a span, and the positions of all keys that their queries see.
struct QueryBlock {
    /// The queries among those of the task. Each row has one for each head of the group.
    queries: Range<usize>,
    /// The position of the first row.
    position: usize,
    keys: Range<usize>,
}

/// The weights of a block's keys, [queries, keys]. Keys that a query does not see have the weight 0.
struct KeyWeights<T> {
    weights: Vec<T>,
    /// The derivatives of the scaled and capped products of queries and keys.
    slopes: Vec<T>,
}

/// Number of rows whose queries are computed together.
const QUERY_BLOCK_ROWS: usize = 64;

/// Computes attention: queries [rows, heads x head_dim], keys and values [rows, kv_heads x head_dim].
pub(crate) fn attention(shape: AttentionShape, rows: &Arc<AttentionRows>, qkv: [&Tensor; 3]) -> Result<Tensor> {
    let [queries, keys, values] = qkv;
    queries.apply_op3(keys, values, Fused(Attention { shape, rows: Arc::clone(rows) }))
}

// === impl AttentionShape ===

impl AttentionShape {
    /// Returns the number of heads that share a key head.
    #[inline(always)]
    fn group(&self) -> usize {
        self.heads / self.kv_heads
    }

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

// === impl SpanHead ===

impl SpanHead<'_> {
    /// Iterates over the places of its queries in [rows, heads x head_dim].
    fn query_places(&self, shape: AttentionShape) -> impl Iterator<Item = Range<usize>> {
        self.places(self.span.rows.clone(), shape.kv_heads, shape.group() * shape.head_dim)
    }

    /// Iterates over the places of the keys or values that it sees, in the order of their positions.
    fn key_places(&self, shape: AttentionShape) -> impl Iterator<Item = Range<usize>> {
        self.places(self.span.prefix.clone().chain(self.span.rows.clone()), shape.kv_heads, shape.head_dim)
    }

    fn places(
        &self,
        rows: impl Iterator<Item = usize>,
        parts: usize,
        len: usize,
    ) -> impl Iterator<Item = Range<usize>> {
        rows.map(move |row| (row * parts + self.key_head) * len).map(move |start| start..start + len)
    }
}

/// Returns the numbers at these places, one place after the other.
fn gather<T: Real>(values: &[T], places: impl Iterator<Item = Range<usize>>) -> Vec<T> {
    places.map(|place| &values[place]).collect::<Vec<_>>().concat()
}

/// Adds numbers in the order of [`gather`] to their places.
#[inline(always)]
fn add_to_places<T: Real>(sums: &mut [T], places: impl Iterator<Item = Range<usize>>, mut values: &[T]) {
    for place in places {
        let summands = values.split_off(..place.len()).unwrap_or_default();
        add_scaled(&mut sums[place], T::one(), summands);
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

    fn tasks(&self) -> Vec<SpanHead<'_>> {
        let heads_of = |span| (0..self.shape.kv_heads).map(move |key_head| SpanHead { span, key_head });
        self.rows.spans.iter().flat_map(heads_of).collect()
    }

    /// Iterates over the blocks of queries of a span.
    fn blocks(&self, span: &RowSpan) -> impl Iterator<Item = QueryBlock> {
        let group = self.shape.group();
        (0..span.rows.len()).step_by(QUERY_BLOCK_ROWS).map(move |first| {
            let end = span.rows.len().min(first + QUERY_BLOCK_ROWS);
            let position = span.prefix.len() + first;
            let keys = self.shape.first_key(position)..span.prefix.len() + end;
            QueryBlock { queries: first * group..end * group, position, keys }
        })
    }

    /// Returns some of these vectors as a matrix.
    fn matrix<'a, T: Real>(&self, vectors: &'a [T], rows: &Range<usize>) -> Matrix<'a, T> {
        Matrix::new(vectors, self.shape.head_dim).block(rows.clone(), 0..self.shape.head_dim)
    }

    /// Computes the weights of a block's keys from the products of queries and keys.
    #[inline(always)]
    fn key_weights<T: Real>(&self, block: &QueryBlock, mut weights: Vec<T>) -> KeyWeights<T> {
        let AttentionShape { scale, soft_cap, .. } = self.shape;
        let mut slopes = vec![T::from_f64(scale); weights.len()];
        let rows = weights.chunks_exact_mut(block.keys.len()).zip(slopes.chunks_exact_mut(block.keys.len()));
        for (row, (weights, slopes)) in rows.enumerate() {
            let position = block.position + row / self.shape.group();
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

    /// Returns the outputs of a task's queries.
    #[inline(always)]
    fn attend<T: Real>(&self, task: &SpanHead<'_>, [queries, keys, values]: [&[T]; 3]) -> Result<Vec<T>> {
        let queries = gather(queries, task.query_places(self.shape));
        let [keys, values] = [keys, values].map(|x| gather(x, task.key_places(self.shape)));

        let mut output = Vec::with_capacity(queries.len());
        for block in self.blocks(task.span) {
            let [keys, values] = [&keys, &values].map(|x| self.matrix(x, &block.keys));
            let scores = T::product(self.matrix(&queries, &block.queries), keys.transposed())?;
            let weights = self.key_weights(&block, scores).weights;
            output.extend(T::product(Matrix::new(&weights, block.keys.len()), values)?);
        }
        Ok(output)
    }

    /// Returns the gradients of a task's rotated queries, and of the rotated keys and the values that they see.
    #[inline(always)]
    fn attend_backward<T: Real>(&self, task: &SpanHead<'_>, inputs: [&[T]; 4]) -> Result<[Vec<T>; 3]> {
        let [queries, keys, values, gradient] = inputs;
        let [queries, gradient] = [queries, gradient].map(|x| gather(x, task.query_places(self.shape)));
        let [keys, values] = [keys, values].map(|x| gather(x, task.key_places(self.shape)));
        let positions = keys.len() / self.shape.head_dim;

        let mut query_gradients = Vec::with_capacity(queries.len());
        // [head_dim, positions], so that the large matrices of a block need not be transposed
        let mut sums = [0, 1].map(|_| vec![T::zero(); keys.len()]);
        for block in self.blocks(task.span) {
            let key_count = block.keys.len();
            let [queries, gradient] = [&queries, &gradient].map(|x| self.matrix(x, &block.queries));
            let [keys, values] = [&keys, &values].map(|x| self.matrix(x, &block.keys));

            let KeyWeights { weights, slopes } = self.key_weights(&block, T::product(queries, keys.transposed())?);
            let mut score_gradients = T::product(gradient, values.transposed())?;
            for query in 0..block.queries.len() {
                let row = query * key_count..(query + 1) * key_count;
                softmax_backward(&mut score_gradients[row.clone()], &weights[row.clone()], &slopes[row]);
            }

            let [score_gradients, weights] = [&score_gradients, &weights].map(|x| Matrix::new(x, key_count));
            query_gradients.extend(T::product(score_gradients, keys)?);
            for (sums, (x, factors)) in sums.iter_mut().zip([(queries, score_gradients), (gradient, weights)]) {
                let product = T::product(x.transposed(), factors)?;
                for (sums, product) in sums.chunks_exact_mut(positions).zip(product.chunks_exact(key_count)) {
                    add_scaled(&mut sums[block.keys.clone()], T::one(), product);
                }
            }
        }

        let [key_gradients, value_gradients] = sums.map(|sums| to_rows(Matrix::new(&sums, positions).transposed()));
        Ok([query_gradients, key_gradients, value_gradients])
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

// A task may run on another thread, so it selects the vector instructions again.
impl FusedOperation<3> for Attention {
    const NAME: &'static str = "attention";

    #[inline(always)]
    fn forward<T: Real>(&self, [queries, keys, values]: [&[T]; 3]) -> Result<Vec<T>> {
        let queries = self.rotated(queries, self.shape.heads, 1.0);
        let keys = self.rotated(keys, self.shape.kv_heads, 1.0);

        let tasks = self.tasks();
        let results = tasks.par_iter().map(|task| {
            vectorised(
                #[inline(always)]
                || self.attend(task, [&queries, &keys, values]),
            )
        });

        let mut output = vec![T::zero(); queries.len()];
        for (task, result) in tasks.iter().zip(results.collect::<Result<Vec<_>>>()?) {
            add_to_places(&mut output, task.query_places(self.shape), &result);
        }
        Ok(output)
    }

    #[inline(always)]
    fn backward<T: Real>(&self, [queries, keys, values]: [&[T]; 3], gradient: &[T]) -> Result<[Vec<T>; 3]> {
        let AttentionShape { heads, kv_heads, .. } = self.shape;
        let queries = self.rotated(queries, heads, 1.0);
        let keys = self.rotated(keys, kv_heads, 1.0);

        let tasks = self.tasks();
        let results = tasks.par_iter().map(|task| {
            vectorised(
                #[inline(always)]
                || self.attend_backward(task, [&queries, &keys, values, gradient]),
            )
        });

        let [mut query_gradients, mut key_gradients, mut value_gradients] =
            [&queries, &keys, values].map(|x| vec![T::zero(); x.len()]);
        for (task, [of_queries, of_keys, of_values]) in tasks.iter().zip(results.collect::<Result<Vec<_>>>()?) {
            add_to_places(&mut query_gradients, task.query_places(self.shape), &of_queries);
            add_to_places(&mut key_gradients, task.key_places(self.shape), &of_keys);
            add_to_places(&mut value_gradients, task.key_places(self.shape), &of_values);
        }
        Ok([self.rotated(&query_gradients, heads, -1.0), self.rotated(&key_gradients, kv_heads, -1.0), value_gradients])
    }
}
