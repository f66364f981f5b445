//! The state machine of a replica's leader for one epoch: [`LeaderEvent`]s go in with the time at which they happen,
//! [`LeaderAction`]s come out. It combines the planner, the credits and the watchdog, reads no clock and opens no connection.
//!
//! A step is planned when the ranks are idle. One more is planned ahead if the queue fills a step, because a partial
//! step that is planned early is only smaller than necessary. It is planned shortly before the ranks need it, so that
//! late arrivals can be part of it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use model::{ADAPTER, PackedBatch};
use protocol::{Demand, Partials, Piece, RankStep, ReplicaAnswer, Reply, Stamp, Tag, Tail};

use crate::plan::{self, Allowance, Change, Credits, DeviceDemand, GatewayId, Item, Manner, Planner, Watchdog};

/// Settings of a leader for one epoch.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Settings {
    /// Settings for filling steps.
    pub plan: plan::Settings,
    /// The generation of the weights and the epoch. Steps are numbered from here.
    pub stamp: Stamp,
    /// Number of ranks of the replica.
    pub ranks: usize,
    /// Size of the vocabulary. Token ids are below this.
    pub vocab: usize,
    /// The time limit of a step.
    pub allowance: Allowance,
}

/// An input of the leader.
#[derive(Debug, Clone, PartialEq)]
pub enum LeaderEvent {
    /// A gateway has connected.
    Attached(GatewayId, Manner),
    /// A gateway has disconnected.
    Detached(GatewayId),
    /// A gateway has reported its demand for one tenant.
    Wanted(GatewayId, Demand),
    /// A gateway has sent a piece.
    Arrived(GatewayId, Piece),
    /// A gateway has withdrawn a piece.
    Withdrawn(GatewayId, Tag),
    /// A rank has computed a step.
    Computed(RankStep, Partials),
    /// Stop accepting new work.
    Drain,
}

/// An output of the leader, to be carried out by the caller.
#[derive(Debug, Clone, PartialEq)]
pub enum LeaderAction {
    /// Send a step to all ranks.
    Compute(ComputeStep),
    /// Send credits to a gateway.
    Credit(Change),
    /// Send the results of a step to a gateway, with the duration of the step.
    Answer(GatewayId, Vec<ReplicaAnswer>, Duration),
    /// Tell a gateway which conversations were rejected.
    Reject(GatewayId, Vec<ReplicaAnswer>),
    /// Tell a gateway that no new work is accepted.
    Draining(GatewayId),
    /// Close the connection of a gateway that violated the protocol, for this reason.
    Detach(GatewayId, String),
    /// End the epoch.
    End(EpochEnd),
}

/// A step to be computed by the ranks.
#[derive(Debug, Clone, PartialEq)]
pub struct ComputeStep {
    /// The step's id.
    pub stamp: Stamp,
    /// The packed token sequences.
    pub batch: Arc<PackedBatch>,
    /// The `traceparent` of one of the traces in the step.
    pub trace: Option<Arc<str>>,
}

/// The reason why an epoch has ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EpochEnd {
    /// All accepted work is done.
    #[error("drained")]
    Drained,
    /// The ranks did not finish a step in time.
    #[error("step {0} is overdue")]
    Overdue(u64),
    /// A rank returned results for the wrong number of sequences.
    #[error("rank {rank} returned results for {found} sequences, expected {expected}")]
    Rows {
        /// The rank.
        rank: usize,
        /// Number of sequences in the rank's results.
        found: usize,
        /// Number of sequences in the step.
        expected: usize,
    },
    /// A rank returned results for the wrong step.
    #[error("rank {rank} answered step {found}, expected {expected:?}")]
    OutOfStep {
        /// The rank.
        rank: usize,
        /// The step of the results.
        found: u64,
        /// The step that was expected; None if the rank had no step.
        expected: Option<u64>,
    },
}

/// Statistics of a leader for one epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct LeaderStats {
    /// Number of computed steps.
    pub steps: u64,
    /// Duration of the last one.
    pub took: Duration,
    /// Number of computed tokens.
    pub computed_tokens: u64,
    /// Number of tokens of all computed sequences, with shared prefixes counted for each.
    pub input_tokens: u64,
    /// Number of sequences in the queue.
    pub waiting: usize,
    /// Tokens computed per second, idle time excluded.
    pub rate: Option<f64>,
}

/// The leader of a replica during one epoch.
#[derive(Debug)]
pub struct Leader {
    settings: Settings,
    /// The names of the adapters that the ranks compute beside the model, in the order of their numbers.
    adapters: Vec<Arc<str>>,
    /// True if only these adapters have a reward head.
    is_only_a_base: bool,
    /// The id of the last step.
    stamp: Stamp,
    planner: Planner,
    credits: Credits,
    watchdog: Watchdog,
    gateways: BTreeSet<GatewayId>,
    /// Steps that were sent to the ranks, oldest first.
    in_flight: VecDeque<InFlightStep>,
    /// Maximum number of these steps.
    permitted: usize,
    draining: bool,
    /// End of the current round of credits, unless a step is formed before.
    round_ends: Duration,
    /// Arrival of the first piece since the queue was last empty, and of the last piece.
    waits_since: Duration,
    came: Duration,
    stats: LeaderStats,
}

/// A step that was sent to the ranks.
#[derive(Debug)]
struct InFlightStep {
    stamp: Stamp,
    items: Vec<Item>,
    batch: Arc<PackedBatch>,
    /// The results of each rank, once they have arrived.
    ranks: Vec<Option<(RankStep, Partials)>>,
    /// For each sequence, the number of its tokens that no other one shares, and the indexes of its read positions.
    sequences: Vec<(usize, (usize, usize))>,
}

/// Maximum total time that a partial step waits, as a multiple of `linger`.
const LONGEST_LINGER: u32 = 10;
/// Length of a credit round while no step is formed. Unused credits are reserved for two rounds.
const IDLE_ROUND: Duration = Duration::from_millis(200);
/// Maximum number of steps that the ranks hold.
pub(crate) const AHEAD: usize = 2;
/// Limit on tokens sent beyond the credits, in steps. A gateway that exceeds it is disconnected.
const OVERDRAFT: i64 = 8;

// === impl Leader ===

impl Leader {
    /// Creates a leader without gateways and with an empty queue. `probe` is the number of tokens and the duration of a
    /// first measured step.
    pub fn new(settings: Settings, probe: Option<(usize, Duration)>) -> Self {
        let mut watchdog = Watchdog::new(settings.allowance);
        if let Some((tokens, took)) = probe {
            watchdog.started(Duration::ZERO, 0, tokens);
            watchdog.finished(took, 0);
        }
        Self {
            settings,
            adapters: Vec::new(),
            is_only_a_base: false,
            stamp: settings.stamp,
            planner: Planner::new(settings.plan),
            credits: Credits::new(settings.plan.budget as u64),
            watchdog,
            gateways: BTreeSet::new(),
            in_flight: VecDeque::new(),
            permitted: AHEAD,
            draining: false,
            round_ends: Duration::ZERO,
            waits_since: Duration::ZERO,
            came: Duration::ZERO,
            stats: LeaderStats::default(),
        }
    }

    /// Sets the names of the adapters that the ranks compute beside the model, in the order of their numbers.
    pub fn with_adapters(self, adapters: Vec<Arc<str>>) -> Self {
        Self { adapters, ..self }
    }

    /// Refuses conversations without an adapter if `is_only_a_base` is true.
    #[must_use]
    pub fn only_a_base(self, is_only_a_base: bool) -> Self {
        Self { is_only_a_base, ..self }
    }

    /// Handles an event. `now` must never decrease. Call [`advance`](Self::advance) after the last event that has
    /// happened by then, to plan with all of them.
    pub fn handle(&mut self, now: Duration, event: LeaderEvent, actions: &mut Vec<LeaderAction>) {
        match event {
            LeaderEvent::Attached(gateway, manner) => {
                self.gateways.insert(gateway);
                self.credits.connect(gateway, manner);
                if self.draining {
                    actions.push(LeaderAction::Draining(gateway));
                }
            }
            LeaderEvent::Detached(gateway) => self.detach(gateway),
            LeaderEvent::Wanted(gateway, demand) => self.credits.wanted(gateway, demand),
            LeaderEvent::Arrived(gateway, piece) => self.accept_piece(now, gateway, piece, actions),
            // results of steps that are already sent still come; the gateway ignores them
            LeaderEvent::Withdrawn(gateway, tag) => self.planner.cancel(gateway, tag),
            LeaderEvent::Computed(rank, partials) => self.computed(now, rank, partials, actions),
            LeaderEvent::Drain => {
                if !self.draining {
                    actions.extend(self.gateways.iter().map(|gateway| LeaderAction::Draining(*gateway)));
                }
                self.draining = true;
            }
        }
    }

    /// Returns the need of the replica for its devices.
    pub fn demand(&self, now: Duration) -> DeviceDemand {
        let (steps, waits) = (self.in_flight.len(), self.wants_step(now, AHEAD));
        DeviceDemand { steps, waits, tenants: self.credits.tenants() }
    }

    /// Limits the number of steps that the ranks hold, because other replicas use the same devices.
    pub fn permit(&mut self, steps: usize) {
        self.permitted = steps;
    }

    /// Returns the number of steps that the ranks hold.
    pub fn steps_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Plans steps, grants credits, and checks for overdue steps and the end of a drain.
    pub fn advance(&mut self, now: Duration, actions: &mut Vec<LeaderAction>) {
        while self.wants_step(now, self.permitted)
            && let Some((batch, items)) = self.next_step(now)
        {
            actions.push(LeaderAction::Compute(self.start(now, batch, items)));
            self.round_ends = now;
        }
        if now >= self.round_ends {
            self.round_ends = now + IDLE_ROUND;
            self.credits.end_round();
        }
        if !self.draining {
            actions.extend(self.credits.grant(self.planner.tokens()).into_iter().map(LeaderAction::Credit));
        }
        if let Some(step) = self.watchdog.overdue(now) {
            actions.push(LeaderAction::End(EpochEnd::Overdue(step)));
        } else if self.draining && self.in_flight.is_empty() && self.planner.is_empty() {
            actions.push(LeaderAction::End(EpochEnd::Drained));
        }
    }

    /// Returns the time of the next call of [`advance`](Self::advance) if no event comes before.
    pub fn wakes_at(&self) -> Option<Duration> {
        let lingers = self.in_flight.is_empty() && !self.planner.is_empty() && self.permitted > 0;
        let lingers_until = lingers.then(|| self.lingers_until());
        let round_ends = (self.credits.granted() > 0).then_some(self.round_ends);
        let next =
            (self.is_full() && (1..self.permitted).contains(&self.in_flight.len())).then(|| self.watchdog.next_due());
        self.watchdog.overdue_at().into_iter().chain(lingers_until).chain(round_ends).chain(next).min()
    }

    /// Returns the statistics.
    pub fn stats(&self) -> LeaderStats {
        LeaderStats { waiting: self.planner.len(), rate: self.watchdog.rate(), ..self.stats }
    }

    /// Returns true if a step can start, with at most `most` steps in flight.
    fn wants_step(&self, now: Duration, most: usize) -> bool {
        match self.in_flight.len() {
            in_flight if in_flight >= most => false,
            0 if self.planner.is_empty() => false,
            0 => self.is_full() || self.draining || now >= self.lingers_until(),
            _ => self.is_full() && now >= self.watchdog.next_due(),
        }
    }

    /// Forms the next step for the time at which the ranks become free. Pieces whose deadline falls within the next
    /// `patience + 1` full steps take precedence.
    fn next_step(&mut self, now: Duration) -> Option<(PackedBatch, Vec<Item>)> {
        let plan::Settings { budget, patience, .. } = self.settings.plan;
        let begins = now.max(self.watchdog.free_at());
        self.planner.next_step(begins, begins.saturating_add(self.watchdog.takes(budget) * (patience + 1)))
    }

    /// Returns true if the queue fills a step.
    fn is_full(&self) -> bool {
        self.planner.tokens() >= self.settings.plan.budget as u64
    }

    /// Returns the time until which a partial step waits for more pieces. It is bounded, also if pieces keep arriving.
    fn lingers_until(&self) -> Duration {
        let linger = self.settings.plan.linger;
        (self.came + linger).min(self.waits_since + linger * LONGEST_LINGER)
    }

    fn detach(&mut self, gateway: GatewayId) {
        self.gateways.remove(&gateway);
        self.credits.disconnect(gateway);
        self.planner.disconnect(gateway);
    }

    fn accept_piece(&mut self, now: Duration, gateway: GatewayId, mut piece: Piece, actions: &mut Vec<LeaderAction>) {
        if !self.gateways.contains(&gateway) {
            return;
        }
        let tag = piece.tag;
        self.credits.spent(gateway, piece.tokens());
        let lowest = -OVERDRAFT.saturating_mul(self.settings.plan.budget as i64);
        let problem = if self.planner.holds(gateway, tag) {
            Some(format!("piece {} was sent twice with attempt {}", tag.piece.0, tag.attempt))
        } else if self.credits.balance(gateway).is_some_and(|balance| balance < lowest) {
            Some("the gateway sent more tokens than its credits allow".to_owned())
        } else {
            None
        };
        if let Some(problem) = problem {
            self.detach(gateway);
            actions.push(LeaderAction::Detach(gateway, problem));
            return;
        }
        if self.planner.is_empty() {
            self.waits_since = now;
        }
        self.came = now;
        let (prefix, mut rejections) = (std::mem::take(&mut piece.prefix), Vec::new());
        let adapter = self.adapter(&piece.adapter);
        let whole = |Tail { conversation, ids, readout }: Tail| {
            let tokens = || prefix.iter().chain(&*ids).copied();
            let checked = adapter.clone().and_then(|adapter| {
                self.check(tokens())?;
                check_reads(&readout.positions, tokens().count()).map(|()| adapter)
            });
            match checked {
                Ok(adapter) => Some(Tail { conversation, ids: adapter.into_iter().chain(tokens()).collect(), readout }),
                Err(reply) => {
                    rejections.push(ReplicaAnswer { tag, conversation: conversation as usize, reply });
                    None
                }
            }
        };
        piece.tails = std::mem::take(&mut piece.tails).into_iter().filter_map(whole).collect();
        self.planner.push(Item { gateway, piece });
        if !rejections.is_empty() {
            actions.push(LeaderAction::Reject(gateway, rejections));
        }
    }

    /// Returns the id that precedes the sequences of an adapter; None for the model itself.
    fn adapter(&self, name: &str) -> Result<Option<u32>, Reply> {
        match self.adapters.iter().position(|other| **other == *name) {
            _ if name.is_empty() && self.is_only_a_base => {
                Err(Reply::Failed(format!("the model has no reward head: name one of {}", self.adapters.join(", "))))
            }
            _ if name.is_empty() => Ok(None),
            Some(position) => Ok(Some(ADAPTER + 1 + position as u32)),
            None => Err(Reply::Failed(format!("the replica does not have the adapter {name:?}"))),
        }
    }

    /// Checks a sequence. The error is the reply to the gateway.
    fn check(&self, mut tokens: impl Iterator<Item = u32> + Clone) -> Result<(), Reply> {
        let (vocab, count) = (self.settings.vocab, tokens.clone().count());
        match tokens.find(|id| *id as usize >= vocab) {
            _ if self.draining => Err(Reply::Declined),
            Some(id) => Err(Reply::Failed(format!("token id {id} is outside the vocabulary of {vocab}"))),
            None => self.settings.plan.check(count).map_err(|refusal| Reply::Failed(refusal.to_string())),
        }
    }

    fn start(&mut self, now: Duration, batch: PackedBatch, items: Vec<Item>) -> ComputeStep {
        self.stamp.step += 1;
        let stamp = self.stamp;
        let [reads, places] = reads(&items);
        let sequences = batch.unshared().into_iter().zip(places).collect();
        let batch = Arc::new(batch.with_reads(&reads));
        self.watchdog.started(now, stamp.step, batch.tokens.len());
        self.stats.input_tokens += tails(&items).map(|tail| model::tokens(&tail.ids) as u64).sum::<u64>();
        let trace = items.iter().map(|item| &item.piece.traceparent).find(|trace| !trace.is_empty()).cloned();
        let ranks = vec![None; self.settings.ranks];
        self.in_flight.push_back(InFlightStep { stamp, items, batch: Arc::clone(&batch), ranks, sequences });
        ComputeStep { stamp, batch, trace }
    }

    fn computed(&mut self, now: Duration, of: RankStep, partials: Partials, actions: &mut Vec<LeaderAction>) {
        let (rank, found) = (of.rank, of.stamp.step);
        let empty = |in_flight: &&mut InFlightStep| in_flight.ranks.get(rank).is_some_and(Option::is_none);
        // ranks answer in order, so this must be the oldest step without an answer of this rank
        let in_flight = match self.in_flight.iter_mut().find(empty) {
            Some(in_flight) if in_flight.stamp.step == found => in_flight,
            other => {
                let expected = other.map(|in_flight| in_flight.stamp.step);
                actions.push(LeaderAction::End(EpochEnd::OutOfStep { rank, found, expected }));
                return;
            }
        };
        let expected = in_flight.batch.ends.len();
        if partials.len() != expected {
            actions.push(LeaderAction::End(EpochEnd::Rows { rank, found: partials.len(), expected }));
            return;
        }
        in_flight.ranks[rank] = Some((of, partials));
        while let Some(in_flight) = self.in_flight.pop_front_if(|in_flight| in_flight.ranks.iter().all(Option::is_some))
        {
            self.finish(now, in_flight, actions);
        }
    }

    /// Sends the results of a finished step to the gateways.
    fn finish(&mut self, now: Duration, in_flight: InFlightStep, actions: &mut Vec<LeaderAction>) {
        let took = self.watchdog.finished(now, in_flight.stamp.step).unwrap_or_default();
        self.stats.steps += 1;
        self.stats.took = took;
        self.stats.computed_tokens += in_flight.batch.tokens.len() as u64;
        let (ranks, results): (Vec<RankStep>, Vec<Partials>) = in_flight.ranks.into_iter().flatten().unzip();
        let (ranks, outputs) = (Arc::from(ranks), results.first().map_or(1, Partials::outputs));
        // of all ranks, in rank order
        let partials = |place| {
            let mut all = Partials::empty(outputs);
            results.iter().filter_map(|of_rank| of_rank.get(place)).for_each(|partial| all.push(partial));
            all
        };
        let mut answers: BTreeMap<GatewayId, Vec<ReplicaAnswer>> = BTreeMap::new();
        let sequences = in_flight.items.iter().flat_map(|Item { gateway, piece }| {
            piece.tails.iter().map(move |tail| (*gateway, piece.tag, tail.conversation))
        });
        for ((place, (gateway, tag, conversation)), (tokens, reads)) in sequences.enumerate().zip(in_flight.sequences) {
            // the gateway has disconnected
            if !self.gateways.contains(&gateway) {
                continue;
            }
            let reply = Reply::Computed {
                ranks: Arc::clone(&ranks),
                partials: partials(place),
                tokens: tokens as u32,
                reads: (reads.0..reads.0 + reads.1).map(partials).collect(),
            };
            let answer = ReplicaAnswer { tag, conversation: conversation as usize, reply };
            answers.entry(gateway).or_default().push(answer);
        }
        actions.extend(answers.into_iter().map(|(gateway, answers)| LeaderAction::Answer(gateway, answers, took)));
    }
}

/// Checks the read positions of a conversation.
fn check_reads(reads: &[u32], tokens: usize) -> Result<(), Reply> {
    match reads.iter().find(|read| !(1..=tokens).contains(&(**read as usize))) {
        Some(read) => Err(Reply::Failed(format!("cannot read a score after {read} tokens, the sequence has {tokens}"))),
        None => Ok(()),
    }
}

/// Returns the read positions of a step, each with the index of its sequence. Also returns, for each sequence, the index
/// of its first read position behind all sequences, and their number.
fn reads(items: &[Item]) -> [Vec<(usize, usize)>; 2] {
    let (mut reads, mut places) = (Vec::new(), Vec::new());
    let sequences = tails(items).count();
    for own in tails(items).map(|tail| &tail.readout.positions) {
        let first = if own.is_empty() { 0 } else { sequences + reads.len() };
        reads.extend(own.iter().map(|read| (places.len(), *read as usize)));
        places.push((first, own.len()));
    }
    [reads, places]
}

/// Returns the conversations of a step, in the order of its sequences.
fn tails(items: &[Item]) -> impl Iterator<Item = &Tail> {
    items.iter().flat_map(|item| &item.piece.tails)
}

#[cfg(test)]
mod tests;
