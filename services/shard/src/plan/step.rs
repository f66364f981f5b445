//! A step while it is being filled: its pieces, their packed sequences, and the slots that they use.
//!
//! Each tenant has its own prefix tree. Otherwise its counts of tokens, and its times, would tell what others send.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::{PackedBatch, Packer, Segment, Sharing, Span};

use super::cache_settings::SharingScope;
use super::page_table::Need;
use super::prefix_cache::{PrefixCache, SequenceSlots, cache_access};
use super::{AcceptedPiece, Settings};

/// A step that is being filled.
#[derive(Debug)]
pub(super) struct StepBuilder {
    sharing: Sharing,
    trees: BTreeMap<SharingScope, ScopeTree>,
    pieces: Vec<AcceptedPiece>,
    /// The slots of each sequence.
    slots: Vec<SequenceSlots>,
    room: StepSize,
}

/// The sequences of a step that may share tokens.
#[derive(Debug)]
struct ScopeTree {
    packer: Packer,
    /// The index in the step of each of its sequences.
    indices: Vec<usize>,
}

/// The quantities of which a step holds a limited number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StepSize {
    /// Computed tokens.
    pub(super) tokens: usize,
    pub(super) sequences: usize,
    /// Pages of the cached prefixes, with repetitions.
    pub(super) listed_pages: usize,
}

// === impl StepSize ===

impl StepSize {
    /// Returns the size of the largest step.
    pub(super) fn limits(settings: &Settings, cache: &PrefixCache) -> Self {
        let budget = settings.budget;
        Self { tokens: budget, sequences: budget, listed_pages: cache.settings.pool.max_listed_pages(budget) }
    }

    pub(super) fn of(packer: &Packer) -> Self {
        Self { tokens: packer.tokens(), sequences: packer.len(), listed_pages: packer.listed_pages() }
    }

    fn without(self, other: Self) -> Self {
        Self {
            tokens: self.tokens.saturating_sub(other.tokens),
            sequences: self.sequences.saturating_sub(other.sequences),
            listed_pages: self.listed_pages.saturating_sub(other.listed_pages),
        }
    }

    pub(super) fn fits_into(self, room: Self) -> bool {
        self.tokens <= room.tokens && self.sequences <= room.sequences && self.listed_pages <= room.listed_pages
    }
}

// === impl StepBuilder ===

impl StepBuilder {
    pub(super) fn new(limits: StepSize, sharing: Sharing) -> Self {
        Self { sharing, trees: BTreeMap::new(), pieces: Vec::new(), slots: Vec::new(), room: limits }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Returns the size of what can still be added.
    pub(super) fn room(&self) -> StepSize {
        self.room
    }

    /// Returns the number of tokens of a span that the step computes already.
    pub(super) fn shared_with(&self, scope: &SharingScope, span: Span<'_>) -> usize {
        match self.trees.get(scope) {
            Some(tree) => tree.packer.shared_with(span),
            None => 0,
        }
    }

    /// Adds a whole piece, whose sequences resume where the cache allows.
    pub(super) fn push(&mut self, piece: AcceptedPiece, cache: &mut PrefixCache) {
        let mut slots = Vec::with_capacity(piece.sequences.len());
        for sequence in &piece.sequences {
            slots.push(match &piece.tenant {
                Some(tenant) => cache.read(tenant, sequence, 0),
                None => SequenceSlots::default(),
            });
        }
        self.push_with_slots(piece, slots, cache);
    }

    /// Adds a piece for whose sequences the cache has recorded these slots.
    pub(super) fn push_with_slots(&mut self, piece: AcceptedPiece, slots: Vec<SequenceSlots>, cache: &PrefixCache) {
        let empty = ScopeTree { packer: Packer::new(self.sharing), indices: Vec::new() };
        let tree = self.trees.entry(cache.settings.scope_of(piece.tenant.as_ref())).or_insert(empty);
        let before = StepSize::of(&tree.packer);
        for (sequence, slots) in piece.sequences.iter().zip(slots) {
            tree.packer.push_positions(Arc::clone(&sequence.ids), sequence.positions.clone());
            tree.indices.push(self.slots.len());
            self.slots.push(slots);
        }

        self.room = self.room.without(StepSize::of(&tree.packer).without(before));
        self.pieces.push(piece);
    }

    /// Keeps the pages of the sequences that the step finishes, and packs it. Returns None if it is empty.
    pub(super) fn finish(mut self, cache: &mut PrefixCache) -> Option<(PackedBatch, Vec<AcceptedPiece>)> {
        if self.pieces.is_empty() {
            return None;
        }

        // These writes come last, so that they evict no page that the step can use.
        let sequences = self.pieces.iter().flat_map(|piece| piece.sequences.iter().map(|one| (&piece.tenant, one)));
        for ((tenant, sequence), slots) in sequences.zip(&mut self.slots) {
            if let Some(tenant) = tenant
                && sequence.is_finished()
            {
                cache.write(tenant, sequence, slots, Need::Optional);
            }
        }

        let mut batch = PackedBatch { ends: vec![0; self.slots.len()], ..PackedBatch::default() };
        for tree in self.trees.values() {
            tree.append_to(&mut batch);
        }
        batch.cache = cache_access(&batch, self.slots);
        Some((batch, self.pieces))
    }
}

// === impl ScopeTree ===

impl ScopeTree {
    /// Adds its tokens and segments to a batch, and sets the ends of its sequences there.
    fn append_to(&self, batch: &mut PackedBatch) {
        let first_row = batch.tokens.len();
        let first_segment = batch.segments.len();
        let packed = self.packer.pack();

        batch.tokens.extend(packed.tokens);
        for segment in packed.segments {
            batch.segments.push(Segment {
                rows: first_row + segment.rows.start..first_row + segment.rows.end,
                parent: segment.parent.map(|parent| first_segment + parent),
                ..segment
            });
        }
        for (index, end) in self.indices.iter().zip(packed.ends) {
            batch.ends[*index] = first_segment + end;
        }
    }
}
