//! Fails waiting conversations that are longer than any replica holds.
//!
//! A gateway refuses most of them when it tokenizes. The others arrive before a replica has told its limit, or lose the
//! replica that held them. They wait while no replica accepts work, or while that one may be restarting.

use protocol::PieceId;

use super::Core;
use crate::ledger::TrackedPiece;
use crate::{CoreAction, ScoringFailure, Time};

// === impl Core ===

impl Core {
    /// Fails the conversations of each tenant's next pieces that no replica holds.
    pub(super) fn fail_too_long(&mut self, now: Time, actions: &mut Vec<CoreAction>) {
        for kind in self.queue_kinds() {
            let has_exceeded = |piece: &PieceId| self.exceeded_limit(*piece).is_some();
            let pieces = self.next_pieces(kind).filter(has_exceeded);
            let tenants: Vec<_> =
                pieces.filter_map(|piece| Some(self.ledger.queue_key(piece)?.tenant.clone())).collect();

            for tenant in tenants {
                while let Some(piece) = self.peek_tenant(kind, &tenant).map(|next| next.piece)
                    && let Some(limit) = self.exceeded_limit(piece)
                {
                    self.fail_longer_than(now, piece, limit, actions);
                }
            }
        }
    }

    /// Returns the longest conversation that a replica for the piece holds, if the piece has a longer one.
    fn exceeded_limit(&self, piece: PieceId) -> Option<u64> {
        let tokens = self.ledger.piece(piece)?.needs().max_conversation_tokens;
        if tokens <= self.membership.required_tokens() {
            return None;
        }

        let version = self.ledger.version(piece).or(self.fleet.served())?;
        self.membership.max_tokens(version).filter(|limit| *limit < tokens)
    }

    /// Fails the conversations of a waiting piece that exceed the limit. The others go on waiting.
    fn fail_longer_than(&mut self, now: Time, piece: PieceId, limit: u64, actions: &mut Vec<CoreAction>) {
        let Some(queue_key) = self.ledger.queue_key(piece).cloned() else { return };
        self.queue_for_piece(piece).remove(piece, &queue_key);
        self.forget_preference(piece);

        let failure = ScoringFailure::TooLong { limit };
        for id in self.ledger.take_longer_than(piece, limit) {
            self.answer_conversation(now, id, Err(failure.clone()), actions);
        }

        match self.ledger.piece(piece).map(TrackedPiece::size) {
            Some(size) if size.conversations > 0 => {
                self.queue_for_piece(piece).put_back(piece, &queue_key, size.tokens)
            }
            _ => drop(self.remove_piece(now, piece, &failure)),
        }
    }
}
