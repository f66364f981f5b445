//! The work that is at replicas, for estimates of how long other work waits for it.

use std::collections::BTreeMap;

use protocol::{CostModel, PieceId};

use crate::work_size::WorkSize;

/// The pieces that are at replicas, each with the size at which it was sent.
#[derive(Debug, Default)]
pub(crate) struct SentWork {
    total: WorkSize,
    /// The pieces with a conversation that is longer than a step. Other work is computed between their steps.
    long: BTreeMap<PieceId, WorkSize>,
}

impl SentWork {
    pub(crate) fn insert(&mut self, piece: PieceId, size: WorkSize, is_long: bool) {
        self.total = self.total + size;
        if is_long {
            self.long.insert(piece, size);
        }
    }

    pub(crate) fn remove(&mut self, piece: PieceId, size: WorkSize) {
        self.total = self.total.saturating_sub(size);
        self.long.remove(&piece);
    }

    pub(crate) fn total(&self) -> WorkSize {
        self.total
    }

    /// Returns the cost of the work that is computed ahead of other work. A long piece counts with at most
    /// `max_long_cost`.
    pub(crate) fn cost_ahead(&self, model: CostModel, max_long_cost: u64) -> u64 {
        let later_cost: u64 = self.long.values().map(|size| size.cost(model).saturating_sub(max_long_cost)).sum();
        self.total.cost(model).saturating_sub(later_cost)
    }
}
