//! Takes overdue pieces back from slow replicas, so that others compute them.
//!
//! The piece is withdrawn and gets a new attempt, so a late answer of the slow replica is discarded. All replicas of a
//! version compute the same bits, so it does not matter which one answers.

use protocol::PieceId;

use super::Core;
use crate::{CoreAction, ReplicaId, Time};

/// Maximum number of times that a piece is moved. It must stay somewhere if all replicas have become slow.
const MAX_MOVES: u32 = 3;

// === impl Core ===

impl Core {
    /// Compares the speeds of the replicas, lets the slow ones rest, and queues their overdue pieces again.
    pub(super) fn review_speeds(&mut self, now: Time, actions: &mut Vec<CoreAction>) {
        let reviews = self.speeds.review(now, &self.fleet.open_replicas());
        for review in &reviews {
            self.fleet.set_resting(review.id, review.resting_slowdown);
        }

        for review in reviews.iter().filter(|review| review.is_overdue) {
            for piece in self.ledger.pieces_at(review.id) {
                if self.should_move(piece, review.id) {
                    self.withdraw_and_queue(piece, review.id, actions);
                }
            }
        }
    }

    fn should_move(&self, id: PieceId, from: ReplicaId) -> bool {
        let (Some(piece), Some(needs)) = (self.ledger.piece(id), self.piece_needs(id)) else { return false };

        // A long conversation loses the steps that it has had, which one late step does not justify.
        if self.is_long(id) && self.speeds.measured_slowdown(from).is_none() {
            return false;
        }
        piece.moves() < MAX_MOVES && self.fleet.is_better_elsewhere(from, needs)
    }

    fn withdraw_and_queue(&mut self, id: PieceId, from: ReplicaId, actions: &mut Vec<CoreAction>) {
        let Some(link) = self.membership.link_to(from) else { return };
        let Some(tag) = self.ledger.record_move(id) else { return };
        let Some(assignment) = self.ledger.take_back(id) else { return };

        self.fleet.record_returned(from, assignment.work);
        self.moved_tokens += assignment.work.size.tokens;
        self.queue_again(id);
        actions.push(CoreAction::Withdraw { link, tag });
    }
}
