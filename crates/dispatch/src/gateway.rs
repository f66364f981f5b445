//! The core of a gateway for one model: events in, actions out.
//!
//! Each model has a core of its own, because models share only the registry, and a replica serves one model. A flood of
//! requests for one model does not hold up the others.
//!
//! This file has the state and the handling of events. The submodules follow the life of a request: `admitting`,
//! `sending`, `answering`. `deadlines` gives up requests that cannot finish in time, and `lengths` conversations that
//! no replica holds. `overdue` takes pieces back from slow replicas.

mod admitting;
mod answering;
mod deadlines;
mod lengths;
mod overdue;
mod sending;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::iter;
use std::time::Duration;

use protocol::PieceId;

use self::sending::TenantCredits;
use crate::admission::{Admission, DrainRate};
use crate::ledger::Ledger;
use crate::membership::Membership;
use crate::preferences::Preferences;
use crate::queue::{FairQueue, NextPiece};
use crate::routing::Fleet;
use crate::speeds::Speeds;
use crate::{
    CoreAction, Event, HoldProposal, LaneId, LinkError, LinkId, QueueLimits, ReplicaId, ReplicaRequirements,
    ReplicaRole, ReplicaView, Routing, ScoringFailure, TenantId, Time, Version, Welcome,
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
    membership: Membership,
    fleet: Fleet,
    speeds: Speeds,

    admission: Admission,
    ledger: Ledger,
    served_queue: FairQueue<PieceId>,
    /// The queues of other versions than the served one, by generation. Those without pieces are removed.
    bound_queues: BTreeMap<u64, FairQueue<PieceId>>,
    preferences: Preferences,
    /// Pieces that are in no queue until the time of their last attempt.
    delayed: BTreeMap<PieceId, Time>,
    drain_rate: DrainRate,

    /// Tenants with new pieces that no replica has been told about.
    unreported: BTreeSet<TenantId>,
    /// Time at which the demand of all tenants is reported again.
    next_report: Time,
    /// Lanes with a row that was given up. Their rows with a deadline up to this time are given up too.
    skipped_until: HashMap<LaneId, Time>,
    last_event: Time,

    discarded_answers: u64,
    retried_pieces: u64,
    moved_tokens: u64,
}

/// One of the queues of a core.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QueueKind {
    /// The queue for replicas of the version that is served.
    Served,
    /// The queue of pieces whose request is bound to another version, of this generation.
    Bound(u64),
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
    /// Prompts and cached prefixes whose replica is known.
    pub known_prefixes: usize,
    /// Waiting pieces that prefer the replica with their prefix.
    pub preferring_pieces: usize,
    /// Tokens computed per second of busy time.
    pub tokens_per_second: Option<f64>,
    /// Replica answers discarded since the start, because nothing waited for them.
    pub discarded: u64,
    /// Pieces sent again since the start.
    pub retried: u64,
    /// Tokens taken back from slow replicas since the start.
    pub moved_tokens: u64,
}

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

/// Maximum time between two events while replicas have work. A tick fills the gap.
const MAX_EVENT_GAP: Duration = Duration::from_secs(1);
/// Delay of an event beyond which the process, or its machine, is taken to have been paused.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);

// === impl Core ===

impl Core {
    /// Creates a core without replicas or requests.
    pub fn new(settings: Settings, terms: ReplicaRequirements) -> Self {
        Self {
            settings,
            membership: Membership::new(terms),
            fleet: Fleet::new(settings.routing),
            speeds: Speeds::new(settings.routing.overdue_after),
            admission: Admission::new(settings.limits),
            ledger: Ledger::default(),
            served_queue: FairQueue::new(settings.step_tokens / 2),
            bound_queues: BTreeMap::new(),
            preferences: Preferences::default(),
            delayed: BTreeMap::new(),
            drain_rate: DrainRate::default(),
            unreported: BTreeSet::new(),
            next_report: Time::default(),
            skipped_until: HashMap::new(),
            last_event: Time::default(),
            discarded_answers: 0,
            retried_pieces: 0,
            moved_tokens: 0,
        }
    }

    /// Handles an event at the time `now` and returns the actions to carry out, in this order. `now` must not go back.
    #[must_use]
    pub fn handle(&mut self, now: Time, event: Event) -> Vec<CoreAction> {
        let mut actions = Vec::new();

        self.advance_clock(now);
        // A turn is half a step, so that one piece of a huge request fills it.
        self.served_queue.set_turn_tokens(self.step_tokens() / 2);
        self.handle_timeouts(now, &mut actions);

        self.apply_event(now, event, &mut actions);
        if let Some(serving) = self.membership.elect().cloned() {
            self.serve(serving.version.clone());
            self.drain_rate.cost_model = serving.cost;
            actions.push(CoreAction::Serving(serving));
        }
        if now >= self.next_report {
            self.fail_too_long(now, &mut actions);
        }
        if now >= self.speeds.next_review() {
            self.review_speeds(now, &mut actions);
        }

        self.send_waiting(now, &mut actions);
        self.report_demand(now, &mut actions);
        self.bound_queues.retain(|_, queue| queue.pieces() > 0);
        actions
    }

    /// Returns the time at which to send an [`Event::Tick`] if no event happens before.
    pub fn wakes_at(&self) -> Option<Time> {
        let next_report = self.has_waiting_pieces().then(|| self.next_report_at());
        let pause_check = (self.fleet.sent_tokens() > 0).then(|| self.last_event + MAX_EVENT_GAP);
        let next_review = (self.fleet.sent_tokens() > 0 && self.fleet.has_choice()).then(|| self.speeds.next_review());

        [
            self.ledger.next_deadline(),
            self.membership.wakes_at(),
            self.fleet.wakes_at(),
            self.delayed.values().min().copied(),
            pause_check,
            next_report,
            next_review,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Returns all known replicas, those of other models included.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaView> {
        self.membership.replicas().map(|view| {
            let id = ReplicaId::from_name(&view.name);
            let slowdown = if view.role == ReplicaRole::Ready { self.speeds.measured_slowdown(id) } else { None };
            ReplicaView { tokens_per_second: self.speeds.tokens_per_second(id), slowdown, ..view }
        })
    }

    /// Returns the replicas of the model that have recently left the registry without draining.
    pub fn vanished_replicas(&self, now: Time) -> impl Iterator<Item = (&ReplicaView, Duration)> {
        self.membership.vanished.views(now)
    }

    /// Returns the generation that operators have promoted.
    pub fn promoted(&self) -> Option<u64> {
        self.membership.promoted()
    }

    /// Returns the hold that the registry should have. Call it after events, and about once a second.
    pub fn propose_hold(&mut self, now: Time) -> Option<HoldProposal> {
        self.membership.propose_hold(now)
    }

    /// Returns current statistics.
    pub fn stats(&self) -> CoreStats {
        let held = self.admission.held();
        let delayed_tokens: u64 =
            self.delayed.keys().filter_map(|id| Some(self.ledger.piece(*id)?.size().tokens)).sum();
        CoreStats {
            requests: self.ledger.request_count(),
            conversations: held.conversations,
            tokens: held.tokens,
            waiting_tokens: self.queues().map(FairQueue::tokens).sum::<u64>() + delayed_tokens,
            waiting_pieces: self.queues().map(FairQueue::pieces).sum(),
            sent_tokens: self.fleet.sent_tokens(),
            credits: self.fleet.balance(),
            known_prefixes: self.fleet.known_prefixes(),
            preferring_pieces: self.preferences.len(),
            tokens_per_second: self.drain_rate.per_second(),
            discarded: self.discarded_answers,
            retried: self.retried_pieces,
            moved_tokens: self.moved_tokens,
        }
    }

    /// Returns the waiting pieces of all generations by tenant.
    pub fn waiting(&self, now: Time) -> impl Iterator<Item = TenantBacklog<'_>> {
        let mut by_tenant = BTreeMap::new();
        for (tenant, backlog) in self.queues().flat_map(FairQueue::backlogs) {
            let empty = TenantBacklog { tenant, tokens: 0, pieces: 0, oldest: Duration::ZERO };
            let sum = by_tenant.entry(tenant).or_insert(empty);
            sum.tokens += backlog.tokens;
            sum.pieces += backlog.pieces;
            if let Some(admitted_at) = backlog.oldest.and_then(|piece| self.ledger.admitted_at(piece)) {
                sum.oldest = sum.oldest.max(now.since(admitted_at));
            }
        }
        by_tenant.into_values()
    }
}

// === events ===

impl Core {
    /// Accounts for the time since the last event.
    fn advance_clock(&mut self, now: Time) {
        // While this process was paused, replicas were neither slow nor stalled.
        let was_paused = self.wakes_at().is_some_and(|due| now.since(due) > PAUSE_THRESHOLD);
        if was_paused {
            let pause = now.since(self.last_event);
            self.drain_rate.skip(pause);
            self.fleet.skip(pause);
        }
        self.last_event = now;
        self.fleet.clock.advance(now);

        // Time spent waiting for credits is busy time: replicas are computing for other gateways. Work for other
        // versions is not, as it tells nothing about the one that is served.
        let waits_for_credits = self.served_queue.pieces() > 0 && self.fleet.step_tokens().is_some();
        self.drain_rate.advance(now, waits_for_credits || self.fleet.served_tokens() > 0);
    }

    /// Fails expired requests, drops stalled replicas, and dials those whose backoff is over.
    fn handle_timeouts(&mut self, now: Time, actions: &mut Vec<CoreAction>) {
        while let Some(request) = self.ledger.next_expired(now) {
            self.fail_request(now, request, &ScoringFailure::DeadlineExceeded, actions);
        }

        for replica in self.fleet.check_alarms(now) {
            self.membership.hang_up(now, replica, LinkError::Stalled, actions);
            self.remove_replica(now, replica, actions);
        }

        for (piece, _) in Vec::from_iter(self.delayed.extract_if(.., |_, until| *until <= now)) {
            self.queue_again(piece);
        }
        while let Some(tenant) = self.preferences.end_wait(now) {
            self.unreported.insert(tenant);
        }

        self.membership.expire_limits(now);
        self.membership.redial(now, actions);
    }

    fn apply_event(&mut self, now: Time, event: Event, actions: &mut Vec<CoreAction>) {
        match event {
            Event::Admit(mut request) => self.admit(now, &mut request, actions),
            Event::Cancel(request) => self.cancel_request(now, request, actions),
            Event::Expire(request) => self.fail_request(now, request, &ScoringFailure::DeadlineExceeded, actions),
            Event::Registry(change) => {
                for replica in self.membership.apply_change(now, change, actions) {
                    self.remove_replica(now, replica, actions);
                }
            }
            Event::Welcomed { link, welcome } => self.handle_welcome(now, link, welcome, actions),
            Event::Draining(link) => {
                if let Some(replica) = self.membership.drain(link) {
                    self.fleet.drain(replica);
                }
            }
            Event::Ended { link, why } => {
                if let Some(replica) = self.membership.end_link(now, link, why, actions) {
                    self.remove_replica(now, replica, actions);
                }
            }
            Event::Granted { link, tenant, tokens } => {
                let Some(replica) = self.membership.replica_at(link) else { return };
                self.fleet.grant(now, replica, tokens);
                if let Some(tenant) = tenant {
                    self.use_tenant_credits(now, replica, TenantCredits { tenant, tokens }, actions);
                }
            }
            Event::Announced { link, changes } => {
                if let Some(replica) = self.membership.replica_at(link) {
                    self.fleet.record_prefixes(replica, &changes);
                }
            }
            Event::Stepped { link, step } => {
                if let Some(replica) = self.membership.replica_at(link) {
                    self.speeds.record_step(now, replica, step);
                    self.fleet.clock.set_speed(self.speeds.tokens_per_second(replica).unwrap_or_default());
                }
            }
            Event::Answered { link, answers } => match self.membership.replica_at(link) {
                Some(replica) => self.handle_answers(now, replica, answers, actions),
                None => self.discarded_answers += answers.len() as u64,
            },
            Event::Tick => {}
        }
    }

    fn handle_welcome(&mut self, now: Time, link: LinkId, welcome: Welcome, actions: &mut Vec<CoreAction>) {
        let already_open = self.membership.replica_at(link);

        if let Some(announcement) = self.membership.handle_welcome(now, link, welcome, actions) {
            self.fleet.join(now, announcement);
        } else if let Some(replica) = already_open {
            // A second welcome has closed the link.
            self.remove_replica(now, replica, actions);
        }
    }
}

// === the queues ===

impl Core {
    fn queues(&self) -> impl Iterator<Item = &FairQueue<PieceId>> {
        iter::once(&self.served_queue).chain(self.bound_queues.values())
    }

    fn queue_kinds(&self) -> impl Iterator<Item = QueueKind> + use<> {
        let bound = Vec::from_iter(self.bound_queues.keys().copied().map(QueueKind::Bound));
        iter::once(QueueKind::Served).chain(bound)
    }

    fn queue(&self, kind: QueueKind) -> Option<&FairQueue<PieceId>> {
        match kind {
            QueueKind::Served => Some(&self.served_queue),
            QueueKind::Bound(generation) => self.bound_queues.get(&generation),
        }
    }

    fn queue_mut(&mut self, kind: QueueKind) -> &mut FairQueue<PieceId> {
        let QueueKind::Bound(generation) = kind else { return &mut self.served_queue };
        let turn_tokens = self.step_tokens() / 2;
        self.bound_queues.entry(generation).or_insert_with(|| FairQueue::new(turn_tokens))
    }

    /// Returns the next piece of each tenant in a queue.
    fn next_pieces(&self, kind: QueueKind) -> impl Iterator<Item = PieceId> {
        self.queue(kind).into_iter().flat_map(FairQueue::next_pieces)
    }

    fn peek_tenant(&self, kind: QueueKind, tenant: &TenantId) -> Option<NextPiece<PieceId>> {
        self.queue(kind)?.peek_tenant(tenant)
    }

    /// Returns the kind of the queue that a piece belongs in.
    fn kind_of(&self, piece: PieceId) -> QueueKind {
        QueueKind::for_version(self.ledger.version(piece), self.fleet.served())
    }

    fn queue_for_piece(&mut self, piece: PieceId) -> &mut FairQueue<PieceId> {
        self.queue_mut(self.kind_of(piece))
    }

    fn has_waiting_pieces(&self) -> bool {
        self.queues().any(|queue| queue.pieces() > 0)
    }

    /// Returns the size of the steps into which requests are split.
    pub fn step_tokens(&self) -> u64 {
        self.fleet.step_tokens().unwrap_or(self.settings.step_tokens)
    }
}

// === impl QueueKind ===

impl QueueKind {
    /// Returns the queue for the pieces of a request with this version. A request that has not begun has none.
    fn for_version(version: Option<&Version>, served: Option<&Version>) -> Self {
        match version {
            Some(version) if Some(version) != served => Self::Bound(version.generation),
            _ => Self::Served,
        }
    }
}

#[cfg(test)]
mod tests;
