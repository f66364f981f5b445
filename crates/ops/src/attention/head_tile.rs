//! The input of an attention kernel, and the walk over the keys of its conversation: first the pages of the prefix
//! cache, then the segments of the step.

use std::iter::repeat_n;
use std::ops::Range;

use batch::{KeyRun, QueryTile, RowBlock, key_runs};
use collective::Activations;
use protocol::PAGE_TOKENS;

use super::mask::Attention;
use crate::pool::PagePart;
use crate::{KvPool, LayerCache};

/// The keys and values of a layer.
#[derive(Clone, Copy)]
pub struct LayerKeys<'a> {
    /// Those of the step's tokens.
    pub pool: &'a KvPool,
    /// Those of earlier steps.
    pub cache: &'a LayerCache<'a>,
}

/// A block of queries, and the keys of their layer.
pub(super) struct QueryBlock<'a> {
    pub(super) spec: &'a Attention,
    /// `[rows, heads x head_dim]`.
    pub(super) queries: &'a Activations,
    pub(super) rows: &'a RowBlock,
    pub(super) keys: LayerKeys<'a>,
}

/// A tile of queries, for the query heads that share a key/value head. A query vector is a pair of a row and such a head.
pub(super) struct HeadTile<'a> {
    pub(super) spec: &'a Attention,
    /// The positions that each query vector attends to. Both ends ascend.
    pub(super) visible: Vec<Range<usize>>,
    /// `[rows, heads x head_dim]`.
    queries: &'a [f32],
    kv_head: usize,
    keys: LayerKeys<'a>,
    /// The slots of the cached pages before the runs.
    pages: &'a [u32],
    runs: Vec<KeyRun>,
}

/// Consecutive pages of keys that a kernel processes together.
pub(super) struct Span {
    /// The first position, which is a multiple of the length of spans.
    pub(super) start: usize,
    /// The query vectors that attend to a key of the span.
    pub(super) vectors: Range<usize>,
    /// The positions in the span that these vectors need, from the start of a page on.
    pub(super) keys: Range<usize>,
}

// === impl HeadTile ===

impl<'a> HeadTile<'a> {
    pub(super) fn new(block: &QueryBlock<'a>, tile: &QueryTile, kv_head: usize) -> Self {
        let QueryBlock { spec, queries, rows, keys } = *block;
        let width = queries.columns();
        let queries = &queries.values()[tile.rows.start * width..tile.rows.end * width];

        let mut visible = Vec::with_capacity(tile.rows.len() * spec.group());
        for &position in &rows.positions[tile.rows.clone()] {
            visible.extend(repeat_n(spec.visible_keys(position as usize), spec.group()));
        }

        let runs = key_runs(&keys.pool.segments, tile.segment);
        let prefix = runs.first().and_then(|root| keys.cache.access.prefix_before(root.row));
        let pages = prefix.map_or(&[][..], |prefix| &prefix.pages);
        Self { spec, visible, queries, kv_head, keys, pages, runs }
    }

    /// Iterates over the query vectors.
    #[inline(always)]
    pub(super) fn queries(&self) -> impl Iterator<Item = &[f32]> {
        let Attention { heads, head_dim, .. } = *self.spec;
        let group_width = self.spec.group() * head_dim;
        let rows = self.queries.chunks_exact(heads * head_dim);
        rows.flat_map(move |row| row[self.kv_head * group_width..][..group_width].chunks_exact(head_dim))
    }

    /// Returns the positions from the first to the last that any of these query vectors attends to.
    #[inline(always)]
    pub(super) fn keys_of(&self, vectors: &Range<usize>) -> Range<usize> {
        self.visible[vectors.start].start..self.visible[vectors.end - 1].end
    }

    /// Iterates over the spans of `len` positions that any query attends to. `len` is a multiple of a page.
    pub(super) fn spans(&self, len: usize) -> impl Iterator<Item = Span> {
        let all = self.keys_of(&(0..self.visible.len()));
        (all.start / len..all.end.div_ceil(len)).filter_map(move |index| self.span(index * len..(index + 1) * len))
    }

    /// Returns None if the positions lie between the windows of two rows.
    fn span(&self, positions: Range<usize>) -> Option<Span> {
        let Range { start, end } = positions;
        let first = self.visible.partition_point(|keys| keys.end <= start);
        let vectors = first..self.visible.partition_point(|keys| keys.start < end);
        if vectors.is_empty() {
            return None;
        }

        let needed = self.keys_of(&vectors);
        let keys = start.max(needed.start / PAGE_TOKENS * PAGE_TOKENS)..end.min(needed.end);
        Some(Span { start, vectors, keys })
    }

    /// Iterates over the keys and values at some positions, which begin a page.
    pub(super) fn read(&self, positions: Range<usize>) -> impl Iterator<Item = PagePart<'_>> {
        let LayerKeys { pool, cache } = self.keys;
        let first_computed = (self.pages.len() * PAGE_TOKENS).clamp(positions.start, positions.end);

        let cached = (positions.start..first_computed).step_by(PAGE_TOKENS).map(|position| {
            let slot = cache.slots.get(self.pages[position / PAGE_TOKENS]);
            pool.read_slot(slot, self.kv_head, position)
        });
        cached.chain(pool.read(&self.runs, self.kv_head, first_computed..positions.end))
    }
}
