//! Attention of an encoder model: each query attends to all keys of its sequence.
//!
//! A task computes one head of one sequence, and reads nothing else. It packs the keys and values once. Then it takes
//! the queries in tiles, so its memory grows with the length of the sequence, and not with its square.

use std::cell::RefCell;
use std::ops::Range;

use collective::{Activations, LINE_BYTES};
use pulp::{Simd, WithSimd};
use rayon::prelude::*;

use super::math::{exp, max_lane, sum_of};
use super::prefetch::Prefetcher;
use super::product::{Product, WIDTH_MULTIPLE};
use super::tile::{STRIP_ROWS, STRIP_VECTORS, copy};
use super::{dispatch, vectorised};

/// The parameters of attention.
#[derive(Clone, Copy)]
pub struct FullAttention {
    /// Size of a head.
    pub head_dim: usize,
    /// Scale of the query-key products.
    pub scale: f32,
}

/// The inputs of attention, each `[rows, heads x head_dim]`, one sequence after another.
#[derive(Default)]
pub struct Projected {
    /// The queries of the rows that [`QueryRows`] selects.
    pub queries: Activations,
    /// The keys of all tokens.
    pub keys: Activations,
    /// The values of all tokens.
    pub values: Activations,
}

/// The tokens of each sequence that have a query.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum QueryRows {
    /// Every token.
    All,
    /// Only the first token.
    First,
}

/// One head of one sequence.
struct SequenceHead<'a> {
    /// The columns of the head.
    columns: Range<usize>,
    first_query: usize,
    /// The rows of the keys and values.
    tokens: Range<usize>,
    /// The output for each query.
    output: Vec<&'a mut [f32]>,
}

/// A head with the inputs and buffers that a thread computes it with.
struct HeadKernel<'a> {
    spec: FullAttention,
    inputs: &'a Projected,
    head: SequenceHead<'a>,
    buffers: &'a mut HeadBuffers,
}

/// Buffers of a thread. Their padding holds old numbers, which reach no result.
#[derive(Default)]
struct HeadBuffers {
    /// `[strip of keys][head_dim][keys of a strip]`.
    keys: Activations,
    /// `[strip of columns][tokens][columns of a strip]`.
    values: Activations,
    /// `[queries of a tile, padded tokens]`: scores, later their exponentials.
    scores: Activations,
    /// `[queries of a tile, padded head_dim]`.
    sums: Activations,
}

thread_local! {
    /// Kept between tasks, because new memory has to be cleared.
    static BUFFERS: RefCell<HeadBuffers> = RefCell::default();
}

/// Number of queries in a tile.
const TILE_ROWS: usize = 4 * STRIP_ROWS;

// === impl FullAttention ===

impl FullAttention {
    /// Computes attention within sequences of these lengths. `to` gets the shape of the queries.
    pub fn forward(self, inputs: &Projected, lengths: &[usize], rows: QueryRows, to: &mut Activations) {
        let width = inputs.queries.columns();
        let mut outputs = to.reshape(inputs.queries.rows(), width).chunks_exact_mut(width);
        let mut heads = Vec::new();
        let mut first_query = 0;
        let mut first_token = 0;

        for &length in lengths {
            let queries = if rows == QueryRows::All { length } else { 1 };
            let first_head = heads.len();
            heads.extend((0..width).step_by(self.head_dim).map(|column| SequenceHead {
                columns: column..column + self.head_dim,
                first_query,
                tokens: first_token..first_token + length,
                output: Vec::with_capacity(queries),
            }));
            for row in outputs.by_ref().take(queries) {
                for (head, output) in heads[first_head..].iter_mut().zip(row.chunks_exact_mut(self.head_dim)) {
                    head.output.push(output);
                }
            }
            first_query += queries;
            first_token += length;
        }

        heads.into_par_iter().for_each(|head| {
            BUFFERS.with_borrow_mut(|buffers| dispatch!(HeadKernel { spec: self, inputs, head, buffers }));
        });
    }
}

// === impl SequenceHead ===

impl SequenceHead<'_> {
    /// Prefetches a token's inputs for the next head. The rows are too far apart for the processor to do it.
    #[inline(always)]
    fn prefetch_next(&self, Projected { queries, keys, values }: &Projected, token: usize) {
        let lines = (self.columns.len() * size_of::<f32>()).div_ceil(LINE_BYTES);
        for (input, first_row) in [(queries, self.first_query), (keys, self.tokens.start), (values, self.tokens.start)]
        {
            Prefetcher::at(input.values(), (first_row + token) * input.columns() + self.columns.end).fetch(lines);
        }
    }
}

// === impl HeadKernel ===

impl WithSimd for HeadKernel<'_> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(mut self, _: S) {
        self.pack_keys_values::<S>();

        let queries = self.head.output.len();
        for start in (0..queries).step_by(TILE_ROWS) {
            self.attend(start..queries.min(start + TILE_ROWS));
        }
    }
}

impl HeadKernel<'_> {
    #[inline(always)]
    fn pack_keys_values<S: Simd>(&mut self) {
        let strip = STRIP_VECTORS * S::F32_LANES;
        let head_dim = self.spec.head_dim;
        let width = self.inputs.keys.columns();
        let tokens = self.head.tokens.len();
        let keys = self.buffers.keys.reshape(head_dim, tokens.next_multiple_of(WIDTH_MULTIPLE));
        let values = self.buffers.values.reshape(tokens, head_dim.next_multiple_of(WIDTH_MULTIPLE));

        for (token, row) in self.head.tokens.clone().enumerate() {
            let key = &self.inputs.keys.values()[row * width..][self.head.columns.clone()];
            for (to, &x) in keys[token / strip * strip * head_dim..].chunks_exact_mut(strip).zip(key) {
                to[token % strip] = x;
            }

            let value = &self.inputs.values.values()[row * width..][self.head.columns.clone()];
            for (index, from) in value.chunks(strip).enumerate() {
                copy::<S>(&mut values[(index * tokens + token) * strip..][..from.len()], from);
            }
        }
    }

    /// Computes the outputs of a tile of the head's queries.
    #[inline(always)]
    fn attend(&mut self, tile: Range<usize>) {
        let FullAttention { head_dim, scale } = self.spec;
        let HeadBuffers { keys, values, scores, sums } = &mut *self.buffers;
        let width = self.inputs.queries.columns();
        let tokens = values.rows();
        let padded_tokens = keys.columns();
        let padded_dim = values.columns();

        let first = (self.head.first_query + tile.start) * width + self.head.columns.start;
        let queries = &self.inputs.queries.values()[first..];
        let scores = scores.reshape(tile.len(), padded_tokens);
        Product {
            a: queries,
            a_width: width,
            depth: head_dim,
            b: keys.values(),
            b_depth: head_dim,
            b_width: padded_tokens,
        }
        .set(scores);

        let mut totals = [0.0; TILE_ROWS];
        for (row, scores) in scores.chunks_exact_mut(padded_tokens).enumerate() {
            self.head.prefetch_next(self.inputs, tile.start + row);
            scores[tokens..].fill(f32::NEG_INFINITY);
            totals[row] = exponentiate(scores, scale, f32::NEG_INFINITY);
        }

        let sums = sums.reshape(tile.len(), padded_dim);
        Product {
            a: scores,
            a_width: padded_tokens,
            depth: tokens,
            b: values.values(),
            b_depth: tokens,
            b_width: padded_dim,
        }
        .set(sums);

        for ((output, sums), total) in self.head.output[tile].iter_mut().zip(sums.chunks_exact(padded_dim)).zip(totals)
        {
            for (output, sum) in output.iter_mut().zip(sums) {
                *output = sum / total;
            }
        }
    }
}

/// Replaces each row of scores by the softmax of the scaled row.
pub fn softmax_rows(scores: &mut [f32], columns: usize, scale: f32) {
    vectorised!({
        for row in scores.chunks_exact_mut(columns) {
            let (_, rest) = row.as_chunks::<16>();
            let max_of_rest = rest.iter().copied().fold(f32::NEG_INFINITY, f32::max);
            let factor = exponentiate(row, scale, max_of_rest).recip();
            for weight in row {
                *weight *= factor;
            }
        }
    });
}

/// Replaces a row of scores by the numerators of their softmax, and returns the denominator. `max_of_rest` is the largest
/// score after the last multiple of 16.
#[inline(always)]
fn exponentiate(scores: &mut [f32], scale: f32, max_of_rest: f32) -> f32 {
    let mut lanes = [max_of_rest; 16];
    for chunk in scores.as_chunks::<16>().0 {
        for (lane, &score) in lanes.iter_mut().zip(chunk) {
            *lane = if score > *lane { score } else { *lane };
        }
    }

    let max = max_lane(lanes);
    for score in scores.iter_mut() {
        *score = exp((*score - max) * scale);
    }
    sum_of(scores, |x| x)
}
