//! The packed batch: the token sequences of one step as a prefix tree, without padding. Each distinct prefix is stored
//! once.
//!
//! Sequences are merged token by token if they share at least [`protocol::MIN_SHARED_PREFIX`] tokens from the start.
//! So the exact number of tokens of a step is known while it is being filled. A sequence may begin after a cached
//! prefix, and is then merged with those that have the same one.
//!
//! A [`StepPlan`] divides the batch into the row blocks and query tiles that a forward pass computes.

mod access;
mod labels;
mod plan;
mod reads;
mod second_rows;

use std::ops::Range;
use std::sync::Arc;

use architecture::Backbone;
use protocol::{PAGE_TOKENS, common_prefix, shared_prefix};

pub use self::access::{CacheAccess, CacheWrite, CachedPrefix};
pub use self::labels::check_labels;
pub use self::plan::{
    AdapterRows, BlockSize, KeyRun, QueryTile, RowBlock, StepPlan, join_between_forks, join_segments, key_runs,
    pooled_blocks, row_block,
};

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
    /// The preceding segment. Parents have lower indices than their children. A root after position 0 follows a
    /// [`CachedPrefix`].
    pub parent: Option<usize>,
    /// Number of the adapter that it is computed with, from 1; 0 for the base model.
    pub adapter: usize,
}

/// The input of one step: tokens, the tree of segments, and the end of each sequence.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PackedBatch {
    /// Tokens of all segments, one segment after another.
    pub tokens: Vec<u32>,
    /// The prefix tree. A sequence is a path from a root to the end of a segment.
    pub segments: Vec<Segment>,
    /// Index of the last segment of each sequence, in the order in which the sequences were pushed.
    pub ends: Vec<usize>,
    /// The labels of each sequence, for a language model; otherwise empty.
    pub labels: Vec<Arc<[u32]>>,
    /// The use of the prefix cache.
    pub cache: CacheAccess,
}

/// The tokens of a sequence that a step computes. Spans are ordered so that neighbors share the most.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span<'a> {
    /// Position of the first computed token. The tokens before it are cached.
    pub start: usize,
    /// The ids from the start of the sequence to the last computed token.
    pub ids: &'a [u32],
}

/// The tokens that a step computes once for several sequences.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Sharing {
    /// Common prefixes.
    #[default]
    Prefixes,
    /// Only whole sequences, because each token depends on those after it.
    Duplicates,
}

/// Collects the sequences of a step and counts the tokens that it computes.
#[derive(Debug, Clone, Default)]
pub struct Packer {
    sharing: Sharing,
    /// The sequences, and their computed positions.
    sequences: Vec<(Arc<[u32]>, Range<usize>)>,
    /// Indices of the sequences, in the order of their spans.
    sorted: Vec<usize>,
    tokens: usize,
    listed_pages: usize,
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
    pub fn pooled_rows(&self) -> Vec<usize> {
        self.pooled_segments().into_iter().map(|end| self.segments[end].rows.end - 1).collect()
    }

    /// Returns the batch for a model whose first adapter computes the sequences that name none. The others follow it.
    pub fn with_default_adapter(&self) -> Self {
        let mut batch = self.clone();
        batch.segments.iter_mut().for_each(|segment| segment.adapter += 1);
        batch
    }

    /// Returns, for each sequence, the number of its tokens that no earlier one shares. They add up to the batch.
    pub fn new_tokens(&self) -> Vec<usize> {
        let mut is_counted = vec![false; self.segments.len()];
        let mut counts = vec![0; self.ends.len()];
        for (count, &end) in counts.iter_mut().zip(&self.ends) {
            let mut next = Some(end);
            while let Some(index) = next
                && !is_counted[index]
            {
                is_counted[index] = true;
                *count += self.segments[index].rows.len();
                next = self.segments[index].parent;
            }
        }
        counts
    }
}

/// Folds a value along the paths of a prefix tree, and returns it after each row. `before` returns the value before a
/// root, and `next` the value after a row.
pub fn fold_rows<T: Copy>(
    segments: &[Segment],
    before: impl Fn(&Segment) -> T,
    next: impl Fn(T, usize) -> T,
) -> Vec<T> {
    let mut folded: Vec<T> = Vec::with_capacity(segments.last().map_or(0, |last| last.rows.end));
    for segment in segments {
        let mut value = segment.parent.map_or_else(|| before(segment), |parent| folded[segments[parent].rows.end - 1]);
        for row in segment.rows.clone() {
            value = next(value, row);
            folded.push(value);
        }
    }
    folded
}

/// Returns the number of the adapter that a sequence names; 0 for none.
pub fn adapter_of(sequence: &[u32]) -> usize {
    sequence.first().and_then(|id| id.checked_sub(ADAPTER_ID_BASE)).map_or(0, |adapter| adapter as usize)
}

/// Returns the number of tokens of a sequence. The id of an adapter does not count.
pub fn tokens(sequence: &[u32]) -> usize {
    sequence.len() - adapter_ids(sequence)
}

/// Returns the number of ids before the first token of a sequence.
fn adapter_ids(sequence: &[u32]) -> usize {
    usize::from(adapter_of(sequence) > 0)
}

// === impl Span ===

impl<'a> Span<'a> {
    /// Returns the span of these positions of a sequence.
    pub fn new(sequence: &'a [u32], positions: Range<usize>) -> Self {
        Self { start: positions.start, ids: &sequence[..adapter_ids(sequence) + positions.end] }
    }

    /// Returns the number of computed tokens.
    pub fn tokens(self) -> usize {
        tokens(self.ids) - self.start
    }

    /// Returns the number of its computed tokens that are computed once for it and another span.
    pub fn shared_with(self, other: Span<'_>, sharing: Sharing) -> usize {
        if self.start != other.start || (sharing == Sharing::Duplicates && self.ids != other.ids) {
            return 0;
        }
        shared_prefix(self.ids, other.ids).saturating_sub(adapter_ids(self.ids) + self.start)
    }
}

// === impl Sharing ===

impl Sharing {
    /// Returns the rule of a backbone.
    pub fn of(backbone: &Backbone) -> Self {
        match backbone {
            Backbone::Decoder(_) => Self::Prefixes,
            Backbone::Encoder(_) => Self::Duplicates,
        }
    }
}

// === impl Packer ===

impl Packer {
    /// Creates an empty step.
    pub fn new(sharing: Sharing) -> Self {
        Self { sharing, ..Self::default() }
    }

    /// Returns the number of tokens that the step computes so far.
    pub fn tokens(&self) -> usize {
        self.tokens
    }

    /// Returns the number of pages of the cached prefixes so far, counted for each root.
    pub fn listed_pages(&self) -> usize {
        self.listed_pages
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
        tokens(sequence) - self.shared_with(Span { start: 0, ids: sequence })
    }

    /// Returns the number of tokens of a span that the step computes already.
    pub fn shared_with(&self, span: Span<'_>) -> usize {
        self.shared_at(self.insertion_index(span), span)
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
        let positions = 0..tokens(&sequence);
        self.push_positions(sequence, positions);
    }

    /// Adds some positions of a sequence, at least one. If they begin after 0, at the start of a page, the caller must
    /// add the [`CachedPrefix`] to the batch.
    pub fn push_positions(&mut self, sequence: Arc<[u32]>, positions: Range<usize>) {
        debug_assert!(!positions.is_empty(), "an empty sequence has no last token to pool");
        let span = Span::new(&sequence, positions.clone());
        let sorted_index = self.insertion_index(span);
        let shared = self.shared_at(sorted_index, span);

        self.tokens += span.tokens() - shared;
        if shared == 0 {
            self.listed_pages += span.start / PAGE_TOKENS;
        }
        self.sorted.insert(sorted_index, self.sequences.len());
        self.sequences.push((sequence, positions));
    }

    /// Builds the prefix tree of all sequences.
    pub fn pack(&self) -> PackedBatch {
        let batch = PackedBatch { ends: vec![0; self.sequences.len()], ..PackedBatch::default() };
        let mut builder = TreeBuilder { packer: self, batch, pending: Vec::new() };
        builder.split(0..self.sorted.len(), 0, None);
        while let Some(branch) = builder.pending.pop() {
            builder.build_segment(branch);
        }
        builder.batch
    }

    fn span(&self, index: usize) -> Span<'_> {
        let (sequence, positions) = &self.sequences[index];
        Span::new(sequence, positions.clone())
    }

    /// Returns the span at an index of the sorted order; an empty one beyond the end.
    fn sorted_span(&self, sorted_index: usize) -> Span<'_> {
        self.sorted.get(sorted_index).map(|&index| self.span(index)).unwrap_or_default()
    }

    /// Returns the index that a new span would have in the sorted order.
    fn insertion_index(&self, span: Span<'_>) -> usize {
        self.sorted.partition_point(|&index| self.span(index) < span)
    }

    /// Returns the tokens that a new span shares. Only its neighbors in the sorted order can share the most.
    fn shared_at(&self, sorted_index: usize, span: Span<'_>) -> usize {
        let with_previous =
            sorted_index.checked_sub(1).map_or(0, |index| span.shared_with(self.sorted_span(index), self.sharing));
        with_previous.max(span.shared_with(self.sorted_span(sorted_index), self.sharing))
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
        let Span { start: cached, ids: first } = self.packer.sorted_span(range.start);
        let last = self.packer.sorted_span(range.end - 1).ids;
        // the sequences are sorted, so all of them share the common prefix of the first and the last
        let end = common_prefix(first, last);

        // the id of an adapter is not a token, and has no position
        let adapter = adapter_of(first);
        let adapter_ids = adapter_ids(first);
        let position = depth.saturating_sub(adapter_ids).max(cached);
        let start = self.batch.tokens.len();
        self.batch.tokens.extend_from_slice(&first[adapter_ids + position..end]);

        let segment = self.batch.segments.len();
        self.batch.segments.push(Segment { rows: start..self.batch.tokens.len(), position, parent, adapter });

        // shorter sequences sort first
        let ends_here = |&index: &usize| self.packer.sorted_span(index).ids.len() == end;
        let first_longer = range.start + range.clone().take_while(ends_here).count();
        for &sequence in &self.packer.sorted[range.start..first_longer] {
            self.batch.ends[sequence] = segment;
        }
        self.split(first_longer..range.end, end, Some(segment));
    }

    /// Groups sequences into branches. All of them are longer than `depth` and equal up to there.
    fn split(&mut self, range: Range<usize>, depth: usize, parent: Option<usize>) {
        let belong_together = |first: Span<'_>, other: Span<'_>| match parent {
            None => first.shared_with(other, self.packer.sharing) > 0,
            Some(_) => first.ids.get(depth) == other.ids.get(depth),
        };

        let mut start = range.start;
        for next in range.start + 1..=range.end {
            if next == range.end || !belong_together(self.packer.sorted_span(start), self.packer.sorted_span(next)) {
                self.pending.push(Branch { range: start..next, depth, parent });
                start = next;
            }
        }
    }
}

#[cfg(test)]
mod tests;
