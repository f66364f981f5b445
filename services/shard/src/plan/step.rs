//! A step while it is being filled: its pieces, their packed sequences, and the slots that they use.

use std::sync::Arc;

use model::{PackedBatch, Packer};

use super::page_table::Need;
use super::prefix_cache::{PrefixCache, SequenceSlots, cache_access};
use super::{AcceptedPiece, Settings};

/// A step that is being filled.
#[derive(Debug)]
pub(super) struct StepBuilder {
    packer: Packer,
    pieces: Vec<AcceptedPiece>,
    /// The slots of each sequence.
    slots: Vec<SequenceSlots>,
    limits: StepSize,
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

    pub(super) fn fits_into(self, room: Self) -> bool {
        self.tokens <= room.tokens && self.sequences <= room.sequences && self.listed_pages <= room.listed_pages
    }
}

// === impl StepBuilder ===

impl StepBuilder {
    pub(super) fn new(limits: StepSize) -> Self {
        Self { packer: Packer::default(), pieces: Vec::new(), slots: Vec::new(), limits }
    }

    pub(super) fn packer(&self) -> &Packer {
        &self.packer
    }

    /// Returns the size of what can still be added.
    pub(super) fn room(&self) -> StepSize {
        let size = StepSize::of(&self.packer);
        StepSize {
            tokens: self.limits.tokens.saturating_sub(size.tokens),
            sequences: self.limits.sequences.saturating_sub(size.sequences),
            listed_pages: self.limits.listed_pages.saturating_sub(size.listed_pages),
        }
    }

    /// Adds a whole piece, whose sequences resume where the cache allows.
    pub(super) fn push(&mut self, piece: AcceptedPiece, cache: &mut PrefixCache) {
        let read = |sequence| piece.tenant.as_ref().map(|tenant| cache.read(tenant, sequence, 0)).unwrap_or_default();
        let slots: Vec<SequenceSlots> = piece.sequences.iter().map(read).collect();
        self.push_with_slots(piece, slots);
    }

    /// Adds a piece for whose sequences the cache has recorded these slots.
    pub(super) fn push_with_slots(&mut self, piece: AcceptedPiece, slots: impl IntoIterator<Item = SequenceSlots>) {
        for sequence in &piece.sequences {
            self.packer.push_positions(Arc::clone(&sequence.ids), sequence.positions.clone());
        }
        self.pieces.push(piece);
        self.slots.extend(slots);
    }

    /// Keeps the pages of the sequences that the step finishes, and packs it. Returns None if it is empty.
    pub(super) fn finish(mut self, cache: &mut PrefixCache) -> Option<(PackedBatch, Vec<AcceptedPiece>)> {
        if self.pieces.is_empty() {
            return None;
        }

        // These writes come last, so that they evict no page that the step can use.
        let sequences = self.pieces.iter().flat_map(|piece| piece.sequences.iter().map(|one| (&piece.tenant, one)));
        for ((tenant, sequence), slots) in sequences.zip(&mut self.slots) {
            if let Some(tenant) = tenant.as_ref().filter(|_| sequence.is_finished()) {
                cache.write(tenant, sequence, slots, Need::Optional);
            }
        }

        let mut batch = self.packer.pack();
        batch.cache = cache_access(&batch, self.slots);
        Some((batch, self.pieces))
    }
}
