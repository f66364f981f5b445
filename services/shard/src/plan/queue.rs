//! The queue of pieces, in order of arrival, with the cost of computing them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::{Packer, Sharing, Span};
use protocol::Tag;

use super::cache_settings::SharingScope;
use super::prefix_cache::PrefixCache;
use super::step::{StepBuilder, StepSize};
use super::{AcceptedPiece, GatewayId, Settings};

/// The queued pieces. Each is known by its arrival number.
#[derive(Debug, Default)]
pub(super) struct PieceQueue {
    sharing: Sharing,
    pieces: BTreeMap<u64, QueuedPiece>,
    /// The arrival numbers by gateway and tag. A piece that was split has several.
    by_tag: BTreeSet<(GatewayId, Tag, u64)>,
    urgent: BTreeSet<u64>,
    /// All sequences in the order of their spans. Neighbours share the longest prefixes.
    sorted: BTreeSet<SequenceKey>,
    /// Number of tokens that a single step with all sequences would compute.
    tokens: u64,
    last_arrival: u64,
}

/// A sequence in the queue. The keys of a scope are ordered like their spans.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SequenceKey {
    scope: SharingScope,
    /// The position at which it resumes.
    start: usize,
    ids: Arc<[u32]>,
    /// The arrival number of its piece.
    arrival: u64,
    /// Its index in the piece.
    index: u32,
}

#[derive(Debug)]
struct QueuedPiece {
    piece: AcceptedPiece,
    scope: SharingScope,
    /// The size of a step with only this piece.
    size: StepSize,
    /// The tokens of that step without the prefix cache.
    uncached_tokens: usize,
}

fn sequence_keys(queued: &QueuedPiece, arrival: u64) -> impl Iterator<Item = SequenceKey> {
    (0..).zip(&queued.piece.sequences).map(move |(index, sequence)| SequenceKey {
        scope: queued.scope.clone(),
        start: sequence.positions.start,
        ids: Arc::clone(&sequence.ids),
        arrival,
        index,
    })
}

// === impl PieceQueue ===

impl PieceQueue {
    pub(super) fn new(sharing: Sharing) -> Self {
        Self { sharing, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.sorted.len()
    }

    pub(super) fn tokens(&self) -> u64 {
        self.tokens
    }

    pub(super) fn oldest(&self) -> Option<u64> {
        self.pieces.first_key_value().map(|(arrival, _)| *arrival)
    }

    pub(super) fn contains(&self, gateway: GatewayId, tag: Tag) -> bool {
        self.arrivals_of(gateway, tag).next().is_some()
    }

    fn arrivals_of(&self, gateway: GatewayId, tag: Tag) -> impl Iterator<Item = u64> {
        self.by_tag.range((gateway, tag, 0)..=(gateway, tag, u64::MAX)).map(|(_, _, arrival)| *arrival)
    }

    /// Adds a piece at the end. Without the prefix cache, a step with only this piece computes `uncached_tokens`.
    pub(super) fn push(&mut self, piece: AcceptedPiece, scope: SharingScope, uncached_tokens: usize, limits: StepSize) {
        self.last_arrival += 1;
        self.insert(self.last_arrival, QueuedPiece::new(piece, scope, uncached_tokens, limits));
    }

    /// Moves the start of each sequence to the end of its cached prefix.
    pub(super) fn look_up(&mut self, cache: &PrefixCache, limits: StepSize) {
        let mut changed = Vec::new();
        for (arrival, QueuedPiece { piece, uncached_tokens, .. }) in &self.pieces {
            let tenant = piece.tenant.as_ref();
            let starts: Vec<_> = piece.sequences.iter().map(|sequence| cache.start_of(tenant, sequence, 0)).collect();
            if !piece.sequences.iter().map(|sequence| &sequence.positions.start).eq(&starts) {
                changed.push((*arrival, starts, *uncached_tokens));
            }
        }

        for (arrival, starts, uncached_tokens) in changed {
            let Some(mut piece) = self.remove(arrival) else { continue };
            for (sequence, start) in piece.sequences.iter_mut().zip(starts) {
                sequence.positions.start = start;
            }
            let scope = cache.settings.scope_of(piece.tenant.as_ref());
            self.insert(arrival, QueuedPiece::new(piece, scope, uncached_tokens, limits));
        }
    }

    fn insert(&mut self, arrival: u64, queued: QueuedPiece) {
        let piece = &queued.piece;
        for key in sequence_keys(&queued, arrival) {
            self.tokens += self.cost(&key);
            self.sorted.insert(key);
        }

        self.by_tag.insert((piece.gateway, piece.tag, arrival));
        if piece.urgent {
            self.urgent.insert(arrival);
        }
        self.pieces.insert(arrival, queued);
    }

    pub(super) fn remove(&mut self, arrival: u64) -> Option<AcceptedPiece> {
        let queued = self.pieces.remove(&arrival)?;

        for key in sequence_keys(&queued, arrival) {
            self.sorted.remove(&key);
            self.tokens -= self.cost(&key);
        }

        let piece = queued.piece;
        self.by_tag.remove(&(piece.gateway, piece.tag, arrival));
        self.urgent.remove(&arrival);
        Some(piece)
    }

    pub(super) fn cancel(&mut self, gateway: GatewayId, tag: Tag) {
        let arrivals: Vec<u64> = self.arrivals_of(gateway, tag).collect();
        for arrival in arrivals {
            self.remove(arrival);
        }
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&AcceptedPiece) -> bool) {
        let unwanted = self.pieces.iter().filter(|(_, queued)| !keep(&queued.piece));
        let arrivals: Vec<u64> = unwanted.map(|(arrival, _)| *arrival).collect();
        for arrival in arrivals {
            self.remove(arrival);
        }
    }

    /// Selects the next piece for a step, among those that fit:
    /// - the oldest urgent piece, if there is one
    /// - otherwise, within the look-ahead, the earliest deadline up to `due`
    /// - then the piece that shares the most tokens with the step
    /// - then the largest piece, because small ones fit into the remaining room
    /// - then the oldest
    pub(super) fn choose(&self, step: &StepBuilder, settings: &Settings, due: Duration) -> Option<u64> {
        for arrival in &self.urgent {
            if let Some(queued) = self.pieces.get(arrival)
                && queued.shared_tokens(step).is_some()
            {
                return Some(*arrival);
            }
        }

        let mut best = None;
        for (arrival, queued) in self.pieces.iter().take(settings.look_ahead.max(1)) {
            let Some(shared) = queued.shared_tokens(step) else { continue };
            let deadline = if queued.piece.deadline <= due { queued.piece.deadline } else { Duration::MAX };
            let priority = (Reverse(deadline), shared, queued.size.tokens);
            if best.is_none_or(|(best_priority, _)| priority > best_priority) {
                best = Some((priority, *arrival));
            }
        }
        best.map(|(_, arrival)| arrival)
    }

    /// Returns the number of tokens that a sequence adds to the queue, by the rules of [`Packer::cost`]. The sequence
    /// itself must not be in the queue.
    fn cost(&self, key: &SequenceKey) -> u64 {
        let neighbours = [self.sorted.range(..key).next_back(), self.sorted.range(key..).next()];
        let in_scope = neighbours.into_iter().flatten().filter(|other| other.scope == key.scope);
        let shared = in_scope.map(|other| key.span().shared_with(other.span(), self.sharing)).max();
        (key.span().tokens() - shared.unwrap_or_default()) as u64
    }
}

// === impl SequenceKey ===

impl SequenceKey {
    fn span(&self) -> Span<'_> {
        Span { start: self.start, ids: &self.ids }
    }
}

// === impl QueuedPiece ===

impl QueuedPiece {
    /// Measures a piece. It does without its cached prefixes if it would not fit into a step with them: sequences that
    /// resume at different positions share no tokens.
    fn new(mut piece: AcceptedPiece, scope: SharingScope, uncached_tokens: usize, limits: StepSize) -> Self {
        if piece.sequences.iter().any(|sequence| sequence.positions.start > 0) {
            let mut packer = Packer::default();
            for sequence in &piece.sequences {
                packer.push_positions(Arc::clone(&sequence.ids), sequence.positions.clone());
            }

            let size = StepSize::of(&packer);
            if size.fits_into(limits) {
                return Self { piece, scope, size, uncached_tokens };
            }
            piece.sequences.iter_mut().for_each(|sequence| sequence.positions.start = 0);
        }

        let size = StepSize { tokens: uncached_tokens, sequences: piece.sequences.len(), listed_pages: 0 };
        Self { piece, scope, size, uncached_tokens }
    }

    /// Returns the number of tokens that the piece shares with a step, or None if it does not fit. Only the first
    /// sequence is compared, so the others may share more.
    fn shared_tokens(&self, step: &StepBuilder) -> Option<usize> {
        let shared = step.shared_with(&self.scope, self.piece.sequences.first()?.span());
        let fits = StepSize { tokens: self.size.tokens - shared, ..self.size }.fits_into(step.room());
        if fits { Some(shared) } else { None }
    }
}
