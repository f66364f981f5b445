//! One chunk of a gated delta rule, for a key head and the value heads that share it.
//!
//! S is the state at the start of the chunk, and G the sum of the decays from there. The recurrence then is
//!
//! ```text
//! u_t = beta_t (v_t - exp(G_t) S^T k_t - sum over i < t of exp(G_t - G_i) (k_i . k_t) u_i)
//! output_t = exp(G_t) S^T q_t + sum over i <= t of exp(G_t - G_i) (k_i . q_t) u_i
//! ```
//!
//! Keys, updates u and decays of the chunk are kept until it is complete. Then the state is
//!
//! ```text
//! exp(G_last) S + sum over i of exp(G_last - G_i) k_i u_i^T
//! ```

use std::ops::Range;

use architecture::DeltaRuleSizes;
use pulp::{Simd, WithSimd};

use super::super::activation::silu;
use super::super::dispatch;
use super::super::math::exp;
use super::super::norm::norm_row;
use super::super::product::{PADDING, Product};
use super::super::tile::{ROWS, VECTORS};
use super::{CHUNK, DeltaHeads, RecordPart};

/// The state of a key head before a token.
#[derive(Clone)]
pub(super) struct HeadState {
    /// Number of tokens of the current chunk so far.
    filled: usize,
    /// Queries, keys and values of the last tokens before the convolution, `[kernel - 1, columns]`.
    last: Vec<f32>,
    /// Keys of the chunk, `[strip of keys][key_dim][keys of a strip]`.
    keys: Vec<f32>,
    values: Vec<ValueState>,
}

/// The state of a value head.
#[derive(Clone)]
struct ValueState {
    /// S at the start of the chunk, `[strip of columns][key_dim][columns of a strip]`.
    matrix: Vec<f32>,
    /// The updates u of the chunk, `[strip of columns][CHUNK][columns of a strip]`.
    updates: Vec<f32>,
    /// G for each token of the chunk. In f64, because differences of large sums would be imprecise.
    decays: [f64; CHUNK],
}

/// Buffers of a thread for one key head.
pub(super) struct ChunkBuffers<'a> {
    rule: &'a DeltaHeads,
    key_head: usize,
    /// Input of the convolution, `[kernel - 1 + rows, columns]`.
    input: Vec<f32>,
    /// Queries, keys and values, `[rows, columns]`.
    columns: Vec<f32>,
    /// Products with the keys of the chunk: those of the keys and those of the queries, `[rows, CHUNK]`.
    products: [Vec<f32>; 2],
    /// Factors of the updates, `[rows, CHUNK]`.
    factors: Vec<f32>,
    /// `[rows, padded value_dim]`.
    sums: Vec<f32>,
}

/// Consecutive tokens of one chunk.
struct ChunkPart<'a, 'b> {
    buffers: &'a mut ChunkBuffers<'b>,
    state: &'a mut HeadState,
    records: &'a mut [f32],
    outputs: Range<usize>,
}

// === impl HeadState ===

impl HeadState {
    /// Creates the state before the first token.
    pub(super) fn new(sizes: DeltaRuleSizes) -> Self {
        let padded = sizes.value_dim.next_multiple_of(PADDING);
        let value = ValueState {
            matrix: vec![0.0; sizes.key_dim * padded],
            updates: vec![0.0; CHUNK * padded],
            decays: [0.0; CHUNK],
        };
        Self {
            filled: 0,
            last: vec![0.0; (sizes.kernel - 1) * RecordPart::Values.range(&sizes).end],
            keys: vec![0.0; CHUNK * sizes.key_dim],
            values: vec![value; sizes.value_heads / sizes.key_heads],
        }
    }
}

// === impl ChunkBuffers ===

impl<'a> ChunkBuffers<'a> {
    /// Creates empty buffers.
    pub(super) fn new(rule: &'a DeltaHeads, key_head: usize) -> Self {
        let (input, columns, products, factors, sums) = Default::default();
        Self { rule, key_head, input, columns, products, factors, sums }
    }

    /// Creates buffers of another thread for the same head.
    pub(super) fn empty(&self) -> Self {
        Self::new(self.rule, self.key_head)
    }

    /// Computes the next tokens from their records. Replaces the values of the tokens `outputs` by their outputs.
    pub(super) fn advance(&mut self, state: &mut HeadState, records: &mut [f32], outputs: &Range<usize>) {
        let width = RecordPart::Decays.range(&self.rule.sizes).end;
        let (mut first, tokens) = (0, records.len() / width);
        while first < tokens {
            let end = tokens.min(first + CHUNK - state.filled);
            let own = |token: usize| token.clamp(first, end) - first;
            let outputs = own(outputs.start)..own(outputs.end);
            let records = &mut records[first * width..end * width];
            dispatch(ChunkPart { buffers: self, state, records, outputs });
            first = end;
        }
    }
}

// === impl ChunkPart ===

impl WithSimd for ChunkPart<'_, '_> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(mut self, simd: S) {
        let rows = self.convolve();
        self.multiply_keys(simd, rows);
        for head in 0..self.state.values.len() {
            self.update(simd, rows, head);
            if !self.outputs.is_empty() {
                self.output(simd, head);
            }
        }
        self.state.filled += rows;
        if self.state.filled == CHUNK {
            for head in 0..self.state.values.len() {
                self.complete(simd, head);
            }
            self.state.filled = 0;
        }
    }
}

impl ChunkPart<'_, '_> {
    fn sizes(&self) -> &DeltaRuleSizes {
        &self.buffers.rule.sizes
    }

    /// Applies the convolution, its activation and the norms of queries and keys. Returns the number of tokens.
    #[inline(always)]
    fn convolve(&mut self) -> usize {
        let sizes = self.buffers.rule.sizes;
        let ChunkBuffers { rule, key_head, input, columns, .. } = &mut *self.buffers;
        let (width, record) = (RecordPart::Values.range(&sizes).end, RecordPart::Decays.range(&sizes).end);
        let rows = self.records.len() / record;
        input.clear();
        input.extend_from_slice(&self.state.last);
        for record in self.records.chunks_exact(record) {
            input.extend_from_slice(&record[..width]);
        }
        self.state.last.copy_from_slice(&input[rows * width..]);
        columns.clear();
        columns.resize(rows * width, 0.0);
        let filters = &rule.filters[*key_head * sizes.kernel * width..][..sizes.kernel * width];
        for (row, to) in columns.chunks_exact_mut(width).enumerate() {
            for (tap, filter) in filters.chunks_exact(width).enumerate() {
                let from = &input[(row + tap) * width..][..width];
                for ((to, from), filter) in to.iter_mut().zip(from).zip(filter) {
                    *to = from.mul_add(*filter, *to);
                }
            }
            for to in to.iter_mut() {
                *to = silu(*to);
            }
            for (part, norm) in to.chunks_exact_mut(sizes.key_dim).zip(&rule.norms) {
                norm_row(part, norm);
            }
        }
        rows
    }

    /// Adds the keys to those of the chunk. Computes the products of queries and keys with them.
    #[inline(always)]
    fn multiply_keys<S: Simd>(&mut self, simd: S, rows: usize) {
        let sizes = self.buffers.rule.sizes;
        let (dim, width, strip) = (sizes.key_dim, RecordPart::Values.range(&sizes).end, VECTORS * S::F32_LANES);
        let ChunkBuffers { columns, products, .. } = &mut *self.buffers;
        for (row, columns) in columns.chunks_exact(width).enumerate() {
            let at = self.state.filled + row;
            let to = &mut self.state.keys[at / strip * strip * dim..];
            for (to, key) in to.chunks_exact_mut(strip).zip(&columns[dim..2 * dim]) {
                to[at % strip] = *key;
            }
        }
        let parts = [(dim, 0..rows), (0, self.outputs.clone())];
        for (products, (first, rows)) in products.iter_mut().zip(parts) {
            products.resize(rows.len() * CHUNK, 0.0);
            if !rows.is_empty() {
                let a = &columns[rows.start * width + first..rows.end * width];
                let b = &self.state.keys;
                Product { a, a_width: width, depth: dim, b, b_depth: dim, b_width: CHUNK }.set(simd, products);
            }
        }
    }

    /// Computes the updates of a value head.
    #[inline(always)]
    fn update<S: Simd>(&mut self, simd: S, rows: usize, head: usize) {
        let sizes = self.buffers.rule.sizes;
        let (dim, width, record) =
            (sizes.key_dim, RecordPart::Values.range(&sizes).end, RecordPart::Decays.range(&sizes).end);
        let (padded, filled) = (sizes.value_dim.next_multiple_of(PADDING), self.state.filled);
        let ValueState { matrix, updates, decays } = &mut self.state.values[head];
        let ChunkBuffers { columns, products: [products, _], factors, sums, .. } = &mut *self.buffers;
        let of_head = |part: RecordPart| part.range(&sizes).start + head;
        for (row, record) in self.records.chunks_exact(record).enumerate() {
            let at = filled + row;
            let before = if at == 0 { 0.0 } else { decays[at - 1] };
            decays[at] = before + f64::from(record[of_head(RecordPart::Decays)]);
        }
        decay(factors, products, decays, filled..filled + rows);
        sums.resize(rows * padded, 0.0);
        let (a, b) = (&columns[dim..], &*matrix);
        Product { a, a_width: width, depth: dim, b, b_depth: dim, b_width: padded }.set(simd, sums);
        scale(sums, padded, &decays[filled..]);
        for (block, sums) in sums.chunks_mut(ROWS * padded).enumerate() {
            let (first, count) = (block * ROWS, sums.len() / padded);
            let a = &factors[first * CHUNK..(first + count) * CHUNK];
            let (depth, b) = (filled + first, &*updates);
            // the updates of earlier blocks
            Product { a, a_width: CHUNK, depth, b, b_depth: CHUNK, b_width: padded }.add(simd, sums);
            for row in 0..count {
                let (before, sum) = sums.split_at_mut(row * padded);
                let factors = &a[row * CHUNK + depth..][..row];
                let sum = &mut sum[..sizes.value_dim];
                for (update, &factor) in before.chunks_exact(padded).zip(factors) {
                    for (sum, update) in sum.iter_mut().zip(update) {
                        *sum = factor.mul_add(*update, *sum);
                    }
                }
                let strength = self.records[(first + row) * record + of_head(RecordPart::Strengths)];
                let value = &columns[(first + row) * width + 2 * dim + head * sizes.value_dim..];
                for (sum, value) in sum.iter_mut().zip(value) {
                    *sum = strength * (value - *sum);
                }
                write_row::<S>(updates, CHUNK, depth + row, sum);
            }
        }
    }

    /// Computes the outputs of a value head, which replace its values.
    #[inline(always)]
    fn output<S: Simd>(&mut self, simd: S, head: usize) {
        let sizes = self.buffers.rule.sizes;
        let (dim, width, record) =
            (sizes.key_dim, RecordPart::Values.range(&sizes).end, RecordPart::Decays.range(&sizes).end);
        let (padded, filled) = (sizes.value_dim.next_multiple_of(PADDING), self.state.filled);
        let ValueState { matrix, updates, decays } = &self.state.values[head];
        let ChunkBuffers { columns, products: [_, products], factors, sums, .. } = &mut *self.buffers;
        let rows = filled + self.outputs.start..filled + self.outputs.end;
        decay(factors, products, decays, rows.clone());
        sums.resize(rows.len() * padded, 0.0);
        let (a, b) = (&columns[self.outputs.start * width..self.outputs.end * width], matrix);
        Product { a, a_width: width, depth: dim, b, b_depth: dim, b_width: padded }.set(simd, sums);
        scale(sums, padded, &decays[rows.start..]);
        let (a, b) = (&factors[..], updates);
        Product { a, a_width: CHUNK, depth: rows.end, b, b_depth: CHUNK, b_width: padded }.add(simd, sums);
        let first = RecordPart::Values.range(&sizes).start + head * sizes.value_dim;
        let records = self.records.chunks_exact_mut(record).skip(self.outputs.start);
        for (record, sums) in records.zip(sums.chunks_exact(padded)) {
            record[first..first + sizes.value_dim].copy_from_slice(&sums[..sizes.value_dim]);
        }
    }

    /// Computes the state of a value head after a complete chunk.
    #[inline(always)]
    fn complete<S: Simd>(&mut self, simd: S, head: usize) {
        let sizes = *self.sizes();
        let (dim, strip, padded) = (sizes.key_dim, VECTORS * S::F32_LANES, sizes.value_dim.next_multiple_of(PADDING));
        let ValueState { matrix, updates, decays } = &mut self.state.values[head];
        let ChunkBuffers { factors, sums, .. } = &mut *self.buffers;
        let last = decays[CHUNK - 1];
        let decays = decays.map(|decay| exp((last - decay) as f32));
        factors.resize(dim * CHUNK, 0.0);
        for (row, factors) in factors.chunks_exact_mut(CHUNK).enumerate() {
            let keys = self.state.keys.chunks_exact(strip).skip(row).step_by(dim);
            let strips = factors.chunks_exact_mut(strip).zip(decays.chunks_exact(strip));
            for ((factors, decays), keys) in strips.zip(keys) {
                for ((factor, decay), key) in factors.iter_mut().zip(decays).zip(keys) {
                    *factor = key * decay;
                }
            }
        }
        sums.resize(dim * padded, 0.0);
        let whole = exp(last as f32);
        for (row, sums) in sums.chunks_exact_mut(padded).enumerate() {
            let columns = matrix.chunks_exact(strip).skip(row).step_by(dim);
            for (sums, columns) in sums.chunks_exact_mut(strip).zip(columns) {
                for (sum, column) in sums.iter_mut().zip(columns) {
                    *sum = whole * column;
                }
            }
        }
        let (a, b) = (&factors[..], &*updates);
        Product { a, a_width: CHUNK, depth: CHUNK, b, b_depth: CHUNK, b_width: padded }.add(simd, sums);
        for (row, sums) in sums.chunks_exact(padded).enumerate() {
            write_row::<S>(matrix, dim, row, sums);
        }
    }
}

/// Sets `factors` to the products of the tokens `rows` of a chunk with its keys, times the decay between the two tokens.
/// They are 0 for later keys.
#[inline(always)]
fn decay(factors: &mut Vec<f32>, products: &[f32], decays: &[f64; CHUNK], rows: Range<usize>) {
    factors.resize(rows.len() * CHUNK, 0.0);
    for ((row, factors), products) in rows.zip(factors.chunks_exact_mut(CHUNK)).zip(products.chunks_exact(CHUNK)) {
        let (factors, later) = factors.split_at_mut(row + 1);
        for ((factor, product), decay) in factors.iter_mut().zip(products).zip(decays) {
            *factor = product * exp((decays[row] - decay) as f32);
        }
        later.fill(0.0);
    }
}

/// Multiplies each row of `sums` by the exponential of its decay.
#[inline(always)]
fn scale(sums: &mut [f32], width: usize, decays: &[f64]) {
    for (sums, decay) in sums.chunks_exact_mut(width).zip(decays) {
        let factor = exp(*decay as f32);
        for sum in sums {
            *sum *= factor;
        }
    }
}

/// Writes a row of a matrix that is stored in strips of columns with `depth` rows.
#[inline(always)]
fn write_row<S: Simd>(matrix: &mut [f32], depth: usize, row: usize, from: &[f32]) {
    let strip = VECTORS * S::F32_LANES;
    for (to, from) in matrix.chunks_exact_mut(strip).skip(row).step_by(depth).zip(from.chunks(strip)) {
        to[..from.len()].copy_from_slice(from);
    }
}
