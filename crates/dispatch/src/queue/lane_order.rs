//! The order of a tenant's lanes.
//!
//! Calls whose deadline is renewed can fill the queue for hours, and a call with a fixed deadline would expire behind
//! them. So it passes them: for each token of a renewed call, fixed calls get one out of turn. That at most halves the
//! speed of renewed calls. With calls of only one kind, the order is that of [`RequestOrder`].

use protocol::{RequestOrder, RequestPosition, SizeClass};

use crate::LaneId;

/// The waiting lanes of a tenant.
#[derive(Debug, Default)]
pub(super) struct LaneOrder {
    all: RequestOrder<(LaneId, DeadlineKind)>,
    fixed: RequestOrder<LaneId>,
    /// Tokens that fixed calls may take out of turn. It is negative if their last piece has taken more.
    passing_tokens: i64,
}

/// The kind of a call's deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeadlineKind {
    /// The call fails if it waits too long.
    Fixed,
    /// The call may wait as long as its tenant gets scores.
    Renewed,
}

/// The position of a lane.
#[derive(Debug, Clone, Copy)]
pub(super) struct LanePosition {
    among_all: RequestPosition,
    /// None for a lane with renewed calls.
    among_fixed: Option<RequestPosition>,
}

// === impl LaneOrder ===

impl LaneOrder {
    /// Adds a lane whose first call has this size.
    pub(super) fn enter(&mut self, lane: LaneId, size: SizeClass, kind: DeadlineKind) -> LanePosition {
        LanePosition {
            among_all: self.all.enter((lane, kind), size, false),
            among_fixed: (kind == DeadlineKind::Fixed).then(|| self.fixed.enter(lane, size, false)),
        }
    }

    pub(super) fn leave(&mut self, position: LanePosition) {
        self.all.leave(position.among_all);
        if let Some(among_fixed) = position.among_fixed {
            self.fixed.leave(among_fixed);
        }
    }

    /// Returns the lane that is served next.
    pub(super) fn first(&self) -> Option<LaneId> {
        let (_, (lane, kind)) = self.all.first()?;
        if kind == DeadlineKind::Renewed
            && let Some(passing) = self.passing_lane()
        {
            return Some(passing);
        }
        Some(lane)
    }

    /// Records that the [first](Self::first) lane is served a piece.
    pub(super) fn record_piece(&mut self, tokens: u64) {
        let Some((_, (_, DeadlineKind::Renewed))) = self.all.first() else { return };
        self.passing_tokens = match self.passing_lane() {
            Some(_) => self.passing_tokens.saturating_sub_unsigned(tokens),
            // tokens that no fixed call has taken are not saved up
            None => self.passing_tokens.min(0).saturating_add_unsigned(tokens),
        };
    }

    /// Ends the turn of a lane, and returns its new position. A lane that has passed others keeps its place among all.
    pub(super) fn end_turn(&mut self, position: LanePosition) -> LanePosition {
        LanePosition {
            among_all: end_turn_if_first(&mut self.all, position.among_all),
            among_fixed: position.among_fixed.map(|among_fixed| end_turn_if_first(&mut self.fixed, among_fixed)),
        }
    }

    /// Returns the number of lanes with fixed calls of this size.
    pub(super) fn count_fixed(&self, size: SizeClass) -> usize {
        self.fixed.count(size)
    }

    fn passing_lane(&self) -> Option<LaneId> {
        let (_, lane) = self.fixed.first()?;
        (self.passing_tokens > 0).then_some(lane)
    }
}

fn end_turn_if_first<K: Copy>(order: &mut RequestOrder<K>, position: RequestPosition) -> RequestPosition {
    if order.first().is_some_and(|(first, _)| first == position) { order.end_turn(position) } else { position }
}

// === impl LanePosition ===

impl LanePosition {
    /// Returns the size with which the lane waits.
    pub(super) fn size(self) -> SizeClass {
        self.among_all.size()
    }

    pub(super) fn kind(self) -> DeadlineKind {
        if self.among_fixed.is_some() { DeadlineKind::Fixed } else { DeadlineKind::Renewed }
    }
}
