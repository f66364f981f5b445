//! The core of a gateway for one model: events in, actions out.
//!
//! Each model has a core of its own, because models share only the registry, and a replica serves one model. A flood of
//! requests for one model does not hold up the others.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use protocol::{Disagreement, Expected, Partials, PieceId, ReplicaAnswer, Reply, add_up};

use crate::admission::{Admission, DrainRate, Size};
use crate::ledger::{Freed, Ledger};
use crate::membership::Membership;
use crate::queue::FairQueue;
use crate::replica::Announcement;
use crate::request::PieceRange;
use crate::routing::Fleet;
use crate::sending::Line;
use crate::{
    AdmissionError, ComputedScore, CoreAction, Event, LaneId, NoLink, QueueLimits, ReplicaId, ReplicaView, RequestId,
    Routing, ScoringFailure, ScoringRequest, TenantId, Terms, Time, Version,
};

/// Settings of a core.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// Maximum amount of work held at a time.
    pub limits: QueueLimits,
    /// Rules for choosing replicas.
    pub routing: Routing,
    /// Tokens per step, until a replica has reported its own.
    pub step_tokens: u64,
}

/// The core: follows replicas, admits requests, queues them, sends them to replicas and answers them.
#[derive(Debug)]
pub struct Core {
    settings: Settings,
    pub(super) membership: Membership,
    admission: Admission,
    pub(super) queue: FairQueue<PieceId>,
    /// Pieces whose request began with a version that is not served any more.
    pub(super) bound: FairQueue<PieceId>,
    pub(super) ledger: Ledger,
    pub(super) fleet: Fleet,
    rate: DrainRate,
    /// Tenants with new pieces that no replica has been told about, and the time of the next report for all tenants.
    pub(super) unreported: BTreeSet<TenantId>,
    pub(super) next_report: Time,
    /// Lanes with a row that was given up. Their rows with a deadline up to this time are given up too.
    pub(super) skipped_until: HashMap<LaneId, Time>,
    /// Time of the last event.
    last: Time,
    discarded: u64,
    retried: u64,
}

/// Statistics of a core.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct CoreStats {
    /// Requests without a complete answer.
    pub requests: usize,
    /// Conversations without an answer.
    pub conversations: u64,
    /// Tokens held for them.
    pub tokens: u64,
    /// Tokens that wait for credits.
    pub waiting_tokens: u64,
    /// Pieces that wait for credits.
    pub waiting_pieces: usize,
    /// Tokens sent to replicas and not answered.
    pub sent_tokens: u64,
    /// Unused credits of all replicas.
    pub credits: i64,
    /// Tokens computed per second of busy time.
    pub tokens_per_second: Option<f64>,
    /// Replica answers discarded since the start, because nothing waited for them.
    pub discarded: u64,
    /// Pieces sent again since the start.
    pub retried: u64,
}

/// Maximum time between two events while replicas have work. A tick fills the gap.
const MAX_EVENT_GAP: Duration = Duration::from_secs(1);
/// Delay of an event beyond which the process, or its machine, is taken to have been paused.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);

/// The waiting pieces of one tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TenantBacklog<'a> {
    /// The tenant.
    pub tenant: &'a TenantId,
    /// Number of tokens.
    pub tokens: u64,
    /// Number of pieces.
    pub pieces: usize,
    /// Time since the oldest piece was admitted.
    pub oldest: Duration,
}

// === impl Core ===

impl Core {
    /// Creates a core without replicas or requests.
    pub fn new(settings: Settings, terms: Terms) -> Self {
        Self {
            settings,
            membership: Membership::new(terms),
            admission: Admission::new(settings.limits),
            queue: FairQueue::new(settings.step_tokens / 2),
            bound: FairQueue::new(settings.step_tokens / 2),
            ledger: Ledger::default(),
            fleet: Fleet::new(settings.routing),
            rate: DrainRate::default(),
            unreported: BTreeSet::new(),
            next_report: Time::default(),
            skipped_until: HashMap::new(),
            last: Time::default(),
            discarded: 0,
            retried: 0,
        }
    }

    /// Handles an event at the time `now` and returns the actions to carry out, in this order. `now` must not go back.
    #[must_use]
    pub fn handle(&mut self, now: Time, event: Event) -> Vec<CoreAction> {
        let mut actions = Vec::new();
        self.exclude_pause(now);
        // time spent waiting for credits is busy time: replicas are computing for other gateways
        let waits = self.queue.pieces() > 0 && self.fleet.step_tokens().is_some();
        // work for other versions tells nothing about the one that is served
        self.rate.advance(now, waits || self.fleet.served_tokens() > 0);
        // half a step, so that one piece of a huge request fills a turn
        self.queue.set_turn(self.step_tokens() / 2);
        self.expire(now, &mut actions);
        match event {
            Event::Admit(request) => self.admit(now, &request, &mut actions),
            Event::Cancel(request) => {
                drop(self.drop_request(now, request, &ScoringFailure::DeadlineExceeded, &mut actions))
            }
            Event::Registry(news) => {
                for replica in self.membership.apply_change(now, news, &mut actions) {
                    self.leave(now, replica, &mut actions);
                }
            }
            Event::Welcomed { link, welcome } => {
                let lost = self.membership.at(link);
                match self.membership.welcomed(now, link, welcome, &mut actions) {
                    Some(announced) => self.fleet.join(now, announced),
                    None => lost.into_iter().for_each(|replica| self.leave(now, replica, &mut actions)),
                }
            }
            Event::Draining(link) => self.membership.drain(link).into_iter().for_each(|it| self.fleet.drain(it)),
            Event::Ended { link, why } => {
                if let Some(replica) = self.membership.ended(now, link, why, &mut actions) {
                    self.leave(now, replica, &mut actions);
                }
            }
            Event::Granted { link, tenant, tokens } => {
                if let Some(replica) = self.membership.at(link) {
                    self.fleet.grant(now, replica, tokens);
                    tenant
                        .into_iter()
                        .for_each(|tenant| self.use_tenant_credits(now, replica, (&tenant, tokens), &mut actions));
                }
            }
            Event::Answered { link, answers } => match self.membership.at(link) {
                Some(from) => self.answered(now, from, answers, &mut actions),
                None => self.discarded += answers.len() as u64,
            },
            Event::Tick => {}
        }
        if let Some(serving) = self.membership.elect().cloned() {
            self.serve(serving.version.clone());
            actions.push(CoreAction::Serving(serving));
        }
        self.send(now, &mut actions);
        self.ask(now, &mut actions);
        actions
    }

    /// Returns the time at which to send an [`Event::Tick`] if no event happens before.
    pub fn wakes_at(&self) -> Option<Time> {
        let (deadline, dial) = (self.ledger.next_deadline(), self.membership.wakes_at());
        let next_report = self.waits().then_some(self.next_report);
        let beat = (self.fleet.tokens() > 0).then(|| self.last + MAX_EVENT_GAP);
        let replicas = self.fleet.wakes_at().into_iter().chain(beat);
        deadline.into_iter().chain(dial).chain(replicas).chain(next_report).min()
    }

    /// Excludes time in which the process was paused from the throughput and from stall timeouts. In that time replicas
    /// were neither slow nor stalled.
    fn exclude_pause(&mut self, now: Time) {
        if self.wakes_at().is_some_and(|due| now.since(due) > PAUSE_THRESHOLD) {
            let paused = now.since(self.last);
            self.rate.skip(paused);
            self.fleet.skip(paused);
        }
        self.last = now;
    }

    /// Returns all known replicas, those of other models included.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaView> {
        self.membership.replicas()
    }

    /// Returns the generation that operators have promoted.
    pub fn promoted(&self) -> Option<u64> {
        self.membership.promoted()
    }

    /// Returns current statistics.
    pub fn stats(&self) -> CoreStats {
        let Size { tokens, conversations } = self.admission.held();
        CoreStats {
            requests: self.ledger.requests(),
            conversations,
            tokens,
            waiting_tokens: self.queue.tokens() + self.bound.tokens(),
            waiting_pieces: self.queue.pieces() + self.bound.pieces(),
            sent_tokens: self.fleet.tokens(),
            credits: self.fleet.balance(),
            tokens_per_second: self.rate.per_second(),
            discarded: self.discarded,
            retried: self.retried,
        }
    }

    /// Returns the waiting pieces by tenant.
    pub fn waiting(&self, now: Time) -> impl Iterator<Item = TenantBacklog<'_>> {
        let age = move |piece| self.ledger.admitted(piece).map_or(Duration::ZERO, |admitted| now.since(admitted));
        self.queue.by_tenant().map(move |(tenant, backlog)| TenantBacklog {
            tenant,
            tokens: backlog.tokens,
            pieces: backlog.pieces,
            oldest: backlog.oldest.map_or(Duration::ZERO, age),
        })
    }

    pub(super) fn step_tokens(&self) -> u64 {
        self.fleet.step_tokens().unwrap_or(self.settings.step_tokens)
    }

    // --- requests ---

    fn admit(&mut self, now: Time, request: &ScoringRequest, actions: &mut Vec<CoreAction>) {
        match self.check(now, request) {
            Ok((version, cuts, size)) => {
                self.admission.hold(&request.tenant, size);
                let share = request.share();
                let line = Line::of(version.as_ref(), self.fleet.served());
                let pieces = self.ledger.open(now, request, version, cuts);
                self.line_mut(line).push(&pieces, &share);
                self.unreported.insert(share.tenant);
            }
            Err(refusal) => actions.push(CoreAction::Refuse { request: request.id, refusal }),
        }
    }

    /// Checks a request. Returns the version that it was requested for, its parts and its size.
    fn check(
        &self,
        now: Time,
        request: &ScoringRequest,
    ) -> Result<(Option<Version>, Vec<PieceRange>, Size), AdmissionError> {
        if self.ledger.knows(request.id) {
            return Err(AdmissionError::Duplicate);
        }
        request.check(self.admission.limits().longest)?;
        let version =
            |generation| self.membership.of_generation(generation).ok_or(AdmissionError::NotLoaded(generation));
        let version = request.generation.map(version).transpose()?.cloned();
        let cuts = request.cut(self.step_tokens());
        let tokens = cuts.iter().map(|cut| cut.tokens).sum();
        let size = Size { tokens, conversations: request.conversations() };
        self.admission.check(&request.tenant, size, &self.rate)?;
        self.check_deadline(now, request, tokens)?;
        Ok((version, cuts, size))
    }

    /// Refuses a request that is expected to miss its deadline. It is admitted regardless if nothing else is held.
    fn check_deadline(&self, now: Time, request: &ScoringRequest, tokens: u64) -> Result<(), AdmissionError> {
        let left = request.deadline.since(now);
        if left.is_zero() {
            return Err(AdmissionError::Deadline { left, wait: Duration::ZERO, retry_after: None });
        }
        // a row is judged at its turn: the estimate may improve before the next row of its lane arrives
        if request.is_row {
            return Ok(());
        }

        let held = self.fleet.tokens() + self.queue.tokens();
        let before = || self.queue.ahead_of(&request.share(), tokens);
        match self.late(left, held + tokens, before).filter(|_| held > 0) {
            None => Ok(()),
            Some(wait) => {
                let possible = self.time_for(tokens).is_none_or(|wait| wait <= left);
                Err(AdmissionError::Deadline { left, wait, retry_after: possible.then(|| wait.saturating_sub(left)) })
            }
        }
    }

    /// Returns the time until some tokens are computed if it exceeds `left`. It covers the tokens at replicas and those
    /// that go `before` the last one. `before` is evaluated only if time is short for `all` held tokens.
    pub(super) fn late(&self, left: Duration, all: u64, before: impl FnOnce() -> u64) -> Option<Duration> {
        let late = |tokens: u64| self.time_for(tokens).filter(|&wait| wait > left);
        late(all)?;
        late(self.fleet.tokens().saturating_add(before()))
    }

    /// Returns the estimated time to compute `tokens`; None until the throughput is reliable.
    pub(super) fn time_for(&self, tokens: u64) -> Option<Duration> {
        if self.rate.is_settled() { self.rate.time_for(tokens as f64) } else { None }
    }

    fn expire(&mut self, now: Time, actions: &mut Vec<CoreAction>) {
        while let Some(request) = self.ledger.expired(now) {
            let answers = self.drop_request(now, request, &ScoringFailure::DeadlineExceeded, actions);
            actions.extend(answers);
        }
        for replica in self.fleet.stalled(now) {
            self.membership.hang_up(now, replica, NoLink::Stalled, actions);
            self.leave(now, replica, actions);
        }
        self.membership.redial(now, actions);
    }

    /// Removes a request with all of its pieces. Returns answers with this failure for its open conversations.
    pub(super) fn drop_request(
        &mut self,
        now: Time,
        request: RequestId,
        failure: &ScoringFailure,
        actions: &mut Vec<CoreAction>,
    ) -> Vec<CoreAction> {
        let mut answers = Vec::new();
        for piece in self.ledger.pieces_of(request) {
            if let Some(share) = self.ledger.share(piece).cloned().filter(|_| !self.ledger.is_sent(piece)) {
                self.queue_of(piece).remove(piece, &share);
            }
            let Some(freed) = self.remove(now, piece, failure) else { continue };
            if let Some((replica, _)) = freed.sent {
                let link = self.membership.link(replica);
                actions.extend(link.map(|link| CoreAction::Withdraw { link, tag: freed.tag }));
            }
            answers.extend(freed.outcomes.into_iter().map(CoreAction::Answer));
        }
        answers
    }

    /// Removes a piece from the ledger and releases its tokens in admission and at its replica.
    fn remove(&mut self, now: Time, piece: PieceId, failure: &ScoringFailure) -> Option<Freed> {
        let freed = self.ledger.remove(now, piece, failure)?;
        self.admission.release(&freed.share.tenant, freed.size);
        if let Some((replica, tokens)) = freed.sent {
            self.fleet.closed(replica, tokens);
        }
        Some(freed)
    }

    // --- replicas ---

    /// Removes a replica. Its pieces are queued again, or answered with a failure if they have no attempts left.
    fn leave(&mut self, now: Time, replica: ReplicaId, actions: &mut Vec<CoreAction>) {
        let pieces = self.ledger.sent_to(replica);
        if !pieces.is_empty() {
            self.fleet.failed(now, replica);
        }
        for piece in pieces {
            self.settle(now, piece, true, actions);
        }
        self.fleet.leave(replica);
    }

    fn answered(&mut self, now: Time, from: ReplicaId, answers: Vec<ReplicaAnswer>, actions: &mut Vec<CoreAction>) {
        let Some(from) = self.fleet.announced(from).cloned() else { return };
        let (mut scored, mut failed) = (false, false);
        for ReplicaAnswer { tag, conversation, reply } in answers {
            if !self.ledger.expects(from.replica, tag, conversation) {
                self.discarded += 1;
                continue;
            }
            let positions = self.ledger.read_positions(tag.piece, conversation);
            match add_up_reply(&from, self.ledger.adapter(tag.piece), positions, reply) {
                Ok(score) => {
                    scored = true;
                    // this replica can compute it, so the one without a finite score is to blame
                    let before = self.ledger.not_finite_at(tag.piece, conversation);
                    if let Some(before) = before.filter(|before| *before != from.replica) {
                        self.fleet.failed(now, before);
                    }
                    self.answer(now, (tag.piece, conversation), Ok(score), actions);
                }
                Err(failure) => {
                    failed |= self.is_to_blame(from.replica, &failure);
                    let not_finite = failure == ScoringFailure::Disagreement(Disagreement::NotFinite);
                    // the same weights give the same bits, so a second attempt is enough
                    let attempts = self.settings.routing.attempts.min(if not_finite { 2 } else { u32::MAX });
                    if tag.attempt < attempts {
                        self.ledger.failed(tag.piece, conversation, not_finite);
                    } else {
                        self.answer(now, (tag.piece, conversation), Err(failure), actions);
                    }
                }
            }
            self.settle(now, tag.piece, false, actions);
        }
        match (failed, scored) {
            (true, _) => self.fleet.failed(now, from.replica),
            (false, true) => self.fleet.succeeded(from.replica),
            (false, false) => {}
        }
        self.fleet.made_progress(now, from.replica);
    }

    /// Returns true if a failure counts against the replica. A replica that declines is drained instead.
    fn is_to_blame(&mut self, replica: ReplicaId, failure: &ScoringFailure) -> bool {
        match failure {
            ScoringFailure::Unavailable => {
                self.fleet.drain(replica);
                false
            }
            // all ranks agree, so the weights are the likely cause
            ScoringFailure::Disagreement(Disagreement::NotFinite) => false,
            _ => true,
        }
    }

    fn answer(
        &mut self,
        now: Time,
        conversation: (PieceId, usize),
        result: Result<ComputedScore, ScoringFailure>,
        actions: &mut Vec<CoreAction>,
    ) {
        let computed = result.is_ok() && self.is_for_served(conversation.0);
        let Some(freed) = self.ledger.answer(now, conversation, result) else { return };
        self.admission.release(&freed.share.tenant, freed.size);
        if computed {
            self.rate.record(freed.size.tokens);
        }
        actions.extend(freed.outcomes.into_iter().map(CoreAction::Answer));
    }

    /// Returns true if a piece is computed with the version that is served.
    fn is_for_served(&self, piece: PieceId) -> bool {
        self.ledger.version(piece) == self.fleet.served()
    }

    /// Finishes an attempt at a piece if its replica has answered all of it or is `gone`. The piece is done, queued
    /// again, or given up.
    fn settle(&mut self, now: Time, id: PieceId, gone: bool, actions: &mut Vec<CoreAction>) {
        let Some((replica, tokens)) = self.ledger.take_back(id, gone) else { return };
        self.fleet.closed(replica, tokens);
        let (Some(piece), Some(share)) = (self.ledger.piece(id), self.ledger.share(id)) else { return };
        let rest = piece.size();
        if rest.conversations == 0 {
            self.rate.record(if self.is_for_served(id) { rest.tokens } else { 0 });
        } else if piece.attempts() < self.settings.routing.attempts {
            self.retried += 1;
            let share = share.clone();
            self.queue_of(id).put_back(id, &share, rest.tokens);
            self.unreported.insert(share.tenant);
            return;
        }
        // failures of the last attempt are answered already; this answers what the replica did not report on
        if let Some(freed) = self.remove(now, id, &ScoringFailure::Unavailable) {
            actions.extend(freed.outcomes.into_iter().map(CoreAction::Answer));
        }
    }
}

/// Adds up the partial results in a replica's reply to a score, which was computed with this adapter, and read at this
/// number of other positions.
fn add_up_reply(
    from: &Announcement,
    adapter: &str,
    positions: usize,
    reply: Reply,
) -> Result<ComputedScore, ScoringFailure> {
    let (steps, partials, tokens, reads) = match reply {
        Reply::Computed { reads, .. } if reads.len() != positions => {
            let problem = format!("it returned {} of {positions} step scores: older replicas return none", reads.len());
            return Err(ScoringFailure::Replica(problem));
        }
        Reply::Computed { ranks, partials, tokens, reads } => (ranks, partials, tokens, reads),
        Reply::Failed(problem) => return Err(ScoringFailure::Replica(problem)),
        Reply::Declined => return Err(ScoringFailure::Unavailable),
    };
    let Announcement { replica, epoch, ref version, ranks, outputs, ref fingerprints, .. } = *from;
    let expected = Expected { ranks, outputs, generation: version.generation, epoch };
    let fingerprint = fingerprints.of(adapter).unwrap_or(&version.fingerprint).clone();
    let sum = |partials: &Partials| add_up(expected, steps.iter().copied().zip(partials.iter()));
    let (outputs, stamp) = sum(&partials)?;
    let reads = reads.iter().map(|partials| Ok(sum(partials)?.0)).collect::<Result<_, Disagreement>>()?;
    Ok(ComputedScore {
        outputs,
        output_names: Arc::clone(&from.output_names),
        offered_kinds: Arc::clone(&from.offered_kinds),
        reads,
        stamp,
        fingerprint,
        fingerprints: Arc::clone(fingerprints),
        tokens,
        replica,
    })
}

#[cfg(test)]
mod tests;
