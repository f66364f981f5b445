//! The simulation's replicas: the real leader of each epoch, and the start and end of epochs.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use dispatch::{RankPhase, ReplicaId, StepTime, Welcome};
use model::Packer;
use protocol::{Fingerprints, PAGE_TOKENS, Partials, Piece, RankStep, ReadoutKind, Stamp, Tag};
use shard::leader::{EpochEnd, Leader, LeaderAction, LeaderEvent, Settings};
use shard::plan::{self, CreditGrant, GatewayId, StepTimeLimit};

use super::links::{GatewayMessage, LeaderMessage};
use super::registry::{leader_record, replica_name};
use super::{Simulation, SimulationEvent};
use crate::pod::Pod;
use crate::pool::SimulatedPool;
use crate::score::VOCAB;
use crate::time::Micros;

pub(crate) struct SimulatedReplica {
    pub(super) id: ReplicaId,
    /// `None` between two epochs.
    pub(crate) epoch: Option<Epoch>,
    pub(super) is_hung: bool,
    /// The events that a hung leader receives when it resumes.
    deferred: Vec<SimulationEvent>,
}

pub(crate) struct Epoch {
    pub(super) number: u64,
    pub(super) generation: u64,
    pod: Pod,
    pub(crate) start: Micros,
    is_draining: bool,
    links: BTreeSet<usize>,

    pub(crate) leader: Leader,
    pending_actions: Vec<LeaderAction>,
    /// Time at which the leader processes the events that it has received.
    advance_at: Option<Micros>,
    next_wake: Option<Micros>,
    /// The sequences that have arrived and have not been computed.
    waiting: Vec<WaitingSequence>,
    /// Time from which the next step is accompanied by a heartbeat.
    next_heartbeat: Micros,

    /// The pool of the ranks, which all hold the same tokens.
    pub(super) pool: SimulatedPool,
    /// Time at which the ranks finish their work.
    pub(crate) busy_until: Micros,
    /// The reading of the backlog clock when the ranks became idle.
    pub(crate) idle_since: Option<Micros>,
    /// Time at which the last report of each worker arrives, by the worker's first rank.
    pub(super) last_report_arrivals: Vec<Micros>,

    /// True if a fault was injected, so that the leader may end the epoch.
    pub(super) has_fault: bool,
    /// The factor by which its steps take longer.
    pub(super) slowdown: u64,
    /// The largest such factor so far. The leader may still expect it.
    max_slowdown: u64,
    /// A rank that does not respond any more.
    pub(super) silent_rank: Option<usize>,
    /// A rank that has skipped a step.
    pub(super) skipping_rank: Option<usize>,
}

/// A sequence that has arrived and is in no step yet.
struct WaitingSequence {
    link: usize,
    tag: Tag,
    tokens: Vec<u32>,
    deadline: Micros,
}

/// An event within a replica.
pub(super) enum ReplicaEvent {
    /// The reports of one worker reach the leader.
    Computed(Vec<RankReport>),
    /// The ranks have finished a step.
    StepDone,
    /// Slow ranks return to their usual speed.
    SpeedUp,
    Drain,
    Crash(CrashKind),
}

/// The results of one rank for one step.
pub(super) struct RankReport {
    pub(super) step: RankStep,
    pub(super) partials: Partials,
}

/// The way in which gateways notice the end of an epoch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CrashKind {
    /// Earlier messages arrive, then the links are closed.
    Orderly,
    /// The links break at once.
    Broken,
    /// The links break, and gateways notice it late.
    Silent,
}

// === impl SimulatedReplica ===

impl SimulatedReplica {
    pub(super) fn new(index: usize) -> Self {
        Self { id: ReplicaId::from_name(&replica_name(index)), epoch: None, is_hung: false, deferred: Vec::new() }
    }

    pub(super) fn epoch_mut(&mut self) -> &mut Epoch {
        self.epoch.as_mut().expect("the replica is in an epoch")
    }
}

// === epochs ===

impl Simulation {
    pub(super) fn start_epoch(&mut self, replica: usize) {
        // The pod may have been stopped, or started anew, since this was scheduled.
        let (Some(pod), None) = (self.pods[replica], &self.replicas[replica].epoch) else { return };
        let generation = self.generation_to_load(replica);
        let number = self.revision;
        self.revision += 1;

        let min_step_limit = Duration::from_micros(14 * self.shape.full_step());
        let settings = Settings {
            plan: plan::Settings { cost: self.shape.cache.cost, ..plan::Settings::new(self.shape.step_tokens) },
            stamp: Stamp { generation, epoch: number, step: 0 },
            ranks: self.shape.ranks,
            vocab: VOCAB as usize,
            time_limit: StepTimeLimit { min: min_step_limit, factor: 4.0, min_rate: 1000.0 },
        };
        let cache = self.shape.cache.settings(replica);
        let epoch = Epoch {
            number,
            generation,
            pod,
            start: self.now,
            is_draining: false,
            links: BTreeSet::new(),
            pool: SimulatedPool::new(cache.pool),
            leader: Leader::new(settings, Some((32, Duration::from_micros(self.shape.step_overhead))))
                .with_cache(cache),
            pending_actions: Vec::new(),
            advance_at: None,
            next_wake: None,
            waiting: Vec::new(),
            next_heartbeat: 0,
            busy_until: 0,
            idle_since: Some(self.backlog_clock.read(self.now)),
            last_report_arrivals: vec![0; self.shape.ranks],
            has_fault: false,
            slowdown: 1,
            max_slowdown: 1,
            silent_rank: None,
            skipping_rank: None,
        };
        self.replicas[replica] = SimulatedReplica { epoch: Some(epoch), ..SimulatedReplica::new(replica) };

        self.schedule_leader_wake(replica);
        self.write_record(replica, leader_record(replica, RankPhase::Serving, number, generation, pod));
        if let Some(next) = self.restart_queue.pop_front() {
            self.drain(next);
        }
    }

    /// Lets a replica finish its work and restart.
    pub(crate) fn drain(&mut self, replica: usize) {
        match self.replicas[replica].epoch.as_ref().map(|epoch| epoch.number) {
            Some(epoch) => {
                self.schedule(10_000, SimulationEvent::InReplica { replica, epoch, event: ReplicaEvent::Drain });
            }
            // It is about to start another epoch anyway.
            None => self.restart_queue.clear(),
        }
    }

    /// Ends the epoch, and schedules the next one.
    pub(super) fn end_epoch(&mut self, replica: usize, kind: CrashKind) {
        let ended = mem::replace(&mut self.replicas[replica], SimulatedReplica::new(replica));
        let Some(epoch) = ended.epoch else { return };
        self.meter.record_epoch(epoch.start, self.now, epoch.leader.stats());
        self.meter.idle_time += self.backlog_clock.since(epoch.idle_since, self.now);

        for link in epoch.links {
            self.links[link].is_open_at_replica = false;
            match kind {
                CrashKind::Orderly => self.send_to_gateway(link, GatewayMessage::Closed),
                CrashKind::Broken => self.break_link(link, 3_000),
                CrashKind::Silent => self.break_link(link, 300_000),
            }
        }

        // A silent crash leaves the old record in the registry.
        if kind != CrashKind::Silent {
            if self.pods[replica].is_some() && self.random.chance(500) {
                self.write_record(replica, leader_record(replica, RankPhase::Ready, 0, epoch.generation, epoch.pod));
            } else {
                self.remove_record(replica);
            }
        }

        let restart_time = self.random.between(self.shape.max_restart_time / 30, self.shape.max_restart_time);
        self.schedule(restart_time, SimulationEvent::StartEpoch { replica });
    }

    /// Lets a hung leader continue, with the events that it has missed.
    pub(super) fn resume_leader(&mut self, replica: usize) {
        let state = &mut self.replicas[replica];
        if !mem::take(&mut state.is_hung) {
            return;
        }

        if let Some(epoch) = &mut state.epoch
            && epoch.busy_until <= self.now
        {
            epoch.idle_since = Some(self.backlog_clock.read(self.now));
        }

        for event in mem::take(&mut state.deferred) {
            self.deliver(event);
        }
        self.schedule_leader_wake(replica);
    }

    /// Handles an event within a replica. It is ignored if its epoch has ended.
    pub(super) fn handle_in_replica(&mut self, replica: usize, epoch_number: u64, event: ReplicaEvent) {
        let state = &mut self.replicas[replica];
        let Some(epoch) = state.epoch.as_mut().filter(|epoch| epoch.number == epoch_number) else { return };

        match event {
            ReplicaEvent::StepDone => {
                if epoch.busy_until == self.now && !state.is_hung {
                    epoch.idle_since = Some(self.backlog_clock.read(self.now));
                }
            }
            ReplicaEvent::SpeedUp => epoch.set_slowdown(1),
            ReplicaEvent::Crash(kind) => {
                self.had_faults = true;
                self.end_epoch(replica, kind);
            }
            event if state.is_hung => {
                state.deferred.push(SimulationEvent::InReplica { replica, epoch: epoch_number, event });
            }
            ReplicaEvent::Computed(reports) => {
                for report in reports {
                    self.handle_in_leader(replica, LeaderEvent::Computed(report.step, report.partials));
                }
            }
            ReplicaEvent::Drain => {
                epoch.is_draining = true;
                let record = leader_record(replica, RankPhase::Draining, epoch_number, epoch.generation, epoch.pod);
                self.write_record(replica, record);
                self.handle_in_leader(replica, LeaderEvent::Drain);
            }
        }
    }
}

// === the leader ===

impl Simulation {
    /// Handles a message from a gateway.
    pub(super) fn receive_in_leader(&mut self, link: usize, message: LeaderMessage) {
        let replica = self.links[link].replica;
        let state = &mut self.replicas[replica];
        if state.is_hung {
            state.deferred.push(SimulationEvent::ToLeader { link, message });
            return;
        }

        let Some(epoch) = state.epoch.as_mut().filter(|epoch| epoch.number == self.links[link].epoch) else {
            if matches!(message, LeaderMessage::Hello) {
                self.send_to_gateway(link, GatewayMessage::Closed);
            }
            return;
        };

        // The leader knows a gateway by the index of its link.
        let gateway = GatewayId(link as u64);
        let event = match message {
            LeaderMessage::Hello => {
                epoch.links.insert(link);
                self.links[link].is_open_at_replica = true;
                self.send_welcome(replica, link);
                LeaderEvent::Attached(gateway)
            }
            _ if !self.links[link].is_open_at_replica => return,
            LeaderMessage::Piece { piece, timeout } => {
                let deadline = self.now + timeout;
                if self.is_thorough && !epoch.is_draining {
                    epoch.add_waiting(link, &piece, deadline);
                }
                LeaderEvent::Arrived(gateway, Piece { deadline: epoch.leader_time(deadline), ..piece })
            }
            LeaderMessage::Demand(demand) => LeaderEvent::DemandReported(gateway, demand),
            LeaderMessage::Withdraw(tag) => {
                epoch.waiting.retain(|sequence| sequence.link != link || sequence.tag != tag);
                LeaderEvent::Withdrawn(gateway, tag)
            }
            LeaderMessage::Closed => {
                self.links[link].is_open_at_replica = false;
                epoch.links.remove(&link);
                epoch.waiting.retain(|sequence| sequence.link != link);
                LeaderEvent::Detached(gateway)
            }
        };
        self.handle_in_leader(replica, event);
    }

    fn send_welcome(&mut self, replica: usize, link: usize) {
        let epoch = self.replicas[replica].epoch_mut();
        self.links[link].pod = epoch.pod;
        let welcome = Welcome {
            protocol: 2,
            epoch: epoch.number,
            version: epoch.pod.version(epoch.generation),
            ranks: self.shape.ranks as u32,
            outputs: 1,
            output_names: [].into(),
            offered_kinds: [ReadoutKind::Score].into(),
            step_tokens: self.shape.step_tokens as u64,
            max_tokens: self.shape.max_tokens(replica) as u64,
            cost: self.shape.cache.cost,
            shares_pages: self.shape.cache.shares_pages,
            has_long_steps: false,
            vocab: if epoch.pod == Pod::Unusable { 1 } else { VOCAB },
            fingerprints: Fingerprints::default(),
        };
        self.send_to_gateway(link, GatewayMessage::Welcome(welcome));
    }

    /// Passes an event to the leader. It acts a moment later, on all events that it has by then.
    fn handle_in_leader(&mut self, replica: usize, event: LeaderEvent) {
        let Some(epoch) = &mut self.replicas[replica].epoch else { return };
        let steps_before = epoch.leader.stats().steps;
        epoch.leader.handle(epoch.leader_time(self.now), event, &mut epoch.pending_actions);

        let advance_at = self.now + self.random.below(50);
        epoch.advance_at.get_or_insert(advance_at);

        let stats = epoch.leader.stats();
        if stats.steps > steps_before {
            let step = StepTime::new(stats.last_step_cost, stats.last_step_duration);
            for link in epoch.links.clone() {
                self.send_to_gateway(link, GatewayMessage::FinishedStep(step));
            }
        }
        self.schedule_leader_wake(replica);
    }

    fn schedule_leader_wake(&mut self, replica: usize) {
        let Some(epoch) = &self.replicas[replica].epoch else { return };
        let timer = epoch.leader.wakes_at().map(|due| self.delayed_wake(epoch.start + due.as_micros() as Micros));
        let Some(earliest) = timer.into_iter().chain(epoch.advance_at).min() else { return };
        let wake = earliest.max(self.now);

        if epoch.next_wake.is_none_or(|scheduled| wake < scheduled) {
            self.schedule(wake - self.now, SimulationEvent::WakeLeader { replica, epoch: epoch.number });
            self.replicas[replica].epoch_mut().next_wake = Some(wake);
        }
    }

    pub(super) fn wake_leader(&mut self, replica: usize, epoch_number: u64) {
        let state = &mut self.replicas[replica];
        let Some(epoch) = state.epoch.as_mut().filter(|epoch| epoch.number == epoch_number) else { return };
        // A wake-up is outdated if an earlier one has been scheduled since.
        if epoch.next_wake != Some(self.now) {
            return;
        }

        epoch.next_wake = None;
        if !state.is_hung {
            self.advance_leader(replica);
            self.schedule_leader_wake(replica);
        }
    }

    /// Lets the leader process all events that it has received, and carries out its actions.
    fn advance_leader(&mut self, replica: usize) {
        let Some(epoch) = &mut self.replicas[replica].epoch else { return };
        epoch.advance_at = None;
        // Tokens that are cached take no room in a step, so with a pool any number of them may wait.
        if self.is_thorough && self.shape.cache.pool.pages == 0 {
            let latest_next_step = self.now + 4 * epoch.max_slowdown * self.shape.full_step();
            epoch.check_waiting(self.now, latest_next_step, self.shape.step_tokens);
        }

        epoch.leader.advance(epoch.leader_time(self.now), &mut epoch.pending_actions);
        for action in mem::take(&mut epoch.pending_actions) {
            let (GatewayId(link), message) = match action {
                LeaderAction::Credit(change) => (change.gateway, GatewayMessage::Credits(change)),
                LeaderAction::Answer(gateway, answers, _) => (gateway, GatewayMessage::Results(answers)),
                LeaderAction::Reject(gateway, answers) => (gateway, GatewayMessage::Rejections(answers)),
                LeaderAction::Draining(gateway) => (gateway, GatewayMessage::Draining),
                LeaderAction::Compute(step) => {
                    self.compute_step(replica, &step);
                    self.send_heartbeats(replica);
                    continue;
                }
                LeaderAction::Announce(changes) => {
                    for link in self.replicas[replica].epoch_mut().links.clone() {
                        self.send_to_gateway(link, GatewayMessage::Prefixes(changes.clone()));
                    }
                    continue;
                }
                LeaderAction::Detach(gateway, problem) => panic!("{gateway:?} violates the protocol: {problem}"),
                LeaderAction::End(reason) => return self.end_epoch_by_leader(replica, &reason),
            };
            self.send_to_gateway(link as usize, message);
        }
    }

    /// Shows gateways now and then that a replica is alive, if it accepts conversations that take many steps.
    fn send_heartbeats(&mut self, replica: usize) {
        let epoch = self.replicas[replica].epoch_mut();
        if self.now < epoch.next_heartbeat || self.shape.max_tokens(replica) == self.shape.step_tokens {
            return;
        }

        epoch.next_heartbeat = self.now + 10 * self.shape.full_step();
        for link in epoch.links.clone() {
            let heartbeat = CreditGrant { gateway: GatewayId(link as u64), tenant: None, tokens: 0 };
            self.send_to_gateway(link, GatewayMessage::Credits(heartbeat));
        }
    }

    /// Checks that the leader has a cause to end its epoch, and ends it.
    fn end_epoch_by_leader(&mut self, replica: usize, reason: &EpochEnd) {
        let epoch = self.replicas[replica].epoch_mut();
        let has_cause = if *reason == EpochEnd::Drained { epoch.is_draining } else { epoch.has_fault };
        assert!(has_cause, "replica {replica} ends its epoch for no reason: {reason}");

        self.clients.count_event(match reason {
            EpochEnd::Drained => "drained",
            EpochEnd::Overdue(_) => "overdue",
            EpochEnd::OutOfStep { .. } | EpochEnd::Rows { .. } => "out of step",
            EpochEnd::CanaryChanged => "canary changed",
        });
        self.end_epoch(replica, CrashKind::Orderly);
    }
}

// === impl Epoch ===

impl Epoch {
    /// Makes the steps from now on take longer by this factor.
    pub(crate) fn set_slowdown(&mut self, factor: u64) {
        self.slowdown = factor;
        self.max_slowdown = self.max_slowdown.max(factor);
    }

    /// Converts a time to the leader's clock, which starts with the epoch.
    fn leader_time(&self, time: Micros) -> Duration {
        Duration::from_micros(time - self.start)
    }

    fn add_waiting(&mut self, link: usize, piece: &Piece, deadline: Micros) {
        for tail in &piece.tails {
            let tokens = [&piece.prefix[..], &tail.ids].concat();
            self.waiting.push(WaitingSequence { link, tag: piece.tag, tokens, deadline });
        }
    }

    fn remove_expired(&mut self, now: Micros) {
        self.waiting.retain(|sequence| sequence.deadline > now);
    }

    /// Removes a sequence that is computed. Panics if it has not arrived, was already computed, or has expired.
    pub(super) fn remove_waiting(&mut self, now: Micros, tokens: &[u32]) {
        self.remove_expired(now);
        if let Some(index) = self.waiting.iter().position(|sequence| sequence.tokens == tokens) {
            self.waiting.remove(index);
            return;
        }

        // A conversation that is computed in parts waits until the last one.
        let is_begun = self.waiting.iter().any(|sequence| sequence.tokens.starts_with(tokens));
        assert!(is_begun && tokens.len().is_multiple_of(PAGE_TOKENS), "only waiting sequences are computed");
    }

    /// Checks that no more tokens wait than credits allow: a step, a last piece, and the overdraft of each gateway.
    /// Sequences that expire before the `next_step` are not counted: the leader may have dropped them.
    fn check_waiting(&mut self, now: Micros, next_step: Micros, step_tokens: usize) {
        self.remove_expired(now);

        let mut waiting_tokens = 0;
        for &link in &self.links {
            let mut packer = Packer::default();
            for sequence in
                self.waiting.iter().filter(|sequence| sequence.link == link && sequence.deadline > next_step)
            {
                packer.push(sequence.tokens.as_slice().into());
            }
            waiting_tokens += packer.tokens();
        }

        let links = self.links.len();
        let max_tokens = 2 * step_tokens + links * step_tokens / 2;
        assert!(
            waiting_tokens <= max_tokens,
            "{waiting_tokens} tokens wait at {links} links, at most {max_tokens} may"
        );
    }

    /// Checks that nothing waits, neither here nor in the leader.
    pub(super) fn assert_idle(&mut self, now: Micros) {
        self.remove_expired(now);
        assert!(self.waiting.is_empty() && self.leader.stats().waiting == 0);
        assert_eq!(self.leader.stats().pinned_pages, 0);
    }
}
