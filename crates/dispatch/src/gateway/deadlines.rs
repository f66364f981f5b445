//! Predicts if a request will miss its deadline, so that no time is spent on computing it.
//!
//! A request is judged when it is admitted, and again before its first piece is sent. A request that is alone in the
//! gateway may always try. Work is measured by its cost, which has the share of attention.

use std::time::Duration;

use protocol::PieceId;

use super::Core;
use crate::admission::is_predictable;
use crate::ledger::RequestProgress;
use crate::work_size::WorkSize;
use crate::{AdmissionError, CoreAction, FairQueue, QueueKey, ScoringFailure, ScoringRequest, Time};

/// A deadline within this time is judged even if no request has waited yet.
const MIN_HORIZON: Duration = Duration::from_secs(30);

// === impl Core ===

impl Core {
    /// Refuses a new request of this size if it is expected to miss its deadline.
    pub(super) fn check_deadline(
        &self,
        now: Time,
        request: &ScoringRequest,
        size: WorkSize,
    ) -> Result<(), AdmissionError> {
        let time_left = request.deadline.since(now);
        if time_left.is_zero() {
            return Err(AdmissionError::Deadline { left: time_left, wait: Duration::ZERO, retry_after: None });
        }

        // A row is judged only at its turn: the estimate may improve before the next row of its lane arrives.
        if request.is_row || self.held_tokens() == 0 || !self.may_predict(now, now, request.deadline) {
            return Ok(());
        }

        let until_done = || self.served_queue.tokens_until_done(&QueueKey::for_request(request), size.tokens);
        let queued_ahead = || self.queued_cost(until_done().saturating_sub(size.tokens), WorkSize::default());
        let cost = self.drain_rate.cost_of(size);
        let Some(wait) = self.wait_if_longer_than(time_left, cost, queued_ahead) else { return Ok(()) };

        let could_finish_alone = self.drain_rate.predict(cost).is_none_or(|alone| alone <= time_left);
        let retry_after = could_finish_alone.then(|| wait.saturating_sub(time_left));
        Err(AdmissionError::Deadline { left: time_left, wait, retry_after })
    }

    /// Fails the request of a piece that is about to be sent, if none of it was sent yet, and it cannot finish by its
    /// deadline or an earlier row of its lane could not. Returns true if the request has failed.
    pub(super) fn give_up_if_late(&mut self, now: Time, piece: PieceId, actions: &mut Vec<CoreAction>) -> bool {
        let Some(progress) = self.ledger.progress(piece).filter(|progress| !progress.is_begun) else { return false };

        let follows_skipped = self.skipped_until.get(&progress.lane).is_some_and(|until| progress.deadline <= *until);
        if !follows_skipped {
            let Some(wait) = self.wait_beyond_deadline(now, piece, progress) else { return false };
            self.skip_later_rows(now, progress, wait);
        }

        self.fail_request(now, progress.request, &ScoringFailure::DeadlineExceeded, actions);
        true
    }

    /// Returns the time that the request of a piece would take from now, if that exceeds its deadline.
    fn wait_beyond_deadline(&self, now: Time, piece: PieceId, progress: RequestProgress) -> Option<Duration> {
        let held = self.held_tokens();
        let size = progress.remaining;
        if held <= size.tokens || !self.may_predict(now, progress.received, progress.deadline) {
            return None;
        }

        // The last piece is answered together with its whole step, which has no more tokens than are held.
        let last_step = self.step_tokens().min(held);
        let queued_ahead = || {
            let queue_key = self.ledger.queue_key(piece);
            let until_done = queue_key.map_or(0, |key| self.served_queue.with_other_tenants(key, size.tokens));
            last_step + self.queued_cost(until_done.saturating_sub(size.tokens), size)
        };
        self.wait_if_longer_than(progress.deadline.since(now), self.drain_rate.cost_of(size), queued_ahead)
    }

    fn may_predict(&self, now: Time, received: Time, deadline: Time) -> bool {
        let waited = now.since(self.ledger.most_urgent_admitted_at().unwrap_or(now).min(received));
        deadline.since(now) <= MIN_HORIZON || is_predictable(deadline.since(now), waited)
    }

    /// Keeps later rows from taking the place of a row that is given up, and that would have taken `wait`.
    fn skip_later_rows(&mut self, now: Time, skipped: RequestProgress, wait: Duration) {
        let timeout = skipped.deadline.since(skipped.received);
        let cost = self.drain_rate.cost_of(skipped.remaining);
        // A row that is too large for its whole timeout says nothing about the others.
        if !skipped.is_row || self.drain_rate.predict(cost).is_some_and(|alone| alone > timeout) {
            return;
        }

        // Rows with time to spare for the skipped one gain nothing from it. Neither do rows that arrive from now on.
        let until = (skipped.deadline + wait).min(now + timeout);
        self.skipped_until.retain(|_, until| *until > now);
        self.skipped_until.insert(skipped.lane, until);
    }

    /// Returns the time to compute a request with this cost, the work at replicas ahead of it, and the cost that is
    /// `queued_ahead`, if that exceeds `time_left`.
    ///
    /// Counting the queued tokens visits all tenants. So it is done only if time is short for an upper bound of the sum.
    fn wait_if_longer_than(
        &self,
        time_left: Duration,
        cost: u64,
        queued_ahead: impl FnOnce() -> u64,
    ) -> Option<Duration> {
        let sent = self.ledger.sent_work();
        let step_tokens = self.step_tokens();
        let max_cost = self.drain_rate.cost_of(self.admission.held() + sent.total()) + step_tokens + cost;
        if self.drain_rate.predict(max_cost)? <= time_left {
            return None;
        }

        // A long conversation ends its step, and then takes turns with the request.
        let sent_ahead = sent.cost_ahead(self.drain_rate.cost_model, step_tokens + cost);
        let wait = self.drain_rate.predict((sent_ahead + cost).saturating_add(queued_ahead()))?;
        (wait > time_left).then_some(wait)
    }

    /// Returns the cost of this many waiting tokens, by the average of those that are not in `except`.
    fn queued_cost(&self, tokens: u64, except: WorkSize) -> u64 {
        let keys = self.admission.held().keys.saturating_sub(self.ledger.sent_work().total().keys + except.keys);
        let waiting_tokens = self.queues().map(FairQueue::tokens).sum::<u64>().saturating_sub(except.tokens);

        let share = (tokens as f64 / waiting_tokens.max(1) as f64).min(1.0);
        self.drain_rate.cost_model.cost_with_keys(tokens, (keys as f64 * share) as u64)
    }

    /// Returns the tokens that are at replicas, or wait for replicas of the served version.
    fn held_tokens(&self) -> u64 {
        self.fleet.sent_tokens() + self.served_queue.tokens()
    }
}
