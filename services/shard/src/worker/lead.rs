//! Runs one epoch as its leader. It opens the epoch, waits for the workers, connects the ranks and lets them prove
//! themselves. Then it serves gateways until an error occurs or a drain is finished.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use collective::TcpGroup;
use discovery::Claim;
use model::{PoolSize, Sharing};
use proto::Message as _;
use proto::shard::v1::{EpochRecord, RankState};
use protocol::{ReplicaAnswer, Stamp};
use runtime::net::host;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, sleep_until, timeout};
use tracing::debug;

use super::canaries::CanaryComparison;
use super::devices::DeviceSlot;
use super::followers::{FollowerEvent, Followers};
use super::gateways::Gateways;
use super::lobby::{Arrival, CacheOffer, OpenEpoch};
use super::local_ranks::LocalRanks;
use super::proof::{Probe, Proof};
use super::{Context, EpochError, EpochOutcome, Reason};
use crate::fault::Fault;
use crate::leader::{ComputeStep, EpochEnd, Leader, LeaderAction, LeaderEvent, LeaderStats, Settings};
use crate::metrics::CacheUse;
use crate::plan;
use crate::{RanksOptions, metrics};

/// Capacity of the queues of incoming connections and gateway messages.
const INBOX_CAPACITY: usize = 1024;
/// Maximum number of messages that are handled before the next step is planned.
const MAX_EVENTS_PER_PLAN: usize = 4096;

/// Runs one epoch as its leader.
pub(super) async fn lead(context: &Context, local_ranks: &mut LocalRanks<'_>) -> EpochOutcome {
    let leave = local_ranks.leave.clone();
    let opened = async {
        let claim = context.membership.claim().await;
        let world_size = context.options.ranks.world_size;
        let mut roster = context.roster.clone();
        // the sender of the roster outlives the context
        let _ = roster.wait_for(|roster| roster.is_complete(world_size)).await;
        open_epoch(context, &claim).await
    };
    let number = tokio::select! {
        number = opened => match number {
            Ok(number) => number,
            Err(reason) => return EpochOutcome::Failed(reason.into()),
        },
        () = leave.cancelled() => return EpochOutcome::Drained,
    };

    let outcome = match Epoch::new(context, local_ranks, number).run().await {
        Ok(()) => EpochOutcome::Drained,
        Err(EpochError::Broken(reason)) if leave.is_cancelled() => EpochOutcome::GaveUp(reason),
        Err(error) => EpochOutcome::Failed(error),
    };

    let closing = context.registry.close_epoch(&context.epoch_key, number);
    if timeout(context.options.patience.silence, closing).await.is_err() {
        tracing::warn!(epoch = number, "cannot reach the registry to close the epoch");
    }
    outcome
}

/// Opens an epoch in the registry, and returns its number.
async fn open_epoch(context: &Context, claim: &Arc<Claim>) -> Result<u64, Reason> {
    let record = EpochRecord { address: context.address.clone() };
    let number = claim.open_epoch(&context.epoch_key, &record.encode_to_vec()).await;
    number.map_err(|error| format!("cannot open an epoch: {error}"))
}

/// An epoch that this worker leads.
struct Epoch<'a, 'b> {
    context: &'a Context,
    local_ranks: &'a mut LocalRanks<'b>,
    number: u64,
    open_epoch: OpenEpoch,
    arrivals: mpsc::Receiver<Arrival>,
    followers: Followers,
    started: Instant,
}

/// An epoch that serves gateways.
struct ServingEpoch<'a, 'b> {
    epoch: Epoch<'a, 'b>,
    leader: Leader,
    devices: DeviceSlot,
    gateways: Gateways,
    events: mpsc::Receiver<LeaderEvent>,
    event_sender: mpsc::Sender<LeaderEvent>,
    /// Deadline for finishing accepted work during a drain.
    drain_deadline: Option<Instant>,
    recorded_cache_use: CacheUse,
    recorded_queue_length: Option<usize>,
}

// === impl Epoch ===

impl<'a, 'b> Epoch<'a, 'b> {
    fn new(context: &'a Context, local_ranks: &'a mut LocalRanks<'b>, number: u64) -> Self {
        let (sender, arrivals) = mpsc::channel(INBOX_CAPACITY);
        let open_epoch = context.lobby.open(number, sender);
        let RanksOptions { world_size, config, .. } = &context.options.ranks;
        let followers = Followers::new(*world_size, local_ranks.ranks.numbers(), config.outputs());
        Self { context, local_ranks, number, open_epoch, arrivals, followers, started: Instant::now() }
    }

    /// Forms the epoch, and serves gateways until it ends.
    async fn run(mut self) -> Result<(), EpochError> {
        let timeouts = self.context.options.patience;
        let leave = self.local_ranks.leave.clone();
        let formed = async {
            timeout(timeouts.forming, self.wait_for_followers())
                .await
                .map_err(|_| "not all workers joined in time".to_owned())??;
            self.connect_ranks().await?;

            let stamp = self.first_stamp();
            let pool = self.pool();
            let followers = &mut self.followers;
            let mut proof = Proof { context: self.context, local_ranks: self.local_ranks, followers, stamp, pool };
            let probe = proof.run().await?;

            let comparison = proof.wait_for(CanaryComparison::start(self.context, probe.bits.clone())).await?;
            let comparison = comparison.map_err(|error| format!("cannot compare the canary: {error}"))?;
            comparison.check_start()?;
            Ok::<_, EpochError>((probe, comparison))
        };
        let (probe, comparison) = tokio::select! {
            formed = formed => formed?,
            () = leave.cancelled() => return Ok(()),
        };

        tracing::info!(epoch = self.number, replica = self.context.options.replica, "the replica serves");
        let pool = self.pool();
        if pool != self.local_ranks.pool.size {
            tracing::info!(tokens = pool.tokens(), "the prefix cache is limited by the worker with the smallest pool");
        }

        let replica = &self.context.options.replica;
        metrics::record_empty_cache(replica, pool);
        self.open_epoch.accept_gateways(CacheOffer::new(&self.context.options, pool));
        self.context.record.send_modify(|record| record.canary = Some(probe.bits.clone()));
        self.context.set_state(RankState::Serving, self.number);

        let compared = comparison.keep_comparing(self.number);
        let ended = tokio::select! {
            ended = ServingEpoch::new(self, probe).run() => ended,
            Err(fault) = compared => Err(fault.into()),
        };
        metrics::record_empty_cache(replica, PoolSize::NONE);
        ended
    }

    /// Waits until all ranks of the replica have joined.
    async fn wait_for_followers(&mut self) -> Result<(), Reason> {
        while !self.followers.is_complete() {
            tokio::select! {
                // the open epoch holds a sender, so this is never None
                arrival = self.arrivals.recv() => if let Some(Arrival::Worker(stream)) = arrival {
                    self.followers.join(stream);
                },
                // a worker that leaves again ends this attempt at once
                event = self.followers.next() => drop(event?),
            }
        }
        Ok(())
    }

    /// Connects the ranks of all workers in a collective.
    async fn connect_ranks(&mut self) -> Result<(), Reason> {
        let timeouts = self.context.options.patience;
        let world_size = self.context.options.ranks.world_size;
        let group =
            TcpGroup { id: self.number, world_size, connect_timeout: timeouts.forming, read_timeout: timeouts.meeting };
        let host = collective_host(&self.context.address);
        let nccl_version = if self.followers.is_alone() { None } else { self.context.nccl_version()? };
        let collectives = self.followers.connect_ranks(&host, group, nccl_version).await?;
        self.local_ranks.ranks.take_seats(collectives);

        let seated = async {
            while !self.followers.is_seated() {
                self.followers.next().await?;
            }
            Ok(())
        };
        timeout(timeouts.forming, seated)
            .await
            .map_err(|_| "not all workers connected to each other in time".to_owned())?
    }

    /// Returns the part of the pool that all ranks have. All workers must have joined.
    fn pool(&self) -> PoolSize {
        self.followers.smallest_pool(self.local_ranks.pool.size)
    }

    fn first_stamp(&self) -> Stamp {
        Stamp { generation: self.context.options.generation, epoch: self.number, step: 0 }
    }

    /// Sends a step to all ranks of the replica.
    fn compute(&self, step: &ComputeStep) -> Result<(), Reason> {
        self.followers.send_step(step)?;
        self.local_ranks.compute(step).map_err(|error| error.to_string())
    }
}

/// Returns the host at which rank 0 listens for the others. An address without a port is in this process.
fn collective_host(address: &str) -> String {
    if address.contains(':') { host(address).to_owned() } else { "127.0.0.1".to_owned() }
}

// === impl ServingEpoch ===

impl<'a, 'b> ServingEpoch<'a, 'b> {
    fn new(epoch: Epoch<'a, 'b>, probe: Probe) -> Self {
        let options = &epoch.context.options;
        let settings = Settings {
            plan: plan::Settings {
                linger: options.linger,
                cost: options.ranks.cost_model(),
                sharing: Sharing::of(&options.ranks.config.backbone),
                ..plan::Settings::new(options.step_tokens)
            },
            stamp: epoch.first_stamp(),
            ranks: options.ranks.world_size,
            vocab: options.ranks.config.vocab,
            time_limit: options.patience.step_time_limit(),
        };

        let (event_sender, events) = mpsc::channel(INBOX_CAPACITY);
        let gateways = Gateways::new(epoch.started);
        let adapters = options.fingerprints.adapters.keys().cloned().collect();
        let leader = Leader::new(settings, Some((probe.tokens, probe.duration))).with_adapters(adapters);
        let leader = leader.with_cache(options.cache_settings(epoch.pool()));
        let leader = leader.with_readout_kind(epoch.context.lobby.readout_kind);
        let leader = leader.with_only_a_base(options.fingerprints.is_only_a_base);
        let leader = leader.with_canary(probe.canary, options.patience.canary, epoch.started.elapsed());

        let devices = DeviceSlot::new(&epoch.context.devices);
        Self {
            epoch,
            leader,
            devices,
            gateways,
            events,
            event_sender,
            drain_deadline: None,
            recorded_cache_use: CacheUse::default(),
            recorded_queue_length: None,
        }
    }

    async fn run(mut self) -> Result<(), EpochError> {
        let timeouts = self.epoch.context.options.patience;
        let mut heartbeat = interval(timeouts.heartbeat);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let leave = self.epoch.local_ranks.leave.clone();

        loop {
            let mut actions = Vec::new();
            let wakes_at = self.leader.wakes_at().map(|at| self.epoch.started + at);
            tokio::select! {
                event = self.events.recv() => self.handle_events(event, &mut actions),
                Some(arrival) = self.epoch.arrivals.recv() => self.handle_arrival(arrival, &mut actions),
                Some((step, partials)) = self.epoch.local_ranks.results.recv() => {
                    self.handle(LeaderEvent::Computed(step, partials?), &mut actions);
                }
                event = self.epoch.followers.next() => self.handle_follower_event(event?, &mut actions),
                _ = heartbeat.tick() => {
                    self.epoch.followers.send_heartbeats(timeouts.silence)?;
                    self.gateways.send_heartbeats();
                    if self.epoch.local_ranks.progress.has_advanced() {
                        self.leader.record_progress(self.epoch.started.elapsed());
                    }
                }
                () = sleep_until(wakes_at.unwrap_or_else(Instant::now).into()), if wakes_at.is_some() => {}
                () = self.devices.wait_for_turn() => {}
                () = self.epoch.context.devices.faulty.cancelled() => return Err(Fault::Canary.into()),
                () = leave.cancelled(), if self.drain_deadline.is_none() => self.drain(&mut actions),
            }

            self.devices.advance(&mut self.leader, self.epoch.started.elapsed(), &mut actions);
            self.record_gauges();
            if let Some(end) = self.carry_out(actions)? {
                return match end {
                    EpochEnd::Drained if leave.is_cancelled() => Ok(()),
                    EpochEnd::CanaryChanged => Err(Fault::Canary.into()),
                    end => Err(end.to_string().into()),
                };
            }

            if self.drain_deadline.is_some_and(|deadline| Instant::now() > deadline) {
                return Err(format!("accepted work was not finished within {:?}", timeouts.drain).into());
            }
        }
    }

    fn handle(&mut self, event: LeaderEvent, actions: &mut Vec<LeaderAction>) {
        if let LeaderEvent::Detached(id) = event {
            self.gateways.detach(id);
        }

        let Context { promotions, options, .. } = self.epoch.context;
        self.leader.set_rolled_back(promotions.is_rolled_back(options.generation));

        let now = self.epoch.started.elapsed();
        let before = self.leader.stats();
        self.leader.handle(now, event, actions);

        let stats = self.leader.stats();
        let replica = &self.epoch.context.options.replica;
        if stats.steps > before.steps {
            metrics::record_step_duration(replica, stats.last_step_duration);
            if stats.last_step_had_work {
                metrics::record_busy_time(replica, &options.model, stats.last_step_duration);
            }
            self.gateways.report_step(stats.last_step_cost, stats.last_step_duration);
        }
        if stats.canaries > before.canaries {
            metrics::record_canary(replica);
        }
    }

    fn record_gauges(&mut self) {
        let LeaderStats { reused_tokens, evicted_pages, evicted_states, used_pages, used_states, waiting, .. } =
            self.leader.stats();
        let replica = &self.epoch.context.options.replica;
        if self.recorded_queue_length.replace(waiting) != Some(waiting) {
            metrics::record_queue_length(replica, waiting);
        }

        let cache_use = CacheUse { reused_tokens, evicted_pages, evicted_states, used_pages, used_states };
        if cache_use != self.recorded_cache_use {
            metrics::record_cache_use(replica, self.recorded_cache_use, cache_use);
            self.recorded_cache_use = cache_use;
        }
    }

    /// Handles all gateway messages that have arrived by now.
    fn handle_events(&mut self, first: Option<LeaderEvent>, actions: &mut Vec<LeaderAction>) {
        let mut next = first;
        for _ in 0..MAX_EVENTS_PER_PLAN {
            let Some(event) = next else { return };
            self.handle(event, actions);
            next = self.events.try_recv().ok();
        }
        if let Some(event) = next {
            self.handle(event, actions);
        }
    }

    fn handle_arrival(&mut self, arrival: Arrival, actions: &mut Vec<LeaderAction>) {
        match arrival {
            Arrival::Gateway(stream) => {
                let event = self.gateways.attach(stream, self.event_sender.clone());
                self.handle(event, actions);
            }
            // there is no free rank, so the worker is refused
            Arrival::Worker(stream) => self.epoch.followers.join(stream),
        }
    }

    fn handle_follower_event(&mut self, event: FollowerEvent, actions: &mut Vec<LeaderAction>) {
        match event {
            FollowerEvent::Computed(computed) => {
                for (step, partials) in computed {
                    self.handle(LeaderEvent::Computed(step, partials), actions);
                }
            }
            FollowerEvent::Leaving(ranks) => {
                tracing::info!(?ranks, "a worker is leaving");
                self.drain(actions);
            }
            FollowerEvent::None => {}
        }
    }

    /// Starts to drain. The registry is updated first.
    fn drain(&mut self, actions: &mut Vec<LeaderAction>) {
        self.drain_deadline.get_or_insert_with(|| Instant::now() + self.epoch.context.options.patience.drain);
        self.epoch.context.set_state(RankState::Draining, self.epoch.number);
        self.handle(LeaderEvent::Drain, actions);
    }

    /// Carries out the leader's actions. Returns the reason if the epoch has ended.
    fn carry_out(&mut self, actions: Vec<LeaderAction>) -> Result<Option<EpochEnd>, Reason> {
        for action in actions {
            log_action(&self.epoch.context.options.replica, &action);
            match action {
                LeaderAction::Compute(step) => {
                    let options = &self.epoch.context.options;
                    let sequences = step.batch.ends.len();
                    let tokens = step.batch.tokens.len();
                    self.epoch.context.counters.add(tokens);
                    metrics::record_step(&options.replica, sequences, tokens, options.step_tokens);
                    self.epoch.compute(&step)?;
                }
                LeaderAction::End(end) => return Ok(Some(end)),
                action => {
                    if let Some(detached) = self.gateways.send(action) {
                        self.handle(detached, &mut Vec::new());
                    }
                }
            }
        }
        Ok(None)
    }
}

/// Logs a decision of the leader, without any token.
fn log_action(replica: &str, action: &LeaderAction) {
    let pieces = |answers: &[ReplicaAnswer]| answers.iter().map(|answer| answer.tag.piece.0).collect::<BTreeSet<_>>();
    match action {
        LeaderAction::Compute(ComputeStep { stamp, batch, .. }) => {
            debug!(replica, step = stamp.step, sequences = batch.ends.len(), tokens = batch.tokens.len(), "step begun");
        }
        LeaderAction::Answer(gateway, answers, time) => {
            debug!(replica, gateway = gateway.0, pieces = ?pieces(answers), ?time, "step answered");
        }
        LeaderAction::Reject(gateway, answers) => {
            debug!(replica, gateway = gateway.0, pieces = ?pieces(answers), "pieces rejected");
        }
        LeaderAction::Credit(grant) => debug!(replica, gateway = grant.gateway.0, tokens = grant.tokens, "credits"),
        LeaderAction::Announce(changes) => {
            debug!(replica, added = changes.held.len(), evicted = changes.dropped.len(), "prefix cache changed");
        }
        LeaderAction::Draining(_) | LeaderAction::Detach(..) | LeaderAction::End(_) => {}
    }
}
