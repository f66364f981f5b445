//! The gated delta rule (Yang, Kautz and Hatamizadeh 2024) over the prefix tree of a step.
//!
//! Each value head has a state S, which every token changes. With a decay g, a strength beta, a query q, a key k and a
//! value v:
//!
//! ```text
//! S = exp(g) S;   u = beta (v - S^T k);   S = S + k u^T;   output = S^T q
//! ```
//!
//! Tokens are computed in chunks, which begin at multiples of [`CHUNK_TOKENS`] positions ([`chunk`]). The result of a
//! token depends on the state at the start of its chunk and on the earlier tokens of the chunk, in order. So it has the
//! same bits in every batch, wherever segments begin and end.
//!
//! A segment passes its state on to the segments that follow. If there are several, the smaller branches of the tree
//! get a copy first, and the largest continues with the state itself. So there are never more than log2(tokens) copies
//! of a head's state for each thread.
//!
//! A chunk is a page of the prefix cache. So a root can begin with a state that an earlier step has kept.

mod chunk;

use std::ops::Range;
use std::sync::mpsc::channel;

use architecture::DeltaRuleSizes;
use batch::{PackedBatch, Segment, join_between_forks};
use collective::Activations;
use rayon::prelude::*;

pub use self::chunk::stored_state_len;
use self::chunk::{ChunkBuffers, HeadState};
use super::{LayerCache, Norm};

/// Number of tokens in a chunk.
const CHUNK_TOKENS: usize = protocol::PAGE_TOKENS;
/// Number that is added to the sum of squares of a query or key before its root.
const EPSILON: f32 = 1e-6;

/// The parameters of one rank's gated delta rules in a layer.
pub struct DeltaHeads {
    sizes: DeltaRuleSizes,
    /// Weights of the convolution: `[key head][kernel][columns of a key head]`.
    filters: Vec<f32>,
    /// Norms of a query and of a key.
    norms: [Norm; 2],
}

/// Inputs and outputs of the gated delta rules of a step, for one layer at a time. Empty for a model without them.
#[derive(Default)]
pub struct DeltaRulePool {
    sizes: DeltaRuleSizes,
    /// `[key head][token][record]`. See [`RecordPart`] for the parts of a record.
    records: Vec<f32>,
    segments: Vec<Segment>,
    /// The rows at which sequences end, sorted.
    pooled_rows: Vec<usize>,
}

/// The parts of a record: the columns that belong to a key head.
#[derive(Debug, Clone, Copy)]
pub enum RecordPart {
    /// The query of the head.
    Query,
    /// The key of the head.
    Key,
    /// The values of all value heads that share the key. The outputs replace them.
    Values,
    /// The strength beta of each value head.
    Strengths,
    /// The decay g of each value head, a negative number.
    Decays,
}

/// The rows whose outputs a gated delta rule computes. The state passes through all rows in any case.
#[derive(Debug, Clone, Copy)]
pub enum OutputRows {
    /// Every row.
    All,
    /// The rows at which sequences end.
    Pooled,
}

/// A segment and those that follow it.
struct Subtree<'a> {
    /// The row of the segment's first token.
    first_row: usize,
    /// Records of the segment's tokens.
    records: &'a mut [f32],
    /// Tokens whose outputs are computed.
    outputs: Range<usize>,
    /// Number of tokens of all segments.
    tokens: usize,
    children: Vec<Self>,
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

/// Returns the number of columns of a record.
fn record_width(sizes: &DeltaRuleSizes) -> usize {
    RecordPart::Decays.range(sizes).end
}

/// Returns the number of columns that pass through the convolution: the query, key and values that a record begins
/// with.
fn convolved_width(sizes: &DeltaRuleSizes) -> usize {
    RecordPart::Values.range(sizes).end
}

// === impl DeltaHeads ===

impl DeltaHeads {
    /// Creates the parameters from the weights of the convolution for queries, keys and values, each [columns, kernel].
    pub fn new(sizes: DeltaRuleSizes, convolutions: &[Vec<f32>; 3]) -> Self {
        let DeltaRuleSizes { key_heads, key_dim, kernel, .. } = sizes;

        let mut filters = Vec::new();
        for head in 0..key_heads {
            // the head's columns of queries, keys and values, [columns, kernel]
            let mut weights = Vec::new();
            for convolution in convolutions {
                let len = convolution.len() / key_heads;
                weights.extend_from_slice(&convolution[head * len..(head + 1) * len]);
            }
            for tap in 0..kernel {
                filters.extend(weights.iter().skip(tap).step_by(kernel));
            }
        }

        // a vector is divided by its length, and a query also by the root of its width
        let norm = |factor: f32| Norm { weight: vec![factor; key_dim], eps: EPSILON / key_dim as f32 };
        let root = (key_dim as f32).sqrt();
        Self { sizes, filters, norms: [norm(1.0 / key_dim as f32), norm(1.0 / root)] }
    }

    /// Computes the outputs of a step, which replace the values in the pool. Reads and writes the states of the prefix
    /// cache, whose slots have the key heads one after another.
    pub fn run(&self, pool: &mut DeltaRulePool, outputs: OutputRows, cache: &mut LayerCache<'_>) {
        let DeltaRulePool { sizes, records, segments, pooled_rows } = pool;
        let head_len = records.len() / sizes.key_heads;
        let state_len = stored_state_len(sizes);
        let (keep, kept) = channel();

        records.par_chunks_mut(head_len.max(1)).enumerate().for_each(|(head, records)| {
            let roots = subtrees(records, segments, |rows| match outputs {
                OutputRows::Pooled => pooled_span(pooled_rows, rows),
                OutputRows::All => 0..rows.len(),
            });

            let state_before = |row: usize| match cache.access.prefix_before(row).and_then(|prefix| prefix.state) {
                Some(slot) => HeadState::from_stored(*sizes, &cache.slots.get(slot)[head * state_len..][..state_len]),
                None => HeadState::new(*sizes),
            };
            let after_chunk = |row: usize, state: &HeadState| {
                for slot in cache.access.states_after(row) {
                    // the receiver outlives all senders
                    let _ = keep.send((slot, head, state.to_stored()));
                }
            };

            let new_buffers = || ChunkBuffers::new(self, head);
            roots.into_par_iter().for_each_init(new_buffers, |buffers, root| {
                let state = state_before(root.first_row);
                run_subtree(buffers, root, state, &after_chunk);
            });
        });

        for (slot, head, state) in kept.try_iter() {
            cache.slots.get_mut(slot)[head * state_len..][..state_len].copy_from_slice(&state);
        }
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
    let mut children: Vec<Vec<Subtree<'a>>> = segments.iter().map(|_| Vec::new()).collect();
    let mut rest = records;

    // segments come after those that they follow
    for (index, segment) in segments.iter().enumerate().rev() {
        let (before, records) = rest.split_at_mut(segment.rows.start * width);
        rest = before;
        let own_children = std::mem::take(&mut children[index]);
        let tokens = segment.rows.len() + own_children.iter().map(|child| child.tokens).sum::<usize>();
        let subtree = Subtree {
            first_row: segment.rows.start,
            records,
            outputs: outputs(&segment.rows),
            tokens,
            children: own_children,
        };
        match segment.parent {
            Some(parent) => children[parent].push(subtree),
            None => roots.push(subtree),
        }
    }
    roots
}

/// Computes a subtree from the state before it. Calls `after_chunk` with the last row of each chunk and the state after
/// it.
fn run_subtree(
    buffers: &mut ChunkBuffers<'_>,
    mut tree: Subtree<'_>,
    mut state: HeadState,
    after_chunk: &(impl Fn(usize, &HeadState) + Sync),
) {
    loop {
        let first_row = tree.first_row;
        buffers.advance(&mut state, tree.records, &tree.outputs, |token, state| after_chunk(first_row + token, state));

        let Some(largest) = (0..tree.children.len()).max_by_key(|&child| tree.children[child].tokens) else { return };
        let largest_child = tree.children.swap_remove(largest);
        let new_buffers = || buffers.for_other_thread();
        tree.children
            .into_par_iter()
            .for_each_init(new_buffers, |buffers, child| run_subtree(buffers, child, state.clone(), after_chunk));
        tree = largest_child;
    }
}

// === impl DeltaRulePool ===

impl DeltaRulePool {
    /// Creates a pool for the tokens of a batch.
    pub fn new(sizes: DeltaRuleSizes, batch: &PackedBatch) -> Self {
        let width = record_width(&sizes);
        let records = vec![0.0; sizes.key_heads * batch.tokens.len() * width];
        Self { sizes, records, segments: join_between_forks(&batch.segments), pooled_rows: batch.pooled_rows() }
    }

    fn tokens(&self) -> usize {
        self.records.len() / self.sizes.key_heads / record_width(&self.sizes)
    }

    /// Writes a part of the records of all key heads for the tokens from row `first` on. `from` is `[rows, columns]`.
    pub fn write(&mut self, first: usize, part: RecordPart, from: &Activations) {
        let columns = part.range(&self.sizes);
        let width = record_width(&self.sizes);
        let head_len = self.tokens() * width;

        self.records.par_chunks_mut(head_len.max(1)).enumerate().for_each(|(head, records)| {
            let rows = from.values().chunks_exact(from.columns());
            for (to, row) in records[first * width..].chunks_exact_mut(width).zip(rows) {
                to[columns.clone()].copy_from_slice(&row[head * columns.len()..(head + 1) * columns.len()]);
            }
        });
    }

    /// Copies the outputs of the tokens in the rows `sources` to `to`: [rows, value heads x value_dim].
    pub fn read(&self, sources: &[u32], to: &mut Activations) {
        let columns = RecordPart::Values.range(&self.sizes);
        let width = record_width(&self.sizes);
        let head_len = self.tokens() * width;
        let output_width = self.sizes.value_width();

        let rows = to.reshape(sources.len(), output_width).par_chunks_exact_mut(output_width);
        rows.zip(sources).for_each(|(to, &row)| {
            let heads = self.records.chunks_exact(head_len);
            for (to, records) in to.chunks_exact_mut(columns.len()).zip(heads) {
                to.copy_from_slice(&records[row as usize * width..][columns.clone()]);
            }
        });
    }
}

#[cfg(test)]
mod tests;
