//! Sends waiting pieces to replicas, and reports demand to them.
//!
//! A request stays with the version that it began with, so that its scores can be compared. When another version is
//! served, the waiting pieces of such requests move to a queue of their own, and only replicas of their version get
//! them. Requests for a generation that is not served wait there as well. If no replica of that version is left, a
//! request without scores begins again with the version that is served.

use std::time::Duration;

use protocol::{Demand, PieceId};

use crate::gateway::Core;
use crate::ledger::{Piece, RequestProgress};
use crate::routing::{PieceNeeds, signed};
use crate::{CoreAction, FairQueue, ReplicaId, ScoringFailure, TenantId, Time, Version};

/// One of the two queues of a core.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Line {
    /// The queue for replicas of the version that is served.
    Served,
    /// The queue of pieces whose request began with another version.
    Bound,
}

/// Interval at which demand is reported again to replicas.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// A piece can be urgent if it is at most a step divided by this.
const URGENT_DIVISOR: u64 = 8;

// === impl Line ===

impl Line {
    const ALL: [Self; 2] = [Self::Served, Self::Bound];

    /// Returns the queue for pieces of a request that began with the version `began`.
    pub(super) fn of(began: Option<&Version>, served: Option<&Version>) -> Self {
        if began.is_none() || began == served { Self::Served } else { Self::Bound }
    }
}

// === impl Core ===

impl Core {
    fn line(&self, line: Line) -> &FairQueue<PieceId> {
        match line {
            Line::Served => &self.queue,
            Line::Bound => &self.bound,
        }
    }

    pub(super) fn line_mut(&mut self, line: Line) -> &mut FairQueue<PieceId> {
        match line {
            Line::Served => &mut self.queue,
            Line::Bound => &mut self.bound,
        }
    }

    /// Returns the queue that a piece waits in.
    pub(super) fn queue_of(&mut self, id: PieceId) -> &mut FairQueue<PieceId> {
        self.line_mut(Line::of(self.ledger.version(id), self.fleet.served()))
    }

    /// Serves a version from now on. The waiting pieces of requests that have begun stay with their version.
    pub(super) fn serve(&mut self, version: Option<Version>) {
        let before = self.fleet.served().cloned();
        if before == version {
            return;
        }
        for (id, began) in self.ledger.waiting_of_begun() {
            let from = Line::of(Some(&began), before.as_ref());
            self.requeue(id, (from, Line::of(Some(&began), version.as_ref())));
        }
        self.fleet.serve(version);
    }

    /// Moves a waiting piece from one queue to another.
    fn requeue(&mut self, id: PieceId, (from, to): (Line, Line)) {
        let (Some(share), Some(piece)) = (self.ledger.share(id).cloned(), self.ledger.piece(id)) else { return };
        let tokens = piece.size().tokens;
        if from != to {
            self.line_mut(from).remove(id, &share);
            self.line_mut(to).put_back(id, &share, tokens);
            self.unreported.insert(share.tenant);
        }
    }

    /// Sends pieces in the order of their queue as long as a replica has room.
    pub(super) fn send(&mut self, now: Time, actions: &mut Vec<CoreAction>) {
        for line in Line::ALL {
            while let Some(id) = self.line(line).first() {
                if line == Line::Bound && self.is_left_behind(id) {
                    self.begin_again(now, id, actions);
                } else if !self.send_piece(now, (line, id), actions) {
                    break;
                }
            }
        }
    }

    /// Sends the first piece of a queue, or drops its request. Returns false if no replica has room for it.
    fn send_piece(&mut self, now: Time, (line, id): (Line, PieceId), actions: &mut Vec<CoreAction>) -> bool {
        let Some(mut wanted) = self.ledger.piece(id).map(Piece::wanted) else { return false };
        let replica = match (line, self.ledger.version(id)) {
            (Line::Bound, Some(version)) => self.fleet.choose_of(version, wanted),
            _ => {
                wanted.urgent = self.queue.is_behind() && wanted.tokens <= self.step_tokens() / URGENT_DIVISOR;
                self.fleet.choose(wanted)
            }
        };
        let Some(replica) = replica else { return false };
        if self.give_up(now, id, actions) {
            return true;
        }
        let is_sent = self.dispatch(now, (id, replica), wanted, actions);
        if is_sent {
            self.line_mut(line).pop();
        }
        is_sent
    }

    /// Sends a piece to a replica. Returns false if there is no link to it.
    fn dispatch(
        &mut self,
        now: Time,
        (id, replica): (PieceId, ReplicaId),
        wanted: PieceNeeds,
        actions: &mut Vec<CoreAction>,
    ) -> bool {
        let Some(link) = self.membership.link(replica) else { return false };
        let Some(version) = self.fleet.announced(replica).map(|it| &it.version) else { return false };
        let Some((request, piece)) = self.ledger.send(now, id, (replica, version), wanted.urgent) else { return false };
        self.fleet.sent(now, replica, wanted);
        actions.push(CoreAction::Send { link, request, piece });
        true
    }

    /// Drops the request of a piece that is about to be sent if none of it was sent yet, and it cannot finish by its
    /// deadline or an earlier row of its lane could not. Returns true if the request was dropped.
    fn give_up(&mut self, now: Time, id: PieceId, actions: &mut Vec<CoreAction>) -> bool {
        let Some(progress) = self.ledger.call(id).filter(|progress| !progress.is_begun) else { return false };
        let follows_skipped = self.skipped_until.get(&progress.lane).is_some_and(|until| progress.deadline <= *until);
        if !follows_skipped {
            let Some(wait) = self.wait_beyond_deadline(now, id, progress) else { return false };
            self.skip_later_rows(now, progress, wait);
        }

        let answers = self.drop_request(now, progress.request, &ScoringFailure::DeadlineExceeded, actions);
        actions.extend(answers);
        true
    }

    /// Returns the time that the request of a piece would take from now if that exceeds its deadline. Computing it would
    /// be a waste. It may try regardless if nothing else is held.
    fn wait_beyond_deadline(&self, now: Time, id: PieceId, progress: RequestProgress) -> Option<Duration> {
        let held = self.fleet.tokens() + self.queue.tokens();
        if held <= progress.left {
            return None;
        }

        // the last piece is answered together with its whole step, which has no more tokens than are held
        let step = self.step_tokens().min(held);
        let before = || step + self.ledger.share(id).map_or(0, |share| self.queue.meanwhile(share, progress.left));
        self.late(progress.deadline.since(now), held + step, before)
    }

    /// Keeps later rows from taking the place of a row that is given up, and that would have taken `wait`.
    fn skip_later_rows(&mut self, now: Time, skipped: RequestProgress, wait: Duration) {
        let timeout = skipped.deadline.since(skipped.received);
        // a row that is too large for its whole timeout says nothing about the others
        if !skipped.is_row || self.time_for(skipped.tokens).is_some_and(|alone| alone > timeout) {
            return;
        }

        // rows with time to spare for the skipped one gain nothing from it, and neither do rows that arrive from now on
        let until = (skipped.deadline + wait).min(now + timeout);
        self.skipped_until.retain(|_, until| *until > now);
        self.skipped_until.insert(skipped.lane, until);
    }

    /// Returns true if no replica is left of the version that the request of a piece began with.
    fn is_left_behind(&self, id: PieceId) -> bool {
        self.ledger.version(id).is_some_and(|version| !self.membership.has(version))
    }

    /// Lets a request begin again with the version that is served, if it has no scores yet and was not requested for a
    /// generation. Otherwise its other conversations fail, because their scores could not be compared.
    fn begin_again(&mut self, now: Time, id: PieceId, actions: &mut Vec<CoreAction>) {
        let Some(RequestProgress { request, .. }) = self.ledger.call(id) else { return };
        if self.ledger.is_bound(request) {
            let answers = self.drop_request(now, request, &ScoringFailure::WeightsGone, actions);
            return actions.extend(answers);
        }
        for piece in self.ledger.pieces_of(request) {
            self.requeue(piece, (Line::Bound, Line::Served));
        }
        self.ledger.unbind(request);
    }

    /// Handles credits that a replica grants to one tenant. Sends the tenant's pieces that fit, returns unused credits
    /// and reports the remaining demand.
    pub(super) fn use_tenant_credits(
        &mut self,
        now: Time,
        replica: ReplicaId,
        (tenant, tokens): (&TenantId, i64),
        actions: &mut Vec<CoreAction>,
    ) {
        let Some(link) = self.membership.link(replica) else { return };
        let Some(version) = self.fleet.announced(replica).map(|it| it.version.clone()) else { return };
        let line = Line::of(Some(&version), self.fleet.served());
        let mut unused = u64::try_from(tokens).unwrap_or_default();
        let mut demand = Demand { tenant: tenant.as_str().into(), weight: 1, ..Demand::default() };
        while let Some((id, ..)) = self.line(line).next_of(tenant) {
            if line == Line::Bound && self.ledger.version(id) != Some(&version) {
                break;
            }
            if self.give_up(now, id, actions) {
                continue;
            }
            let Some(wanted) = self.ledger.piece(id).map(Piece::wanted) else { break };
            if line == Line::Served && !self.fleet.takes(replica, wanted.avoid) {
                break;
            }
            if wanted.tokens > unused {
                demand = self.demand(line, tenant).unwrap_or(demand);
                break;
            }
            if !self.dispatch(now, (id, replica), wanted, actions) {
                break;
            }
            self.line_mut(line).pop_of(tenant);
            unused -= wanted.tokens;
        }
        self.fleet.grant(now, replica, -signed(unused));
        actions.push(CoreAction::Ask { link, demand: Demand { unused, ..demand } });
    }

    /// Reports demand to replicas. New pieces are reported at once. All waiting tenants are reported again every
    /// [`REPORT_INTERVAL`], because a replica that was told before may be gone.
    pub(super) fn ask(&mut self, now: Time, actions: &mut Vec<CoreAction>) {
        if now >= self.next_report && self.waits() {
            self.next_report = now + REPORT_INTERVAL;
            self.unreported.extend(self.queue.tenants().chain(self.bound.tenants()).cloned());
        }
        for tenant in std::mem::take(&mut self.unreported) {
            for line in Line::ALL {
                self.ask_for(line, &tenant, actions);
            }
        }
    }

    /// Reports the demand of a tenant in one queue to the replicas that can compute its next piece.
    fn ask_for(&mut self, line: Line, tenant: &TenantId, actions: &mut Vec<CoreAction>) {
        let Some((id, ..)) = self.line(line).next_of(tenant) else { return };
        let Some(wanted) = self.ledger.piece(id).map(Piece::wanted) else { return };
        let Some(demand) = self.demand(line, tenant) else { return };
        let replicas = match (line, self.ledger.version(id)) {
            (Line::Bound, Some(version)) => self.fleet.open_of(version).collect(),
            _ => self.fleet.ask(wanted),
        };
        for replica in replicas {
            let Some(link) = self.membership.link(replica) else { continue };
            actions.push(CoreAction::Ask { link, demand: demand.clone() });
        }
    }

    /// Returns true if pieces wait.
    pub(super) fn waits(&self) -> bool {
        Line::ALL.iter().any(|line| self.line(*line).pieces() > 0)
    }

    /// Returns the demand of a tenant in one queue; None if nothing waits.
    fn demand(&self, line: Line, tenant: &TenantId) -> Option<Demand> {
        let (id, weight, tokens) = self.line(line).next_of(tenant)?;
        let next = self.ledger.piece(id)?.size().tokens;
        let RequestProgress { tokens: call, is_begun: begun, .. } = self.ledger.call(id)?;
        Some(Demand {
            tenant: tenant.as_str().into(),
            weight: weight.get(),
            tokens,
            next_tokens: next,
            request_tokens: call,
            is_begun: begun,
            unused: 0,
        })
    }
}
