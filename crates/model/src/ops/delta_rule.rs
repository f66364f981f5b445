//! The gated delta rule (Yang, Kautz and Hatamizadeh 2024) over the prefix tree of a step.
//!
//! Each value head has a state S, which every token changes. With a decay g, a strength beta, a query q, a key k and a
//! value v:
//!
//! ```text
//! S = exp(g) S;   u = beta (v - S^T k);   S = S + k u^T;   output = S^T q
//! ```
//!
//! Tokens are computed in chunks, which begin at multiples of [`CHUNK`] positions ([`chunk`]). The result of a token
//! depends on the state at the start of its chunk and on the earlier tokens of the chunk, in order. So it has the same
//! bits in every batch, wherever segments begin and end.
//!
//! A segment passes its state on to the segments that follow. If there are several, the smaller branches of the tree get
//! a copy first, and the largest continues with the state itself. So there are never more than log2(tokens) copies of a
//! head's state for each thread.

mod chunk;

use std::ops::Range;

use architecture::DeltaRuleSizes;
use collective::Activations;
use rayon::prelude::*;

use self::chunk::{ChunkBuffers, HeadState};
use super::Norm;
use crate::batch::{PackedBatch, Segment};
use crate::plan::joined_between_forks;

/// Number of tokens in a chunk.
const CHUNK: usize = 64;
/// Number that is added to the sum of squares of a query or key before its root.
const EPSILON: f32 = 1e-6;

/// The parameters of one rank's gated delta rules in a layer.
pub(crate) struct DeltaHeads {
    sizes: DeltaRuleSizes,
    /// Weights of the convolution: `[key head][kernel][columns of a key head]`.
    filters: Vec<f32>,
    /// Norms of a query and of a key.
    norms: [Norm; 2],
}

/// Inputs and outputs of the gated delta rules of a step, for one layer at a time. Empty for a model without them.
#[derive(Default)]
pub(crate) struct DeltaRulePool {
    sizes: DeltaRuleSizes,
    /// `[key head][token][record]`. See [`RecordPart`] for the parts of a record.
    records: Vec<f32>,
    segments: Vec<Segment>,
    /// The rows at which sequences end, sorted.
    pooled_rows: Vec<usize>,
}

/// The parts of a record: the columns that belong to a key head.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RecordPart {
    Query,
    Key,
    /// The values of all value heads that share the key. The outputs replace them.
    Values,
    /// The strength beta of each value head.
    Strengths,
    /// The decay g of each value head, a negative number.
    Decays,
}

/// A segment and those that follow it.
struct Subtree<'a> {
    /// Records of the segment's tokens.
    records: &'a mut [f32],
    /// Tokens whose outputs are computed.
    outputs: Range<usize>,
    /// Number of tokens of all segments.
    tokens: usize,
    next: Vec<Self>,
}

// === impl RecordPart ===

impl RecordPart {
    /// Returns the columns of a record that belong to this part.
    fn range(self, sizes: &DeltaRuleSizes) -> Range<usize> {
        let heads = sizes.value_heads / sizes.key_heads;
        let widths = [sizes.key_dim, sizes.key_dim, heads * sizes.value_dim, heads, heads];
        let start = widths[..self as usize].iter().sum();
        start..start + widths[self as usize]
    }
}

// === impl DeltaHeads ===

impl DeltaHeads {
    /// Creates the parameters from the weights of the convolution for queries, keys and values, each [columns, kernel].
    pub(crate) fn new(sizes: DeltaRuleSizes, convolutions: &[Vec<f32>; 3]) -> Self {
        let DeltaRuleSizes { key_heads, key_dim, kernel, .. } = sizes;
        let columns = |head: usize| {
            let of_head = move |all: &Vec<f32>| {
                let len = all.len() / key_heads;
                all[head * len..(head + 1) * len].to_vec()
            };
            convolutions.iter().flat_map(of_head).collect::<Vec<_>>()
        };
        let transposed = |columns: Vec<f32>| {
            (0..kernel).flat_map(move |tap| columns.iter().skip(tap).step_by(kernel).copied().collect::<Vec<_>>())
        };
        // a vector is divided by its length, and a query also by the root of its width
        let norm = |factor: f32| Norm { weight: vec![factor; key_dim], eps: EPSILON / key_dim as f32 };
        let root = (key_dim as f32).sqrt();
        Self {
            sizes,
            filters: (0..key_heads).flat_map(|head| transposed(columns(head))).collect(),
            norms: [norm(1.0 / key_dim as f32), norm(1.0 / root)],
        }
    }

    /// Computes the outputs of all tokens of a step, or of those at which sequences end.
    pub(crate) fn run(&self, pool: &mut DeltaRulePool, only_ends: bool) {
        let DeltaRulePool { sizes, records, segments, pooled_rows } = pool;
        let len = records.len() / sizes.key_heads;
        records.par_chunks_mut(len.max(1)).enumerate().for_each(|(head, records)| {
            let roots = subtrees(records, segments, |rows| match only_ends {
                true => pooled_span(pooled_rows, rows),
                false => 0..rows.len(),
            });
            let start = || ChunkBuffers::new(self, head);
            roots.into_par_iter().for_each_init(start, |buffers, root| follow(buffers, root, HeadState::new(*sizes)));
        });
    }
}

/// Returns the tokens of a segment with these `rows` from its first pooled row to its last one.
fn pooled_span(pooled_rows: &[usize], rows: &Range<usize>) -> Range<usize> {
    let [first, end] = [rows.start, rows.end].map(|limit| pooled_rows.partition_point(|&row| row < limit));
    if first == end {
        return 0..0;
    }
    pooled_rows[first] - rows.start..pooled_rows[end - 1] + 1 - rows.start
}

/// Splits the records of a key head into the prefix tree of its segments. For the rows of a segment, `outputs` returns
/// the tokens whose outputs are computed.
fn subtrees<'a>(
    records: &'a mut [f32],
    segments: &[Segment],
    outputs: impl Fn(&Range<usize>) -> Range<usize>,
) -> Vec<Subtree<'a>> {
    let width = records.len() / segments.last().map_or(1, |last| last.rows.end);
    let mut roots = Vec::new();
    let mut next: Vec<Vec<Subtree<'a>>> = segments.iter().map(|_| Vec::new()).collect();
    let mut rest = records;
    // segments come after those that they follow
    for (number, segment) in segments.iter().enumerate().rev() {
        let (before, records) = rest.split_at_mut(segment.rows.start * width);
        rest = before;
        let next_ones = std::mem::take(&mut next[number]);
        let tokens = segment.rows.len() + next_ones.iter().map(|one| one.tokens).sum::<usize>();
        let subtree = Subtree { records, outputs: outputs(&segment.rows), tokens, next: next_ones };
        match segment.parent {
            Some(parent) => next[parent].push(subtree),
            None => roots.push(subtree),
        }
    }
    roots
}

/// Computes a subtree from the state before it.
fn follow(buffers: &mut ChunkBuffers<'_>, mut tree: Subtree<'_>, mut state: HeadState) {
    loop {
        buffers.advance(&mut state, tree.records, &tree.outputs);
        let Some(largest) = (0..tree.next.len()).max_by_key(|&one| tree.next[one].tokens) else { return };
        let last = tree.next.swap_remove(largest);
        let start = || buffers.empty();
        tree.next.into_par_iter().for_each_init(start, |buffers, one| follow(buffers, one, state.clone()));
        tree = last;
    }
}

// === impl DeltaRulePool ===

impl DeltaRulePool {
    /// Creates a pool for the tokens of a batch.
    pub(crate) fn new(sizes: DeltaRuleSizes, batch: &PackedBatch) -> Self {
        let width = RecordPart::Decays.range(&sizes).end;
        let records = vec![0.0; sizes.key_heads * batch.tokens.len() * width];
        Self { sizes, records, segments: joined_between_forks(&batch.segments), pooled_rows: batch.pooled_rows() }
    }

    /// Returns the number of tokens, and the width of a record.
    fn shape(&self) -> (usize, usize) {
        let width = RecordPart::Decays.range(&self.sizes).end;
        (self.records.len() / self.sizes.key_heads / width, width)
    }

    /// Writes a part of the records of all key heads for the tokens from row `first` on. `from` is `[rows, columns]`.
    pub(crate) fn write(&mut self, first: usize, part: RecordPart, from: &Activations) {
        let (own, (tokens, width)) = (part.range(&self.sizes), self.shape());
        self.records.par_chunks_mut((tokens * width).max(1)).enumerate().for_each(|(head, records)| {
            let rows = from.values().chunks_exact(from.columns());
            for (to, row) in records[first * width..].chunks_exact_mut(width).zip(rows) {
                to[own.clone()].copy_from_slice(&row[head * own.len()..(head + 1) * own.len()]);
            }
        });
    }

    /// Copies the outputs of the tokens in the rows `sources` to `to`: [rows, value heads x value_dim].
    pub(crate) fn read(&self, sources: &[u32], to: &mut Activations) {
        let (own, (tokens, width)) = (RecordPart::Values.range(&self.sizes), self.shape());
        let columns = self.sizes.value_width();
        to.reshape(sources.len(), columns).par_chunks_exact_mut(columns).zip(sources).for_each(|(to, &row)| {
            let heads = self.records.chunks_exact(tokens * width);
            for (to, records) in to.chunks_exact_mut(own.len()).zip(heads) {
                to.copy_from_slice(&records[row as usize * width..][own.clone()]);
            }
        });
    }
}

#[cfg(test)]
mod tests;
