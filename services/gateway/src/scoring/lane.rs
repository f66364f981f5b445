//! The lane in which a call waits in its tenant's queue, and its turn among the rows that share the lane.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use dispatch::LaneId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::sequence::{Sequence, Turn};
use super::{Caller, ScoringService};
use crate::tenants::Cost;

/// The lane of a call or of a stream's item, and its behaviour when the queue is full.
pub(crate) struct CallLane {
    pub(super) id: LaneId,
    /// Wait for room in the queue instead of failing.
    pub(super) waits_for_room: bool,
    /// The turn of a row; None for a call that has its lane to itself.
    turn: Option<Turn>,
    part: Option<PartCosts>,
}

/// The costs that the parts of one call have asked for.
struct PartCosts {
    /// The index of this lane's part.
    index: usize,
    all: Arc<Mutex<Vec<PartCost>>>,
}

#[derive(Clone, Copy, Default)]
struct PartCost {
    quota: Cost,
    /// The memory of its tokens; None until it is tokenized.
    token_bytes: Option<usize>,
}

/// The lane of a stream.
pub(crate) struct StreamLane {
    sequence: Arc<Sequence>,
    /// The number of the next item in the sequence.
    next_number: u64,
}

// === impl ScoringService ===

impl ScoringService {
    /// Returns a new lane for a call. If `waits_for_room` is true, the call waits when the queue is full.
    pub(crate) fn call_lane(&self, waits_for_room: bool) -> CallLane {
        CallLane { id: self.new_lane(), waits_for_room, turn: None, part: None }
    }

    /// Returns the lane of a call that has this number in a sequence of the caller's tenant.
    pub(crate) fn sequence_lane(&self, caller: &Caller, id: u64, number: u64) -> CallLane {
        let mut sequences = self.sequences.lock();
        let sequence = sequences.get_or_create(&caller.tenant, id, || self.new_lane());
        CallLane {
            id: sequence.lane,
            waits_for_room: false,
            turn: Some(sequence.arrive(number, caller.deadline)),
            part: None,
        }
    }

    /// Returns a new lane for a stream.
    pub(crate) fn stream_lane(&self) -> StreamLane {
        StreamLane { sequence: Sequence::new(self.new_lane()), next_number: 0 }
    }

    pub(super) fn new_lane(&self) -> LaneId {
        LaneId(self.next_lane.fetch_add(1, Ordering::Relaxed))
    }
}

// === impl StreamLane ===

impl StreamLane {
    /// Returns the lane of the stream's next item.
    pub(crate) fn next_item(&mut self, caller: &Caller) -> CallLane {
        let turn = self.sequence.arrive(self.next_number, caller.deadline);
        self.next_number += 1;
        CallLane { id: self.sequence.lane, waits_for_room: true, turn: Some(turn), part: None }
    }
}

// === impl CallLane ===

impl CallLane {
    /// Returns true if the call shares its lane with other rows.
    pub(super) fn is_row(&self) -> bool {
        self.turn.is_some()
    }

    /// Passes its turn on to one lane for each part of a reward.
    pub(super) fn split(&self, parts: usize) -> Vec<Self> {
        let costs = Arc::new(Mutex::new(vec![PartCost::default(); parts]));
        let parts = (0..parts).map(|index| Some(PartCosts { index, all: Arc::clone(&costs) }));
        let lanes = parts.map(|part| Self { turn: self.turn.as_ref().map(Turn::fork), part, ..*self }).collect();
        self.release_turn();
        lanes
    }

    /// Records the cost of its part, and returns that of all parts so far; None if the reward has no parts.
    pub(super) fn add_cost_of_part(&self, cost: Cost) -> Option<Cost> {
        let PartCosts { index, all } = self.part.as_ref()?;
        let mut costs = all.lock();
        costs[*index].quota = cost;
        costs.iter().map(|part| part.quota).reduce(Cost::saturating_add)
    }

    /// Records the memory of its part's tokens, and returns that of the whole call; None until all parts are tokenized.
    pub(super) fn add_token_bytes(&self, bytes: usize) -> Option<usize> {
        let Some(PartCosts { index, all }) = &self.part else { return Some(bytes) };
        let mut costs = all.lock();
        costs[*index].token_bytes = Some(bytes);
        costs.iter().map(|part| part.token_bytes).sum()
    }

    /// Waits for the earlier rows of the lane, at most until the deadline.
    pub(super) async fn wait_for_turn(&self, deadline: Instant) {
        if let Some(turn) = &self.turn {
            turn.wait(deadline).await;
        }
    }

    /// Lets the later rows of the lane pass.
    pub(super) fn release_turn(&self) {
        if let Some(turn) = &self.turn {
            turn.release();
        }
    }

    /// Makes the later rows of the lane wait again.
    pub(super) fn hold_turn(&self) {
        if let Some(turn) = &self.turn {
            turn.hold();
        }
    }
}
