//! Replicas of the simulation: the real leader of each epoch, its simulated ranks, and the start and end of epochs.

use std::collections::BTreeSet;
use std::time::Duration;

use dispatch::{RankPhase, ReplicaId, Version, Welcome};
use model::Packer;
use protocol::{Fingerprints, Partials, Piece, RankStep, Stamp, Tag};
use shard::leader::{ComputeStep, EpochEnd, Leader, LeaderAction, LeaderEvent, Settings};
use shard::plan::{self, StepTimeLimit, CreditMode, GatewayId};

use super::gateways::{name, record};
use super::score::{VOCAB, fingerprint, partial, sequences};
use super::world::{GatewayMessage, LeaderMessage, Micros, Simulation, SimulationEvent};

pub(super) struct SimulatedReplica {
    pub(super) id: ReplicaId,
    /// `None` between two epochs.
    pub(super) epoch: Option<Epoch>,
    /// True while the leader hangs. `stash` has the messages that it will receive afterwards.
    pub(super) hung: bool,
    stash: Vec<SimulationEvent>,
}

pub(super) struct Epoch {
    pub(super) number: u64,
    pub(super) start: Micros,
    pub(super) leader: Leader,
    /// Time at which the leader processes the events that it has received.
    due: Option<Micros>,
    generation: u64,
    actions: Vec<LeaderAction>,
    links: BTreeSet<usize>,
    draining: bool,
    /// Time of the leader's next wake-up.
    wakes: Option<Micros>,
    /// True if a fault was injected.
    pub(super) hurt: bool,
    /// A rank that does not respond any more, and one that skips a step.
    pub(super) silent: Option<usize>,
    pub(super) skips: Option<usize>,
    /// The sequences that have arrived and have not been computed.
    waiting: Vec<WaitingSequence>,
    /// The meter's `held` time when the replica became idle.
    pub(super) idle_since: Option<Micros>,
    /// Time at which the ranks finish their work, and the time of the last message from each worker.
    pub(super) free_at: Micros,
    heard: Vec<Micros>,
}

/// A sequence that has arrived and is in no step yet.
struct WaitingSequence {
    link: usize,
    tag: Tag,
    tokens: Vec<u32>,
    deadline: Micros,
}

pub(super) enum Internal {
    Computed(Vec<(RankStep, Partials)>),
    /// The ranks have finished their work.
    Free,
    Drain,
    Die(Death),
}

/// The way in which gateways notice the end of an epoch.
#[derive(Clone, Copy)]
pub(super) enum Death {
    /// Earlier messages arrive, then the links are closed.
    Orderly,
    /// The links break at once.
    Broken,
    /// The links break, and gateways notice it late.
    Silent,
}

// === impl SimulatedReplica ===

impl SimulatedReplica {
    pub(super) fn new(number: usize) -> Self {
        Self { id: ReplicaId::of(&name(number)), epoch: None, hung: false, stash: Vec::new() }
    }
}

// === impl Simulation ===

impl Simulation {
    /// Starts an epoch.
    pub(super) fn form(&mut self, replica: usize) {
        assert!(self.replicas[replica].epoch.is_none());
        // a replica that starts takes the promoted weights
        let (number, generation) = (self.revision, self.generation_of(replica));
        self.revision += 1;
        let full = self.shape.full_step();
        let settings = Settings {
            plan: plan::Settings::new(self.shape.budget),
            stamp: Stamp { generation, epoch: number, step: 0 },
            ranks: self.shape.ranks,
            vocab: VOCAB as usize,
            time_limit: StepTimeLimit { min: Duration::from_micros(14 * full), factor: 4.0, min_rate: 1000.0 },
        };
        let epoch = Epoch {
            number,
            start: self.now,
            leader: Leader::new(settings, Some((32, Duration::from_micros(self.shape.step)))),
            due: None,
            generation,
            actions: Vec::new(),
            links: BTreeSet::new(),
            draining: false,
            wakes: None,
            idle_since: Some(self.meter.held(self.now)),
            hurt: false,
            silent: None,
            skips: None,
            waiting: Vec::new(),
            free_at: 0,
            heard: vec![0; self.shape.ranks],
        };
        self.replicas[replica] = SimulatedReplica { epoch: Some(epoch), ..SimulatedReplica::new(replica) };
        self.wake_in_time(replica);
        self.write(replica, Some(record(replica, RankPhase::Serving, number, generation)));
        if let Some(next) = self.rolling.pop_front() {
            self.drain(next);
        }
    }

    pub(super) fn drain(&mut self, replica: usize) {
        match self.replicas[replica].epoch.as_ref().map(|epoch| epoch.number) {
            Some(epoch) => self.post(10_000, SimulationEvent::Within(replica, epoch, Internal::Drain)),
            // it is about to start another epoch anyway
            None => self.rolling.clear(),
        }
    }

    /// Ends the epoch, and schedules the next one.
    pub(super) fn end(&mut self, replica: usize, death: Death) {
        let it = std::mem::replace(&mut self.replicas[replica], SimulatedReplica::new(replica));
        let Some(epoch) = it.epoch else { return };
        self.meter.lived(self.now, epoch.start, epoch.idle_since, epoch.leader.stats());
        for link in epoch.links {
            self.links[link].replica_end = false;
            match death {
                Death::Orderly => self.send_down(link, GatewayMessage::Closed),
                Death::Broken => self.cut(link, 3_000),
                Death::Silent => self.cut(link, 300_000),
            }
        }
        if !matches!(death, Death::Silent) {
            let stays = self.random.chance(500);
            self.write(replica, stays.then(|| record(replica, RankPhase::Ready, 0, epoch.generation)));
        }
        let back = self.random.between(self.shape.back / 30, self.shape.back);
        self.post(back, SimulationEvent::Form(replica));
    }

    pub(super) fn resume(&mut self, replica: usize) {
        if std::mem::take(&mut self.replicas[replica].hung) {
            let (held, now) = (self.meter.held(self.now), self.now);
            let idle = self.replicas[replica].epoch.as_mut().filter(|epoch| epoch.free_at <= now);
            idle.into_iter().for_each(|epoch| epoch.idle_since = Some(held));
            for message in std::mem::take(&mut self.replicas[replica].stash) {
                self.deliver(message);
            }
            self.wake_in_time(replica);
        }
    }

    pub(super) fn within(&mut self, replica: usize, number: u64, what: Internal) {
        let it = &mut self.replicas[replica];
        let Some(epoch) = it.epoch.as_mut().filter(|epoch| epoch.number == number) else { return };
        match what {
            Internal::Free if epoch.free_at == self.now && !it.hung => {
                epoch.idle_since = Some(self.meter.held(self.now))
            }
            Internal::Free => {}
            Internal::Die(death) => {
                self.had_faults = true;
                self.end(replica, death);
            }
            what if it.hung => it.stash.push(SimulationEvent::Within(replica, number, what)),
            Internal::Computed(ranks) => {
                for (step, partials) in ranks {
                    self.lead(replica, LeaderEvent::Computed(step, partials));
                }
            }
            Internal::Drain => {
                epoch.draining = true;
                let generation = epoch.generation;
                self.write(replica, Some(record(replica, RankPhase::Draining, number, generation)));
                self.lead(replica, LeaderEvent::Drain);
            }
        }
    }

    /// Handles a message from a gateway.
    pub(super) fn hear_gateway(&mut self, link: usize, up: LeaderMessage) {
        let (replica, number) = (self.links[link].replica, self.links[link].epoch);
        let it = &mut self.replicas[replica];
        if it.hung {
            it.stash.push(SimulationEvent::LeaderMessage(link, up));
            return;
        }
        let Some(epoch) = it.epoch.as_mut().filter(|epoch| epoch.number == number) else {
            if matches!(up, LeaderMessage::Hello) {
                self.send_down(link, GatewayMessage::Closed);
            }
            return;
        };
        let gateway = GatewayId(link as u64);
        match up {
            LeaderMessage::Hello => {
                epoch.links.insert(link);
                self.links[link].replica_end = true;
                self.welcome(link);
                self.lead(replica, LeaderEvent::Attached(gateway, CreditMode::OnDemand));
            }
            LeaderMessage::Closed if std::mem::take(&mut self.links[link].replica_end) => {
                epoch.links.remove(&link);
                epoch.waiting.retain(|it| it.link != link);
                self.lead(replica, LeaderEvent::Detached(gateway));
            }
            _ if !self.links[link].replica_end => {}
            LeaderMessage::Piece(piece, patience) => {
                let deadline = self.now + patience;
                if self.thorough && !epoch.draining {
                    epoch.note_waiting(link, &piece, deadline);
                }
                let deadline = Duration::from_micros(deadline - epoch.start);
                self.lead(replica, LeaderEvent::Arrived(gateway, Piece { deadline, ..piece }));
            }
            LeaderMessage::Demand(demand) => self.lead(replica, LeaderEvent::DemandReported(gateway, demand)),
            LeaderMessage::Withdraw(tag) => {
                epoch.waiting.retain(|it| (it.link, it.tag) != (link, tag));
                self.lead(replica, LeaderEvent::Withdrawn(gateway, tag));
            }
            LeaderMessage::Closed => {}
        }
    }

    fn welcome(&mut self, link: usize) {
        let (replica, epoch) = (self.links[link].replica, self.links[link].epoch);
        let Some(generation) = self.replicas[replica].epoch.as_ref().map(|epoch| epoch.generation) else { return };
        let version = Version { generation, fingerprint: fingerprint(generation) };
        let (ranks, step_tokens) = (self.shape.ranks as u32, self.shape.budget as u64);
        self.send_down(
            link,
            GatewayMessage::Welcome(Welcome {
                protocol: 2,
                epoch,
                version,
                ranks,
                outputs: 1,
                output_names: [].into(),
                offered_kinds: [protocol::ReadoutKind::Score].into(),
                step_tokens,
                vocab: VOCAB,
                fingerprints: Fingerprints::default(),
            }),
        );
    }

    fn lead(&mut self, replica: usize, event: LeaderEvent) {
        let Some(epoch) = &mut self.replicas[replica].epoch else { return };
        let now = Duration::from_micros(self.now - epoch.start);
        epoch.leader.handle(now, event, &mut epoch.actions);
        let soon = self.now + self.random.below(50);
        epoch.due.get_or_insert(soon);
        self.wake_in_time(replica);
    }

    /// Schedules the leader's next wake-up.
    fn wake_in_time(&mut self, replica: usize) {
        let Some(epoch) = &self.replicas[replica].epoch else { return };
        let wake = epoch.leader.wakes_at().map(|wake| self.late(epoch.start + wake.as_micros() as Micros));
        let Some(wake) = wake.into_iter().chain(epoch.due).min().map(|wake| wake.max(self.now)) else { return };
        if epoch.wakes.is_none_or(|before| wake < before) {
            let number = epoch.number;
            self.replicas[replica].epoch.as_mut().into_iter().for_each(|epoch| epoch.wakes = Some(wake));
            self.post(wake - self.now, SimulationEvent::WakeLeader(replica, number));
        }
    }

    pub(super) fn wake_leader(&mut self, replica: usize, number: u64) {
        let it = &mut self.replicas[replica];
        let Some(epoch) = it.epoch.as_mut().filter(|epoch| epoch.number == number) else { return };
        // ignore outdated wake-ups: an earlier one has been posted since
        if epoch.wakes == Some(self.now) {
            epoch.wakes = None;
            if !it.hung {
                self.advance(replica);
                self.wake_in_time(replica);
            }
        }
    }

    /// Lets the leader process all events that it has received.
    fn advance(&mut self, replica: usize) {
        let (budget, next) = (self.shape.budget, self.now + 4 * self.shape.full_step());
        let Some(epoch) = &mut self.replicas[replica].epoch else { return };
        epoch.due = None;
        if self.thorough {
            epoch.check_waiting(self.now, next, budget);
        }
        let now = Duration::from_micros(self.now - epoch.start);
        epoch.leader.advance(now, &mut epoch.actions);
        for action in std::mem::take(&mut epoch.actions) {
            match action {
                LeaderAction::Compute(work) => self.compute(replica, &work),
                LeaderAction::Credit(change) => {
                    self.send_down(change.gateway.0 as usize, GatewayMessage::Credits(change))
                }
                LeaderAction::Answer(gateway, answers, _) => {
                    self.send_down(gateway.0 as usize, GatewayMessage::Results(answers))
                }
                LeaderAction::Reject(gateway, those) => {
                    self.send_down(gateway.0 as usize, GatewayMessage::Rejections(those))
                }
                LeaderAction::Draining(gateway) => self.send_down(gateway.0 as usize, GatewayMessage::Draining),
                LeaderAction::Detach(gateway, problem) => panic!("{gateway:?} does not keep to the rules: {problem}"),
                LeaderAction::End(ending) => {
                    let epoch = self.replicas[replica].epoch.as_ref().unwrap();
                    let known = if ending == EpochEnd::Drained { epoch.draining } else { epoch.hurt };
                    assert!(known, "replica {replica} ends its epoch for no reason: {ending}");
                    self.client_records.saw(match ending {
                        EpochEnd::Drained => "drained",
                        EpochEnd::Overdue(_) => "overdue",
                        EpochEnd::OutOfStep { .. } | EpochEnd::Rows { .. } => "out of step",
                    });
                    return self.end(replica, Death::Orderly);
                }
            }
        }
    }

    /// Computes a step: the ranks start and finish together, and their reports arrive one after another.
    fn compute(&mut self, replica: usize, work: &ComputeStep) {
        let begin = self.now + self.delay();
        let slow = if self.slow > 0 && self.random.chance(self.slow) { 3 } else { 1 };
        let took = slow * (self.shape.step + self.shape.token * work.batch.tokens.len() as Micros);
        let now = self.now;
        assert!(work.batch.tokens.len().max(work.batch.ends.len()) <= self.shape.budget);
        let epoch = self.replicas[replica].epoch.as_mut().unwrap();
        self.meter.computes(now, took, epoch.idle_since.take());
        epoch.free_at = epoch.free_at.max(begin) + took;
        let (free_at, number, generation) = (epoch.free_at, epoch.number, epoch.generation);
        let sequences = sequences(&work.batch);
        if self.thorough {
            sequences.iter().for_each(|tokens| epoch.take_waiting(now, tokens));
        }
        let (silent, skips) = (epoch.silent, epoch.skips);
        self.post(free_at - now, SimulationEvent::Within(replica, number, Internal::Free));
        // at most one rank is wrong: two with the same error could not be detected
        let wrong = self.random.chance(self.wrong).then(|| self.random.below(self.shape.ranks as u64) as usize);
        for first_rank in (0..self.shape.ranks).step_by(self.shape.per_worker) {
            let ranks = first_rank..(first_rank + self.shape.per_worker).min(self.shape.ranks);
            if silent.is_some_and(|rank| ranks.contains(&rank)) {
                continue;
            }
            let of_rank = |rank| {
                let (logits, checksums) = sequences.iter().map(|tokens| partial(tokens, generation, rank)).unzip();
                Partials::new(1, logits, checksums).unwrap()
            };
            let mut stamp = work.stamp;
            stamp.step += u64::from(skips.is_some_and(|rank| ranks.contains(&rank)));
            let mut computed: Vec<_> = ranks.clone().map(|rank| (RankStep { rank, stamp }, of_rank(rank))).collect();
            if let Some((step, partials)) = computed.iter_mut().find(|(step, _)| Some(step.rank) == wrong) {
                self.tamper(step, partials);
                // the leader ends the epoch if a rank reports too few results
                let short = partials.len() < sequences.len();
                self.replicas[replica].epoch.as_mut().unwrap().hurt |= short;
            }
            let arrives = free_at + self.delay();
            let heard = &mut self.replicas[replica].epoch.as_mut().unwrap().heard[first_rank];
            *heard = arrives.max(*heard);
            let after = *heard - now;
            self.post(after, SimulationEvent::Within(replica, number, Internal::Computed(computed)));
        }
    }

    /// Corrupts the results of a rank.
    fn tamper(&mut self, step: &mut RankStep, partials: &mut Partials) {
        self.client_records.had_wrong_results = true;
        let kinds = if self.shape.ranks > 1 { 5 } else { 3 };
        let (mut logits, mut checksums) = partials.clone().into_parts();
        let place = self.random.below(partials.len() as u64) as usize;
        match self.random.below(kinds) {
            0 => logits[place] = f32::NAN,
            1 => drop((logits.pop(), checksums.pop())),
            // results of another epoch, which only its number reveals
            2 => {
                step.stamp.epoch -= 1;
                logits.iter_mut().for_each(|logit| *logit += 1.0);
            }
            // results of another row, which can be detected only with a second rank
            3 => (logits[place], checksums[place]) = (1.0, checksums[place] ^ 1),
            _ => {
                logits.rotate_left(1);
                checksums.rotate_left(1);
            }
        }
        *partials = Partials::new(1, logits, checksums).unwrap();
    }
}

// === impl Epoch ===

impl Epoch {
    fn note_waiting(&mut self, link: usize, piece: &Piece, deadline: Micros) {
        for tail in &piece.tails {
            let tokens = [&piece.prefix[..], &tail.ids].concat();
            self.waiting.push(WaitingSequence { link, tag: piece.tag, tokens, deadline });
        }
    }

    /// Removes a computed sequence from the waiting ones. Panics if it was not there, was already computed, or has
    /// expired.
    fn take_waiting(&mut self, now: Micros, tokens: &[u32]) {
        self.waiting.retain(|it| it.deadline > now);
        let place = self.waiting.iter().position(|it| it.tokens == tokens);
        self.waiting.remove(place.expect("what is computed waits here"));
    }

    /// Checks that no more tokens wait than credits allow: a step, a last piece, and the overdraft of each gateway.
    /// Sequences whose deadline is before the next step, at `next`, are not counted: the leader may have dropped them.
    fn check_waiting(&mut self, now: Micros, next: Micros, budget: usize) {
        self.waiting.retain(|it| it.deadline > now);
        let of_link = |link: &usize| {
            let mut packer = Packer::default();
            let waiting = self.waiting.iter().filter(|it| it.link == *link && it.deadline > next);
            waiting.for_each(|it| packer.push(it.tokens.as_slice().into()));
            packer.tokens()
        };
        let waiting: usize = self.links.iter().map(of_link).sum();
        let most = 2 * budget + self.links.len() * budget / 2;
        assert!(waiting <= most, "{waiting} tokens wait at {} links, at most {most} may", self.links.len());
    }

    /// Checks that nothing waits, neither here nor in the leader.
    pub(super) fn check_idle(&mut self, now: Micros) {
        self.waiting.retain(|it| it.deadline > now);
        assert!(self.waiting.is_empty() && self.leader.stats().waiting == 0);
    }
}
