//! Estimates when each replica will finish the work of this gateway, so that all of them end a batch together.
//!
//! Credits alone would let the first replica take up to three steps of work while others get none. Times are read from a
//! [`WorkClock`], so loads can be compared before any speed is known.

use std::collections::HashMap;

use protocol::CostModel;

use crate::Time;
use crate::work_size::WorkSize;

/// A clock that counts the cost which a busy replica computes. It stands still until a speed is known.
#[derive(Debug, Default)]
pub(crate) struct WorkClock {
    cost: f64,
    updated_at: Time,
    cost_per_second: f64,
}

/// The work of a piece.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PieceWork {
    pub(crate) size: WorkSize,
    pub(crate) prompt: Option<Prompt>,
}

/// A prefix that a replica computes once for all its pieces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Prompt {
    pub(crate) hash: u64,
    pub(crate) tokens: usize,
}

/// The unanswered work of one replica.
#[derive(Debug)]
pub(crate) struct ReplicaLoad {
    model: CostModel,
    cost: u64,
    /// The work clock at its last answer, or at the first piece since it was idle.
    started_at: u64,
    pieces_by_prompt: HashMap<Prompt, usize>,
}

// === impl WorkClock ===

impl WorkClock {
    pub(crate) fn now(&self) -> u64 {
        self.cost as u64
    }

    pub(crate) fn advance(&mut self, now: Time) {
        self.cost += self.cost_per_second * now.since(self.updated_at).as_secs_f64();
        self.updated_at = now;
    }

    pub(crate) fn set_speed(&mut self, cost_per_second: u64) {
        // The limit keeps one absurd report from using up the precision of the clock.
        self.cost_per_second = cost_per_second.min(u32::MAX.into()) as f64;
    }
}

// === impl ReplicaLoad ===

impl ReplicaLoad {
    pub(crate) fn new(model: CostModel) -> Self {
        Self { model, cost: 0, started_at: 0, pieces_by_prompt: HashMap::new() }
    }

    /// Returns the work clock at which the replica will be idle.
    pub(crate) fn ends_at(&self) -> u64 {
        self.started_at.saturating_add(self.cost)
    }

    /// Returns the cost that a piece would add.
    pub(crate) fn added_cost(&self, work: PieceWork) -> u64 {
        work.size.cost(self.model).saturating_sub(self.saved_cost(work))
    }

    /// Returns the cost of a piece's prompt if another piece has it too, and otherwise 0.
    pub(crate) fn saved_cost(&self, work: PieceWork) -> u64 {
        match work.prompt {
            Some(prompt) if self.pieces_by_prompt.contains_key(&prompt) => self.model.cost(0..prompt.tokens),
            _ => 0,
        }
    }

    pub(crate) fn add(&mut self, clock: u64, work: PieceWork) {
        if self.cost == 0 {
            self.started_at = clock;
        }
        self.cost += self.added_cost(work);
        if let Some(prompt) = work.prompt {
            *self.pieces_by_prompt.entry(prompt).or_default() += 1;
        }
    }

    pub(crate) fn remove(&mut self, clock: u64, work: PieceWork) {
        if let Some(prompt) = work.prompt
            && let Some(pieces) = self.pieces_by_prompt.remove(&prompt)
            && pieces > 1
        {
            self.pieces_by_prompt.insert(prompt, pieces - 1);
        }
        self.cost = self.cost.saturating_sub(self.added_cost(work));
        self.started_at = clock;
    }
}
