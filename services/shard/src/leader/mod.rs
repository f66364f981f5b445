//! The state machine of a replica's leader for one epoch. [`LeaderEvent`]s go in with the time at which they happen, and
//! [`LeaderAction`]s come out. It combines the planner, the credits and the watchdog. It reads no clock and opens no
//! connection.
//!
//! A step is planned when the ranks are idle. One more is planned ahead if the queue fills a step, because a partial
//! step that is planned early is only smaller than necessary. It is planned shortly before the ranks need it, so that
//! late arrivals can be part of it.

mod canary;
mod in_flight;
mod readout;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use model::{ADAPTER_ID_BASE, PackedBatch, Pass, Sharing};
use protocol::{Demand, Partials, Piece, PrefixChanges, RankStep, ReadoutKind, ReplicaAnswer, Reply, Stamp, Tag, Tail};

pub use self::canary::Canary;
use self::canary::{CANARY_GATEWAY, CanarySchedule};
use self::in_flight::{CollectedResults, InFlightStep};
use crate::plan::{
    self, AcceptedPiece, CacheSettings, CreditGrant, Credits, DeviceDemand, GatewayId, LongId, Planner, PoolUsage,
    StepTimeLimit, StepWork, TokenSequence, Watchdog,
};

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
    pub time_limit: StepTimeLimit,
}

/// An input of the leader.
#[derive(Debug, Clone, PartialEq)]
pub enum LeaderEvent {
    /// A gateway has connected.
    Attached(GatewayId),
    /// A gateway has disconnected.
    Detached(GatewayId),
    /// A gateway has reported its demand for one tenant.
    DemandReported(GatewayId, Demand),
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
    /// Tell all gateways how the prefix cache has changed.
    Announce(PrefixChanges),
    /// Send credits to a gateway.
    Credit(CreditGrant),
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
    /// The part of the model to compute.
    pub pass: Pass,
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
    /// The canary has other bits. No result of its step was sent.
    #[error("the canary has other bits")]
    CanaryChanged,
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
    pub last_step_duration: Duration,
    /// False if the last step has answered only the canary.
    pub last_step_had_work: bool,
    /// Cost of the last one.
    pub last_step_cost: u64,
    /// Number of computed tokens.
    pub computed_tokens: u64,
    /// Number of tokens of all computed sequences, with shared prefixes counted for each.
    pub input_tokens: u64,
    /// Number of those that came from the prefix cache.
    pub reused_tokens: u64,
    /// Number of pages that were overwritten or found no room.
    pub evicted_pages: u64,
    /// Number of states that were overwritten or found no room.
    pub evicted_states: u64,
    /// Number of pages that hold tokens.
    pub used_pages: usize,
    /// Number of those that unfinished long conversations need.
    pub pinned_pages: usize,
    /// Number of states that belong to a page.
    pub used_states: usize,
    /// Number of canaries that had their bits.
    pub canaries: u64,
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
    /// The kind of values that the ranks return.
    readout_kind: ReadoutKind,
    /// The id of the last step.
    stamp: Stamp,
    planner: Planner,
    credits: Credits,
    watchdog: Watchdog,
    canary: Option<CanarySchedule>,
    gateways: BTreeSet<GatewayId>,
    /// Steps that were sent to the ranks, oldest first.
    in_flight: VecDeque<InFlightStep>,
    /// Maximum number of these steps.
    permitted_steps: usize,
    /// The results of the computed parts of long conversations.
    unfinished: BTreeMap<LongId, CollectedResults>,
    is_draining: bool,
    /// True if gateways must not serve this version any more.
    is_rolled_back: bool,
    /// End of the current round of credits, unless a step is formed before.
    round_ends_at: Duration,
    /// Arrival of the first piece since the queue was last empty.
    first_arrival: Duration,
    /// Arrival of the last piece.
    last_arrival: Duration,
    stats: LeaderStats,
}

/// Maximum total time that a partial step waits, as a multiple of `linger`.
const MAX_LINGER_FACTOR: u32 = 10;
/// Length of a credit round while no step is formed. Unused credits are reserved for two rounds.
const IDLE_ROUND_LENGTH: Duration = Duration::from_millis(200);
/// Maximum number of steps that the ranks hold.
const MAX_STEPS_IN_FLIGHT: usize = 2;
/// Limit on tokens sent beyond the credits, in steps. A gateway that exceeds it is disconnected.
const MAX_OVERDRAFT_STEPS: i64 = 8;

// === impl Leader ===

impl Leader {
    /// Creates a leader without gateways and with an empty queue. `probe` is the number of tokens and the duration of a
    /// first measured step.
    pub fn new(settings: Settings, probe: Option<(usize, Duration)>) -> Self {
        let mut watchdog = Watchdog::new(settings.time_limit);
        if let Some((tokens, duration)) = probe {
            watchdog.start_step(Duration::ZERO, 0, StepWork { tokens, cost: settings.plan.cost.cost(0..tokens) });
            watchdog.finish_step(duration, 0);
        }

        Self {
            settings,
            adapters: Vec::new(),
            is_only_a_base: false,
            readout_kind: ReadoutKind::Score,
            stamp: settings.stamp,
            planner: Planner::new(settings.plan),
            credits: Credits::new(settings.plan.budget as u64),
            watchdog,
            canary: None,
            gateways: BTreeSet::new(),
            in_flight: VecDeque::new(),
            permitted_steps: MAX_STEPS_IN_FLIGHT,
            unfinished: BTreeMap::new(),
            is_draining: false,
            is_rolled_back: false,
            round_ends_at: Duration::ZERO,
            first_arrival: Duration::ZERO,
            last_arrival: Duration::ZERO,
            stats: LeaderStats::default(),
        }
    }

    /// Sets whether the version was rolled back. Pieces of gateways that still serve it are then rejected.
    pub fn set_rolled_back(&mut self, is_rolled_back: bool) {
        self.is_rolled_back = is_rolled_back;
    }

    /// Sets the names of the adapters that the ranks compute beside the model, in the order of their numbers.
    pub fn with_adapters(self, adapters: Vec<Arc<str>>) -> Self {
        Self { adapters, ..self }
    }

    /// Refuses conversations without an adapter if `is_only_a_base` is true.
    #[must_use]
    pub fn with_only_a_base(self, is_only_a_base: bool) -> Self {
        Self { is_only_a_base, ..self }
    }

    /// Uses the pools of the ranks. Call this before the first event.
    #[must_use]
    pub fn with_cache(mut self, cache: CacheSettings) -> Self {
        self.planner = Planner::with_cache(self.settings.plan, cache);
        self.credits.allow_conversations_of(self.planner.max_tokens() as u64);
        self
    }

    /// Sets the kind of values that the ranks return.
    #[must_use]
    pub fn with_readout_kind(self, readout_kind: ReadoutKind) -> Self {
        Self { readout_kind, ..self }
    }

    /// Computes a canary once in each `interval`, from `now` on.
    #[must_use]
    pub fn with_canary(self, canary: Canary, interval: Duration, now: Duration) -> Self {
        Self { canary: Some(CanarySchedule::new(canary, interval, now)), ..self }
    }

    /// Handles an event. `now` must never decrease. Call [`advance`](Self::advance) after the last event that has
    /// happened by then, to plan with all of them.
    pub fn handle(&mut self, now: Duration, event: LeaderEvent, actions: &mut Vec<LeaderAction>) {
        match event {
            LeaderEvent::Attached(gateway) => {
                self.gateways.insert(gateway);
                self.credits.connect(gateway);
                if self.is_draining {
                    actions.push(LeaderAction::Draining(gateway));
                }
            }
            LeaderEvent::Detached(gateway) => self.detach(gateway),
            LeaderEvent::DemandReported(gateway, demand) => self.credits.update_demand(gateway, demand),
            LeaderEvent::Arrived(gateway, piece) => self.accept_piece(now, gateway, piece, actions),
            // results of steps that are already sent still come; the gateway ignores them
            LeaderEvent::Withdrawn(gateway, tag) => self.planner.cancel(gateway, tag),
            LeaderEvent::Computed(rank, partials) => self.handle_computed(now, rank, partials, actions),
            LeaderEvent::Drain => self.drain(actions),
        }
    }

    /// Records that the ranks have advanced within a step, so that a slow one is not overdue.
    pub fn record_progress(&mut self, now: Duration) {
        self.watchdog.record_progress(now);
    }

    /// Queues the canary if it is due. Call this before [`demand`](Self::demand), so that it gets a turn.
    pub fn queue_canary(&mut self, now: Duration) {
        if let Some(piece) = self.canary.as_mut().and_then(|canary| canary.take_due(now)) {
            self.planner.push(piece);
        }
    }

    /// Returns the need of the replica for its devices.
    pub fn demand(&self, now: Duration) -> DeviceDemand {
        DeviceDemand {
            steps: self.in_flight.len(),
            max_steps: MAX_STEPS_IN_FLIGHT,
            is_waiting: self.wants_step(now, MAX_STEPS_IN_FLIGHT),
            tenants: self.planner.long_tenants().chain(self.credits.tenants()).collect(),
        }
    }

    /// Limits the number of steps that the ranks hold, because other replicas use the same devices.
    pub fn permit(&mut self, steps: usize) {
        self.permitted_steps = steps;
    }

    /// Returns the number of steps that the ranks hold.
    pub fn steps_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Plans steps, grants credits, and checks for overdue steps and the end of a drain.
    pub fn advance(&mut self, now: Duration, actions: &mut Vec<LeaderAction>) {
        while self.wants_step(now, self.permitted_steps)
            && let Some((batch, pieces)) = self.next_step(now)
        {
            actions.push(LeaderAction::Compute(self.start_step(now, batch, pieces)));
            self.round_ends_at = now;
        }

        let changes = self.planner.take_prefix_changes();
        if !changes.is_empty() {
            let tokens_per_second = self.watchdog.cost_rate().unwrap_or_default() as u64;
            actions.push(LeaderAction::Announce(PrefixChanges { tokens_per_second, ..changes }));
        }

        if now >= self.round_ends_at {
            self.round_ends_at = now + IDLE_ROUND_LENGTH;
            self.credits.end_round();
        }
        if !self.is_draining {
            self.credits.set_busy_tenants(self.planner.busy_tenants());
            actions.extend(self.credits.grant(self.planner.tokens()).into_iter().map(LeaderAction::Credit));
        }

        if let Some(step) = self.watchdog.overdue(now) {
            actions.push(LeaderAction::End(EpochEnd::Overdue(step)));
        } else if self.is_draining && self.in_flight.is_empty() && self.planner.is_empty() {
            actions.push(LeaderAction::End(EpochEnd::Drained));
        }
    }

    /// Returns the time of the next call of [`advance`](Self::advance) if no event comes before.
    pub fn wakes_at(&self) -> Option<Duration> {
        let is_lingering = self.in_flight.is_empty() && !self.planner.is_empty() && self.permitted_steps > 0;
        let can_plan_ahead = self.planner.is_full() && (1..self.permitted_steps).contains(&self.in_flight.len());
        let times = [
            self.watchdog.overdue_at(),
            self.canary.as_ref().and_then(CanarySchedule::due),
            is_lingering.then(|| self.lingers_until()),
            (self.credits.granted() > 0).then_some(self.round_ends_at),
            can_plan_ahead.then(|| self.watchdog.next_due()),
        ];
        times.into_iter().flatten().min()
    }

    /// Returns the statistics.
    pub fn stats(&self) -> LeaderStats {
        let PoolUsage { used_pages, pinned_pages, used_states, evicted_pages, evicted_states } =
            self.planner.pool_usage();
        let waiting = self.planner.len();
        let rate = self.watchdog.rate();
        LeaderStats {
            evicted_pages,
            evicted_states,
            used_pages,
            pinned_pages,
            used_states,
            waiting,
            rate,
            ..self.stats
        }
    }

    /// Returns true if a step can start, with at most `max_steps` steps in flight.
    fn wants_step(&self, now: Duration, max_steps: usize) -> bool {
        match self.in_flight.len() {
            in_flight if in_flight >= max_steps => false,
            0 if self.planner.is_empty() => false,
            0 => self.planner.is_full() || self.is_draining || now >= self.lingers_until(),
            _ => self.planner.is_full() && now >= self.watchdog.next_due(),
        }
    }

    /// Forms the next step for the time at which the ranks become free. Pieces whose deadline falls within the next
    /// `max_skips + 1` full steps take precedence.
    fn next_step(&mut self, now: Duration) -> Option<(PackedBatch, Vec<AcceptedPiece>)> {
        let plan::Settings { budget, max_skips, cost, .. } = self.settings.plan;
        let starts_at = now.max(self.watchdog.free_at());
        let due = starts_at.saturating_add(self.watchdog.expected_duration(cost.cost(0..budget)) * (max_skips + 1));
        self.planner.next_step(starts_at, due)
    }

    /// Returns the time until which a partial step waits for more pieces. It is bounded, also if pieces keep arriving.
    fn lingers_until(&self) -> Duration {
        let linger = self.settings.plan.linger;
        (self.last_arrival + linger).min(self.first_arrival + linger * MAX_LINGER_FACTOR)
    }

    /// Stops accepting work. Long conversations that have not begun go back, since they might outlast the drain.
    fn drain(&mut self, actions: &mut Vec<LeaderAction>) {
        if !self.is_draining {
            actions.extend(self.gateways.iter().map(|gateway| LeaderAction::Draining(*gateway)));
        }
        self.is_draining = true;

        for AcceptedPiece { gateway, tag, sequences, .. } in self.planner.remove_waiting_long() {
            let conversations = sequences.iter().map(|sequence| sequence.conversation as usize);
            let declined =
                conversations.map(|conversation| ReplicaAnswer { tag, conversation, reply: Reply::Declined });
            actions.push(LeaderAction::Reject(gateway, declined.collect()));
        }
    }

    fn detach(&mut self, gateway: GatewayId) {
        self.gateways.remove(&gateway);
        self.credits.disconnect(gateway);
        self.planner.disconnect(gateway);
    }

    /// Queues the valid conversations of a piece, and rejects the others.
    fn accept_piece(&mut self, now: Duration, gateway: GatewayId, piece: Piece, actions: &mut Vec<LeaderAction>) {
        if !self.gateways.contains(&gateway) {
            return;
        }

        let sent_tokens = piece.tokens();
        self.credits.spend(gateway, sent_tokens);
        if let Err(problem) = self.check_protocol(gateway, piece.tag) {
            self.detach(gateway);
            actions.push(LeaderAction::Detach(gateway, problem));
            return;
        }

        if self.planner.is_empty() {
            self.first_arrival = now;
        }
        self.last_arrival = now;

        let Piece { tag, prefix, tails, urgent, is_for_served, adapter, tenant, deadline, traceparent } = piece;
        let adapter_id =
            if is_for_served && self.is_rolled_back { Err(Reply::RolledBack) } else { self.adapter_id(&adapter) };
        let empty_prefix_key = self.planner.empty_prefix_key(tenant.as_deref(), &adapter);
        let mut sequences = Vec::with_capacity(tails.len());
        let mut rejections = Vec::new();
        for tail in tails {
            let conversation = tail.conversation as usize;
            match adapter_id
                .clone()
                .and_then(|adapter_id| self.build_sequence(adapter_id, &prefix, tail, tenant.is_some()))
            {
                Ok(sequence) => sequences.push(TokenSequence { empty_prefix_key, ..sequence }),
                Err(reply) => rejections.push(ReplicaAnswer { tag, conversation, reply }),
            }
        }

        let weight = tenant.as_ref().map_or(1, |tenant| self.credits.weight(tenant));
        let payer = tenant.clone();
        let long_id = None;
        let piece = AcceptedPiece { gateway, tag, sequences, tenant, weight, long_id, urgent, deadline, traceparent };
        let cost = self.planner.push(piece);
        if let Some(tenant) = payer {
            self.credits.correct_charge(&tenant, sent_tokens, cost);
        }

        if !rejections.is_empty() {
            actions.push(LeaderAction::Reject(gateway, rejections));
        }
    }

    /// Checks that a gateway was allowed to send a piece, whose tokens are already deducted from its credits.
    fn check_protocol(&self, gateway: GatewayId, tag: Tag) -> Result<(), String> {
        if self.planner.contains(gateway, tag) {
            return Err(format!("piece {} was sent twice with attempt {}", tag.piece.0, tag.attempt));
        }

        // the last piece may be a conversation that is longer than a step
        let budget = self.settings.plan.budget;
        let excess = (self.planner.max_tokens() - budget) as u64;
        let min_balance = (-MAX_OVERDRAFT_STEPS.saturating_mul(budget as i64)).saturating_sub_unsigned(excess);
        if self.credits.balance(gateway).is_some_and(|balance| balance < min_balance) {
            return Err("the gateway sent more tokens than its credits allow".to_owned());
        }
        Ok(())
    }

    /// Returns the id that precedes the sequences of an adapter; None for the model itself.
    fn adapter_id(&self, name: &str) -> Result<Option<u32>, Reply> {
        if name.is_empty() && self.is_only_a_base {
            let adapters = self.adapters.join(", ");
            return Err(Reply::Failed(format!("the model has no reward head: name one of {adapters}")));
        }
        if name.is_empty() {
            return Ok(None);
        }

        match self.adapters.iter().position(|adapter| **adapter == *name) {
            Some(index) => Ok(Some(ADAPTER_ID_BASE + 1 + index as u32)),
            None => Err(Reply::Failed(format!("the replica does not have the adapter {name:?}"))),
        }
    }

    /// Checks a conversation, and joins its prefix and its tail. The error is the reply to the gateway.
    fn build_sequence(
        &self,
        adapter_id: Option<u32>,
        prefix: &[u32],
        tail: Tail,
        has_tenant: bool,
    ) -> Result<TokenSequence, Reply> {
        if self.is_draining {
            return Err(Reply::Declined);
        }

        let Tail { conversation, ids, readout } = tail;
        let tokens = || prefix.iter().chain(&*ids).copied();
        let length = prefix.len() + ids.len();
        let vocab = self.settings.vocab;
        if let Some(id) = tokens().find(|id| *id as usize >= vocab) {
            return Err(Reply::Failed(format!("token id {id} is outside the vocabulary of {vocab}")));
        }
        self.planner.check(length, has_tenant).map_err(|error| Reply::Failed(error.to_string()))?;
        readout::check_labels(&readout, self.readout_kind, vocab).map_err(Reply::Failed)?;
        readout::check_positions(&readout, length).map_err(Reply::Failed)?;

        let ids: Arc<[u32]> = adapter_id.into_iter().chain(tokens()).collect();
        let prompt_tokens = match self.settings.plan.sharing {
            Sharing::Prefixes => prefix.len(),
            Sharing::Duplicates => 0,
        };
        Ok(TokenSequence { prompt_tokens, ..TokenSequence::new(conversation, ids, readout) })
    }

    /// Numbers a planned step, and keeps it until all ranks have computed it.
    fn start_step(&mut self, now: Duration, mut batch: PackedBatch, pieces: Vec<AcceptedPiece>) -> ComputeStep {
        let cost = self.settings.plan.cost;
        for part in pieces.iter().filter(|piece| piece.long_id.is_some()) {
            part.tenant.iter().for_each(|tenant| self.credits.charge_part(tenant, part.part_cost(cost)));
        }

        if self.readout_kind == ReadoutKind::Labels {
            batch.labels = pieces.iter().flat_map(|piece| &piece.sequences).map(TokenSequence::labels).collect();
        }

        self.stamp.step += 1;
        let stamp = self.stamp;
        let trace = pieces.iter().map(|piece| &piece.traceparent).find(|trace| !trace.is_empty()).cloned();
        let step = InFlightStep::new(stamp, batch, pieces, self.settings.ranks);
        let batch = Arc::clone(&step.batch);

        self.watchdog.start_step(now, stamp.step, StepWork::of(&batch, cost));
        self.stats.input_tokens += step.input_tokens();
        self.in_flight.push_back(step);
        ComputeStep { stamp, batch, pass: Pass::Model, trace }
    }

    /// Stores the results of a rank, and finishes the steps that all ranks have computed.
    fn handle_computed(
        &mut self,
        now: Duration,
        rank_step: RankStep,
        partials: Partials,
        actions: &mut Vec<LeaderAction>,
    ) {
        let rank = rank_step.rank;
        let found = rank_step.stamp.step;

        // ranks answer in order, so this must be the oldest step without an answer of this rank
        let step = match self.in_flight.iter_mut().find(|step| step.is_waiting_for(rank)) {
            Some(step) if step.stamp.step == found => step,
            other => {
                let expected = other.map(|step| step.stamp.step);
                actions.push(LeaderAction::End(EpochEnd::OutOfStep { rank, found, expected }));
                return;
            }
        };
        let expected = step.batch.ends.len();
        if partials.len() != expected {
            actions.push(LeaderAction::End(EpochEnd::Rows { rank, found: partials.len(), expected }));
            return;
        }

        step.add_results(rank_step, partials);
        while let Some(step) = self.in_flight.pop_front_if(|step| step.is_complete()) {
            self.finish_step(now, step, actions);
        }
    }

    /// Sends the results of a finished step to the gateways that are still connected.
    fn finish_step(&mut self, now: Duration, step: InFlightStep, actions: &mut Vec<LeaderAction>) {
        let duration = self.watchdog.finish_step(now, step.stamp.step).unwrap_or_default();
        self.stats.steps += 1;
        self.stats.last_step_duration = duration;
        self.stats.last_step_cost = StepWork::of(&step.batch, self.settings.plan.cost).cost;
        self.stats.computed_tokens += step.batch.tokens.len() as u64;

        let answers = step.into_answers(&mut self.unfinished);
        self.stats.last_step_had_work = !answers.keys().eq([&CANARY_GATEWAY]);
        self.stats.reused_tokens += answers.values().flatten().map(reused_tokens).sum::<u64>();
        // conversations may have been withdrawn, or have missed their deadline
        self.unfinished.retain(|id, _| {
            self.planner.contains_long(*id) || self.in_flight.iter().any(|step| step.contains_long(*id))
        });

        if let Some(answer) = answers.get(&CANARY_GATEWAY).and_then(|answers| answers.first())
            && let Some(canary) = &mut self.canary
        {
            let cost = self.settings.plan.cost.cost(0..canary.tokens());
            if !canary.check(answer, now, self.watchdog.expected_duration(cost)) {
                actions.push(LeaderAction::End(EpochEnd::CanaryChanged));
                return;
            }
            self.stats.canaries += 1;
        }

        for (gateway, answers) in answers.into_iter().filter(|(gateway, _)| self.gateways.contains(gateway)) {
            actions.push(LeaderAction::Answer(gateway, answers, duration));
        }
    }
}

fn reused_tokens(answer: &ReplicaAnswer) -> u64 {
    match answer.reply {
        Reply::Computed { reused_tokens, .. } => u64::from(reused_tokens),
        _ => 0,
    }
}

#[cfg(test)]
mod tests;
