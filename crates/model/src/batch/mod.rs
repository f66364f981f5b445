//! The packed batch: the token sequences of one step as a prefix tree, without padding. Each distinct prefix is stored
//! once.
//!
//! Sequences are merged token by token if they share at least [`MIN_SHARED_PREFIX`] tokens from the start. So the exact
//! number of tokens of a step is known while it is being filled.

mod reads;

use std::ops::Range;
use std::sync::Arc;

use protocol::checksum::fold;
use protocol::{MIN_SHARED_PREFIX, common_prefix, shared_prefix};

/// Ids from here on stand for adapters: `ADAPTER_ID_BASE + n` is the adapter with number n, from 1. Such an id precedes the
/// tokens of a sequence that is computed with the adapter. So sequences of different adapters never share a prefix.
pub const ADAPTER_ID_BASE: u32 = 1 << 31;

/// Consecutive tokens that a step computes once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    /// Range of its tokens in the flat list of tokens. Never empty.
    pub rows: Range<usize>,
    /// Position of its first token in every conversation that contains it.
    pub position: usize,
    /// The preceding segment. Parents have lower indices than their children.
    pub parent: Option<usize>,
    /// Number of the adapter that it is computed with, from 1; 0 for the base model.
    pub adapter: usize,
}

/// The input of one step: tokens, the tree of segments, and the end of each sequence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackedBatch {
    /// Tokens of all segments, one segment after another.
    pub tokens: Vec<u32>,
    /// The prefix tree. A sequence is a path from a root to the end of a segment.
    pub segments: Vec<Segment>,
    /// Index of the last segment of each sequence, in the order in which the sequences were pushed.
    pub ends: Vec<usize>,
}

/// Collects the sequences of a step and counts the tokens that it computes.
#[derive(Debug, Clone, Default)]
pub struct Packer {
    sequences: Vec<Arc<[u32]>>,
    /// Indices of the sequences, sorted by tokens. Neighbors share the longest prefixes.
    sorted: Vec<usize>,
    tokens: usize,
}

// === impl PackedBatch ===

impl PackedBatch {
    /// Returns the segments in which sequences end, sorted and without duplicates. The last layer computes only their
    /// last tokens.
    pub fn pooled_segments(&self) -> Vec<usize> {
        let mut pooled = self.ends.clone();
        pooled.sort_unstable();
        pooled.dedup();
        pooled
    }

    /// Returns the rows at which sequences end, sorted and without duplicates.
    pub(crate) fn pooled_rows(&self) -> Vec<usize> {
        self.pooled_segments().into_iter().map(|end| self.segments[end].rows.end - 1).collect()
    }

    /// Returns the batch for a model whose first adapter computes the sequences that name none. The others follow it.
    pub(crate) fn with_default_adapter(&self) -> Self {
        let mut batch = self.clone();
        batch.segments.iter_mut().for_each(|segment| segment.adapter += 1);
        batch
    }

    /// Returns, for each sequence, the number of its tokens that no other sequence of the batch shares.
    pub fn unshared_tokens(&self) -> Vec<usize> {
        let mut sequence_counts = vec![0usize; self.segments.len()];
        self.ends.iter().for_each(|&end| sequence_counts[end] += 1);
        for (index, segment) in self.segments.iter().enumerate().rev() {
            if let Some(parent) = segment.parent {
                sequence_counts[parent] += sequence_counts[index];
            }
        }

        // all descendants of a segment of only one sequence belong to that sequence too
        let mut unshared_tokens = vec![0; self.segments.len()];
        for (index, segment) in self.segments.iter().enumerate().filter(|(index, _)| sequence_counts[*index] == 1) {
            unshared_tokens[index] = segment.parent.map_or(0, |parent| unshared_tokens[parent]) + segment.rows.len();
        }
        self.ends.iter().map(|&end| unshared_tokens[end]).collect()
    }
}

/// Folds the checksums of the rows from the first to the last token of each sequence. `ends` holds the last segments of
/// the sequences.
pub(crate) fn path_checksums(segments: &[Segment], ends: &[usize], row_checksums: &[u64]) -> Vec<u64> {
    let mut folded: Vec<u64> = Vec::with_capacity(segments.len());
    for segment in segments {
        let before = segment.parent.map_or(0, |parent| folded[parent]);
        folded.push(row_checksums[segment.rows.clone()].iter().fold(before, |path, &row| fold(path, row)));
    }
    ends.iter().map(|&end| folded[end]).collect()
}

/// Returns the number of the adapter that a sequence names; 0 for none.
fn adapter_of(sequence: &[u32]) -> usize {
    sequence.first().and_then(|id| id.checked_sub(ADAPTER_ID_BASE)).map_or(0, |adapter| adapter as usize)
}

/// Returns the number of tokens of a sequence. The id of an adapter does not count.
pub fn tokens(sequence: &[u32]) -> usize {
    tokens_after(sequence, 0)
}

/// Returns the number of tokens of a sequence after the first `shared` ids.
pub fn tokens_after(sequence: &[u32], shared: usize) -> usize {
    sequence.len() - shared.max(usize::from(adapter_of(sequence) > 0))
}

// === impl Packer ===

impl Packer {
    /// Returns the number of tokens that the step computes so far.
    pub fn tokens(&self) -> usize {
        self.tokens
    }

    /// Returns the number of sequences so far.
    pub fn len(&self) -> usize {
        self.sequences.len()
    }

    /// Returns true if there are no sequences.
    pub fn is_empty(&self) -> bool {
        self.sequences.is_empty()
    }

    /// Returns the number of tokens that this sequence would add to the step.
    pub fn cost(&self, sequence: &[u32]) -> usize {
        self.cost_at(self.insertion_index(sequence), sequence)
    }

    /// Returns true if the step computes at most `budget` tokens after adding this sequence.
    ///
    /// The first sequence always fits, because sequences longer than the budget are refused earlier. A duplicate
    /// sequence adds no tokens, so the number of sequences is limited to `budget` too.
    pub fn fits(&self, sequence: &[u32], budget: usize) -> bool {
        self.is_empty() || (self.len() < budget && self.tokens + self.cost(sequence) <= budget)
    }

    /// Adds a sequence, which must not be empty.
    pub fn push(&mut self, sequence: Arc<[u32]>) {
        debug_assert!(tokens(&sequence) > 0, "an empty sequence has no last token to pool");
        let sorted_index = self.insertion_index(&sequence);
        self.tokens += self.cost_at(sorted_index, &sequence);
        self.sorted.insert(sorted_index, self.sequences.len());
        self.sequences.push(sequence);
    }

    /// Builds the prefix tree of all sequences.
    pub fn pack(&self) -> PackedBatch {
        let batch = PackedBatch { tokens: Vec::new(), segments: Vec::new(), ends: vec![0; self.sequences.len()] };
        let mut builder = TreeBuilder { packer: self, batch, pending: Vec::new() };
        builder.split(0..self.sorted.len(), 0, None);
        while let Some(branch) = builder.pending.pop() {
            builder.build_segment(branch);
        }
        builder.batch
    }

    /// Returns the sequence at an index of the sorted order; an empty one beyond the end.
    fn sorted_sequence(&self, sorted_index: usize) -> &[u32] {
        self.sorted.get(sorted_index).and_then(|&index| self.sequences.get(index)).map_or(&[], |sequence| sequence)
    }

    /// Returns the index that a new sequence would have in the sorted order.
    fn insertion_index(&self, sequence: &[u32]) -> usize {
        self.sorted.partition_point(|&index| self.sequences.get(index).is_some_and(|other| **other < *sequence))
    }

    /// Returns the tokens that a sequence adds. Only its neighbors in the sorted order can share the longest prefix.
    fn cost_at(&self, sorted_index: usize, sequence: &[u32]) -> usize {
        let with_previous =
            if sorted_index == 0 { 0 } else { shared_prefix(self.sorted_sequence(sorted_index - 1), sequence) };
        let with_next = shared_prefix(self.sorted_sequence(sorted_index), sequence);
        tokens_after(sequence, with_previous.max(with_next))
    }
}

/// A prefix tree under construction, from its roots.
struct TreeBuilder<'a> {
    packer: &'a Packer,
    batch: PackedBatch,
    /// Branches that are not built yet. A stack instead of recursion, because a chain of prefixes can be thousands
    /// deep.
    pending: Vec<Branch>,
}

/// Sequences with the same tokens up to `depth` and the same next token.
struct Branch {
    /// The sequences, as a range of the sorted order.
    range: Range<usize>,
    depth: usize,
    parent: Option<usize>,
}

impl TreeBuilder<'_> {
    /// Creates the segment that all sequences of a branch share, and the branches that follow it.
    fn build_segment(&mut self, Branch { range, depth, parent }: Branch) {
        let first = self.packer.sorted_sequence(range.start);
        let last = self.packer.sorted_sequence(range.end - 1);
        // the sequences are sorted, so all of them share the common prefix of the first and the last
        let end = common_prefix(first, last);

        // the id of an adapter is not a token, and has no position
        let adapter = adapter_of(first);
        let adapter_ids = usize::from(adapter > 0);
        let position = depth.saturating_sub(adapter_ids);
        let start = self.batch.tokens.len();
        self.batch.tokens.extend_from_slice(&first[adapter_ids + position..end]);

        let segment = self.batch.segments.len();
        self.batch.segments.push(Segment { rows: start..self.batch.tokens.len(), position, parent, adapter });

        // shorter sequences sort first
        let ends_here = |&index: &usize| self.packer.sorted_sequence(index).len() == end;
        let first_longer = range.start + range.clone().take_while(ends_here).count();
        for &sequence in &self.packer.sorted[range.start..first_longer] {
            self.batch.ends[sequence] = segment;
        }
        self.split(first_longer..range.end, end, Some(segment));
    }

    /// Groups sequences into branches. All of them are longer than `depth` and equal up to there.
    fn split(&mut self, range: Range<usize>, depth: usize, parent: Option<usize>) {
        // at a root, sequences are grouped only if they share enough tokens to be worth a segment
        let min_common = if parent.is_none() { MIN_SHARED_PREFIX } else { depth + 1 };

        let mut start = range.start;
        for next in range.start + 1..=range.end {
            let common = || common_prefix(self.packer.sorted_sequence(start), self.packer.sorted_sequence(next));
            if next == range.end || common() < min_common {
                self.pending.push(Branch { range: start..next, depth, parent });
                start = next;
            }
        }
    }
}

#[cfg(test)]
mod tests;
