//! Finishes the work of requests: turns the replies of replicas into scores, retries what has failed, and answers
//! conversations that cannot be scored.

use std::sync::Arc;

use protocol::{Disagreement, Expected, Partials, PieceId, ReplicaAnswer, Reply, Tag, add_up};

use super::Core;
use crate::ledger::{ConversationId, Released};
use crate::replica::Announcement;
use crate::work_size::WorkSize;
use crate::{ComputedScore, CoreAction, ReplicaId, RequestId, ScoringFailure, ScoringOutcome, Time};

/// Maximum number of attempts for a score that is not finite. The same weights give the same bits, so a second attempt
/// is enough to tell a faulty replica from such an input.
const MAX_NOT_FINITE_ATTEMPTS: u32 = 2;

// === replies of replicas ===

impl Core {
    /// Handles the answers of a replica, and records if it has failed.
    pub(super) fn handle_answers(
        &mut self,
        now: Time,
        replica: ReplicaId,
        answers: Vec<ReplicaAnswer>,
        actions: &mut Vec<CoreAction>,
    ) {
        let Some(announcement) = self.fleet.announcement(replica).cloned() else { return };
        let mut has_scored = false;
        let mut has_failed = false;

        for ReplicaAnswer { tag, conversation, reply } in answers {
            if !self.ledger.expects(replica, tag, conversation) {
                self.discarded_answers += 1;
                continue;
            }

            let id = ConversationId { piece: tag.piece, index: conversation };
            match add_up_reply(&announcement, self.ledger.adapter(id.piece), self.ledger.read_positions(id), reply) {
                Ok(score) => {
                    has_scored = true;
                    self.blame_earlier_not_finite(now, id, replica);
                    self.answer_conversation(now, id, Ok(score), actions);
                }
                Err(failure) => {
                    if failure == ScoringFailure::Unavailable {
                        self.fleet.drain(replica);
                    }
                    has_failed |= counts_against_replica(&failure);

                    if self.may_retry(tag, &failure) {
                        self.ledger.mark_failed(id, is_not_finite(&failure));
                    } else {
                        self.answer_conversation(now, id, Err(failure), actions);
                    }
                }
            }

            if self.ledger.is_attempt_complete(id.piece) {
                self.end_attempt(now, id.piece, actions);
            }
        }

        if has_failed {
            self.fleet.record_failure(now, replica);
        } else if has_scored {
            self.fleet.record_success(replica);
        }
        self.fleet.record_progress(now, replica);
        self.report_if_idle(replica, actions);
    }

    /// Counts a failure of the replica that had no finite score for a conversation, now that another one has one.
    fn blame_earlier_not_finite(&mut self, now: Time, id: ConversationId, scored_by: ReplicaId) {
        if let Some(earlier) = self.ledger.not_finite_at(id)
            && earlier != scored_by
        {
            self.fleet.record_failure(now, earlier);
        }
    }

    fn may_retry(&self, tag: Tag, failure: &ScoringFailure) -> bool {
        let mut max_attempts = self.settings.routing.attempts;
        if is_not_finite(failure) {
            max_attempts = max_attempts.min(MAX_NOT_FINITE_ATTEMPTS);
        }
        self.ledger.piece(tag.piece).is_some_and(|piece| piece.attempts() < max_attempts)
    }

    pub(super) fn answer_conversation(
        &mut self,
        now: Time,
        id: ConversationId,
        result: Result<ComputedScore, ScoringFailure>,
        actions: &mut Vec<CoreAction>,
    ) {
        let counts_as_throughput = result.is_ok() && self.has_served_version(id.piece);
        let Some(released) = self.ledger.answer(now, id, result) else { return };

        self.admission.release(&released.queue_key.tenant, released.size);
        if counts_as_throughput {
            self.drain_rate.record(released.size);
        }
        actions.extend(released.outcomes.into_iter().map(CoreAction::Answer));
    }

    /// Removes a replica. Its pieces are queued again, or answered with a failure if they have no attempts left.
    pub(super) fn remove_replica(&mut self, now: Time, replica: ReplicaId, actions: &mut Vec<CoreAction>) {
        let pieces = self.ledger.pieces_at(replica);
        if !pieces.is_empty() {
            self.fleet.record_failure(now, replica);
        }

        for piece in pieces {
            self.delay_last_attempt(now, piece);
            self.end_attempt(now, piece, actions);
        }
        self.fleet.leave(replica);
        self.speeds.forget(replica);
    }

    /// Keeps a piece from using up its attempts on replicas that stop one after another.
    fn delay_last_attempt(&mut self, now: Time, id: PieceId) {
        let (Some(piece), Some(progress)) = (self.ledger.piece(id), self.ledger.progress(id)) else { return };
        if piece.attempts() > 1 && piece.attempts() + 1 == self.settings.routing.attempts {
            let time_left = progress.stall_timeout.unwrap_or(progress.deadline.since(now));
            self.delayed.insert(id, now + self.settings.routing.longest_pause.min(time_left / 2));
        }
    }

    /// Takes a piece back from its replica. The piece is then done, queued again, or given up.
    fn end_attempt(&mut self, now: Time, id: PieceId, actions: &mut Vec<CoreAction>) {
        let Some(assignment) = self.ledger.take_back(id) else { return };
        self.fleet.record_returned(assignment.replica, assignment.work);

        let Some(piece) = self.ledger.piece(id) else { return };
        let remaining = piece.size();
        if remaining.conversations == 0 {
            // The tails were recorded with their scores. The prefix is left.
            self.drain_rate.record(if self.has_served_version(id) { remaining } else { WorkSize::default() });
        } else if piece.attempts() < self.settings.routing.attempts {
            self.retried_pieces += 1;
            if !self.delayed.contains_key(&id) {
                self.queue_again(id);
            }
            return;
        }

        // Failures of the last attempt are answered already. This answers what the replica did not report on.
        if let Some(released) = self.remove_piece(now, id, &ScoringFailure::Unavailable) {
            actions.extend(released.outcomes.into_iter().map(CoreAction::Answer));
        }
    }

    /// Puts a piece that was taken back at the front of its tenant's queue.
    pub(super) fn queue_again(&mut self, id: PieceId) {
        let (Some(piece), Some(queue_key)) = (self.ledger.piece(id), self.ledger.queue_key(id).cloned()) else {
            return;
        };
        let tokens = piece.size().tokens;
        self.queue_for_piece(id).put_back(id, &queue_key, tokens);
        self.unreported.insert(queue_key.tenant);
    }

    /// Returns true if a piece is computed with the version that is served.
    fn has_served_version(&self, piece: PieceId) -> bool {
        self.ledger.version(piece) == self.fleet.served()
    }
}

// === requests that end early ===

impl Core {
    /// Removes a request, and answers its open conversations with a failure.
    pub(super) fn fail_request(
        &mut self,
        now: Time,
        request: RequestId,
        failure: &ScoringFailure,
        actions: &mut Vec<CoreAction>,
    ) {
        let outcomes = self.remove_request(now, request, failure, actions);
        actions.extend(outcomes.into_iter().map(CoreAction::Answer));
    }

    /// Removes a request whose client has gone. Nobody waits for its answers, so they are dropped.
    pub(super) fn cancel_request(&mut self, now: Time, request: RequestId, actions: &mut Vec<CoreAction>) {
        self.remove_request(now, request, &ScoringFailure::DeadlineExceeded, actions);
    }

    /// Removes all pieces of a request from the queues and from replicas. Returns `failure` for its open conversations.
    fn remove_request(
        &mut self,
        now: Time,
        request: RequestId,
        failure: &ScoringFailure,
        actions: &mut Vec<CoreAction>,
    ) -> Vec<ScoringOutcome> {
        let mut outcomes = Vec::new();
        for piece in self.ledger.pieces_of(request) {
            if !self.ledger.is_sent(piece)
                && let Some(queue_key) = self.ledger.queue_key(piece).cloned()
            {
                self.queue_for_piece(piece).remove(piece, &queue_key);
            }

            let Some(released) = self.remove_piece(now, piece, failure) else { continue };
            if let Some(assignment) = released.assignment
                && let Some(link) = self.membership.link_to(assignment.replica)
            {
                actions.push(CoreAction::Withdraw { link, tag: released.tag });
            }
            outcomes.extend(released.outcomes);
        }
        outcomes
    }

    /// Removes a piece from the ledger, and releases its tokens in admission and at its replica.
    pub(super) fn remove_piece(&mut self, now: Time, piece: PieceId, failure: &ScoringFailure) -> Option<Released> {
        let released = self.ledger.remove(now, piece, failure)?;
        self.forget_preference(piece);

        self.admission.release(&released.queue_key.tenant, released.size);
        if let Some(assignment) = released.assignment {
            self.fleet.record_returned(assignment.replica, assignment.work);
        }
        Some(released)
    }
}

fn is_not_finite(failure: &ScoringFailure) -> bool {
    *failure == ScoringFailure::Disagreement(Disagreement::NotFinite)
}

/// Returns true if a failure is the fault of the replica.
///
/// A replica that declines a piece is shutting down. If a score is not finite although all ranks agree, the weights are
/// the likely cause.
fn counts_against_replica(failure: &ScoringFailure) -> bool {
    !matches!(failure, ScoringFailure::Unavailable | ScoringFailure::RolledBack) && !is_not_finite(failure)
}

/// Adds up the partial results in a replica's reply to a score. The conversation was computed with this `adapter`, and
/// read at this number of `positions` besides its end.
fn add_up_reply(
    announcement: &Announcement,
    adapter: &str,
    positions: usize,
    reply: Reply,
) -> Result<ComputedScore, ScoringFailure> {
    let (rank_steps, partials, tokens, reused_tokens, partial_reads) = match reply {
        Reply::Computed { ranks, partials, tokens, reused_tokens, reads } => {
            (ranks, partials, tokens, reused_tokens, reads)
        }
        Reply::Failed(problem) => return Err(ScoringFailure::Replica(problem)),
        Reply::Declined => return Err(ScoringFailure::Unavailable),
        Reply::RolledBack => return Err(ScoringFailure::RolledBack),
    };
    if partial_reads.len() != positions {
        let returned = partial_reads.len();
        let problem = format!("it returned {returned} of {positions} step scores");
        return Err(ScoringFailure::Replica(problem));
    }

    let expected = Expected {
        ranks: announcement.ranks,
        outputs: announcement.outputs,
        generation: announcement.version.generation,
        epoch: announcement.epoch,
    };
    let sum_ranks = |partials: &Partials| add_up(expected, rank_steps.iter().copied().zip(partials.iter()));

    let (outputs, stamp) = sum_ranks(&partials)?;
    let reads = partial_reads
        .iter()
        .map(|partials| sum_ranks(partials).map(|(outputs, _)| outputs))
        .collect::<Result<_, Disagreement>>()?;

    let fingerprint = announcement.fingerprints.get(adapter).unwrap_or(&announcement.version.fingerprint);
    Ok(ComputedScore {
        critique: None,
        outputs,
        output_names: Arc::clone(&announcement.output_names),
        offered_kinds: Arc::clone(&announcement.offered_kinds),
        reads,
        stamp,
        fingerprint: Arc::clone(fingerprint),
        fingerprints: Arc::clone(&announcement.fingerprints),
        tokens,
        reused_tokens,
        replica: announcement.replica,
    })
}
