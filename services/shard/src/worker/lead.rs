//! Runs one epoch as its leader. It opens the epoch, waits for the workers, connects the ranks and tests them with one
//! step. Then it serves gateways until an error occurs or a drain is finished.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use collective::TcpGroup;
use discovery::Claim;
use model::{Device, PackedBatch, Packer};
use proto::Message as _;
use proto::shard::v1::{EpochRecord, RankState};
use protocol::{Partials, Stamp};
use runtime::net::host;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, sleep_until, timeout};

use super::crew::{Crew, News};
use super::devices::DevicePlace;
use super::gateways::Gateways;
use super::server::{Arrival, OpenEpoch};
use super::{Context, EpochOutcome, LocalRanks, Reason, WorkerOptions};
use crate::leader::{ComputeStep, EpochEnd, Leader, LeaderAction, LeaderEvent, Settings};
use crate::plan;
use crate::{RanksOptions, metrics};

/// Capacity of the queues of incoming connections and gateway messages.
const INBOX: usize = 1024;
/// Maximum number of messages that are handled before the next step is planned.
const BATCH: usize = 4096;

/// Runs one epoch as its leader.
pub(super) async fn lead(context: &Context, locals: &mut LocalRanks<'_>) -> EpochOutcome {
    let opened = async {
        let claim = context.membership.claim().await;
        let world_size = context.options.ranks.world_size;
        let mut roster = context.roster.clone();
        // the sender of the roster outlives the context
        let _ = roster.wait_for(|roster| roster.is_complete(world_size)).await;
        open(context, &claim).await
    };
    let number = tokio::select! {
        number = opened => match number {
            Ok(number) => number,
            Err(reason) => return EpochOutcome::Broken(reason),
        },
        () = context.stop.cancelled() => return EpochOutcome::Left,
    };
    let over = match Epoch::new(context, locals, number).run().await {
        Ok(()) => EpochOutcome::Left,
        Err(reason) if context.stop.is_cancelled() => EpochOutcome::GaveUp(reason),
        Err(reason) => EpochOutcome::Broken(reason),
    };
    let closing = context.registry.close_epoch(&context.epoch_key, number);
    if timeout(context.options.patience.silence, closing).await.is_err() {
        tracing::warn!(epoch = number, "cannot reach the registry to close the epoch");
    }
    over
}

async fn open(context: &Context, claim: &Arc<Claim>) -> Result<u64, Reason> {
    let record = EpochRecord { address: context.address.clone() };
    let number = claim.open_epoch(&context.epoch_key, &record.encode_to_vec()).await;
    number.map_err(|error| format!("cannot open an epoch: {error}"))
}

/// An epoch that this worker leads.
struct Epoch<'a, 'b> {
    context: &'a Context,
    locals: &'a mut LocalRanks<'b>,
    number: u64,
    open_epoch: OpenEpoch,
    arrivals: mpsc::Receiver<Arrival>,
    crew: Crew,
    started: Instant,
}

/// An epoch that serves gateways.
struct Serving<'a, 'b> {
    epoch: Epoch<'a, 'b>,
    leader: Leader,
    devices: DevicePlace,
    gateways: Gateways,
    events: mpsc::Receiver<LeaderEvent>,
    sender: mpsc::Sender<LeaderEvent>,
    /// Deadline for finishing accepted work during a drain.
    drained_by: Option<Instant>,
}

// === impl Epoch ===

impl<'a, 'b> Epoch<'a, 'b> {
    fn new(context: &'a Context, locals: &'a mut LocalRanks<'b>, number: u64) -> Self {
        let (sender, arrivals) = mpsc::channel(INBOX);
        let open_epoch = context.lobby.open(number, sender);
        let RanksOptions { world_size, config, .. } = &context.options.ranks;
        let crew = Crew::new(*world_size, locals.ranks.numbers(), config.outputs());
        Self { context, locals, number, open_epoch, arrivals, crew, started: Instant::now() }
    }

    async fn run(mut self) -> Result<(), Reason> {
        let patience = self.context.options.patience;
        let stop = self.context.stop.clone();
        let formed = async {
            timeout(patience.forming, self.gather())
                .await
                .map_err(|_| "not all workers joined in time".to_owned())??;
            self.meet().await?;
            self.probe().await
        };
        let probe = tokio::select! {
            probe = formed => probe?,
            () = stop.cancelled() => return Ok(()),
        };
        tracing::info!(epoch = self.number, replica = self.context.options.replica, "the replica serves");
        self.context.set_state(RankState::Serving, self.number);
        self.open_epoch.serve();
        Serving::new(self, probe).run().await
    }

    /// Waits until all ranks of the replica have joined.
    async fn gather(&mut self) -> Result<(), Reason> {
        while !self.crew.is_complete() {
            tokio::select! {
                // the open epoch holds a sender, so this is never None
                arrival = self.arrivals.recv() => if let Some(Arrival::Worker(call)) = arrival {
                    self.crew.join(call);
                },
                // a worker that leaves again ends this attempt at once
                news = self.crew.next() => drop(news?),
            }
        }
        Ok(())
    }

    /// Connects the ranks of all workers in a collective.
    async fn meet(&mut self) -> Result<(), Reason> {
        let patience = self.context.options.patience;
        let world_size = self.context.options.ranks.world_size;
        let session = TcpGroup { id: self.number, world_size, forming: patience.forming, silence: patience.meeting };
        let host = host_of(&self.context.address);
        let nccl = if self.crew.is_alone() { None } else { self.context.nccl_version()? };
        let collectives = self.crew.meet(&host, session, nccl).await?;
        self.locals.ranks.take_seats(collectives);
        let seated = async {
            while !self.crew.is_seated() {
                self.crew.next().await?;
            }
            Ok(())
        };
        timeout(patience.forming, seated)
            .await
            .map_err(|_| "not all workers connected to each other in time".to_owned())?
    }

    /// Lets all ranks compute one step, before gateways rely on them. Returns its number of tokens and its duration.
    async fn probe(&mut self) -> Result<(usize, Duration), Reason> {
        let batch = probe(&self.context.options);
        let tokens = batch.tokens.len();
        let stamp = Stamp { step: 0, ..self.first_stamp() };
        let start = Instant::now();
        self.compute(&ComputeStep { stamp, batch: Arc::new(batch), trace: None })?;
        let allowance = self.context.options.patience.allowance();
        let most = allowance.least.as_secs_f64() + allowance.factor * tokens as f64 / allowance.slowest;
        let most = Duration::try_from_secs_f64(most).unwrap_or(Duration::MAX);
        let mut ranks: BTreeMap<usize, Partials> = BTreeMap::new();
        let world_size = self.context.options.ranks.world_size;
        let answers = async {
            let mut beat = interval(self.context.options.patience.heartbeat);
            while ranks.len() < world_size {
                let computed = tokio::select! {
                    Some((step, partials)) = self.locals.results.recv() => vec![(step, partials?)],
                    news = self.crew.next() => match news? {
                        News::Computed(computed) => computed,
                        _ => Vec::new(),
                    },
                    _ = beat.tick() => {
                        self.crew.beat(self.context.options.patience.silence)?;
                        Vec::new()
                    }
                };
                let of_probe = computed.into_iter().filter(|(step, _)| step.stamp == stamp);
                ranks.extend(of_probe.map(|(step, partials)| (step.rank, partials)));
            }
            Ok::<_, Reason>(())
        };
        timeout(most, answers).await.map_err(|_| "the first step is overdue".to_owned())??;
        let mut checksums = ranks.values().map(|partials| partials.get(0).map(|partial| partial.checksum));
        let first = checksums.next().flatten().ok_or("a rank returned no result")?;
        if let Some(rank) = checksums.position(|checksum| checksum != Some(first)) {
            return Err(format!("ranks 0 and {} computed different rows in the first step", rank + 1));
        }
        Ok((tokens, start.elapsed()))
    }

    fn first_stamp(&self) -> Stamp {
        Stamp { generation: self.context.options.generation, epoch: self.number, step: 0 }
    }

    fn compute(&self, work: &ComputeStep) -> Result<(), Reason> {
        self.crew.compute(work)?;
        self.locals.compute(work).map_err(|error| error.to_string())
    }
}

/// Creates the first step of an epoch. It is small on CPUs. On GPUs it has the maximum size, to prove that it fits into
/// their memory.
fn probe(options: &WorkerOptions) -> PackedBatch {
    let RanksOptions { config, computes, .. } = &options.ranks;
    let tokens = match computes.iter().all(|compute| compute.device == Device::Cpu) {
        true => options.probe.min(options.step_tokens),
        false => options.step_tokens,
    };
    let mut packer = Packer::default();
    for first in (0..tokens).step_by(config.max_positions) {
        let last = tokens.min(first + config.max_positions);
        packer.push((first..last).map(|token| (token % config.vocab) as u32).collect());
    }
    packer.pack()
}

/// Returns the host of `host:port`. An address without a port is in this process.
fn host_of(address: &str) -> String {
    if address.contains(':') { host(address).to_owned() } else { "127.0.0.1".to_owned() }
}

// === impl Serving ===

impl<'a, 'b> Serving<'a, 'b> {
    fn new(epoch: Epoch<'a, 'b>, probe: (usize, Duration)) -> Self {
        let options = &epoch.context.options;
        let settings = Settings {
            plan: plan::Settings { linger: options.linger, ..plan::Settings::new(options.step_tokens) },
            stamp: epoch.first_stamp(),
            ranks: options.ranks.world_size,
            vocab: options.ranks.config.vocab,
            allowance: options.patience.allowance(),
        };
        let (sender, events) = mpsc::channel(INBOX);
        let gateways = Gateways::new(epoch.started, epoch.context.lobby.readout_kind);
        let adapters = options.fingerprints.adapters.keys().cloned().collect();
        let leader = Leader::new(settings, Some(probe)).with_adapters(adapters);
        let leader = leader.only_a_base(options.fingerprints.is_only_a_base);
        let devices = DevicePlace::new(&epoch.context.devices);
        Self { epoch, leader, devices, gateways, events, sender, drained_by: None }
    }

    async fn run(mut self) -> Result<(), Reason> {
        let patience = self.epoch.context.options.patience;
        let mut beat = interval(patience.heartbeat);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let stop = self.epoch.context.stop.clone();
        loop {
            let mut actions = Vec::new();
            let wakes_at = self.leader.wakes_at().map(|at| self.epoch.started + at);
            tokio::select! {
                event = self.events.recv() => self.handle_events(event, &mut actions),
                Some(arrival) = self.epoch.arrivals.recv() => self.handle_arrival(arrival, &mut actions),
                Some((step, partials)) = self.epoch.locals.results.recv() => {
                    self.handle(LeaderEvent::Computed(step, partials?), &mut actions);
                }
                news = self.epoch.crew.next() => self.handle_news(news?, &mut actions),
                _ = beat.tick() => {
                    self.epoch.crew.beat(patience.silence)?;
                    self.gateways.beat();
                }
                () = sleep_until(wakes_at.unwrap_or_else(Instant::now).into()), if wakes_at.is_some() => {}
                () = self.devices.turn() => {}
                () = stop.cancelled(), if self.drained_by.is_none() => self.drain(&mut actions),
            }
            self.devices.advance(&mut self.leader, self.epoch.started.elapsed(), &mut actions);
            if let Some(ending) = self.carry_out(actions)? {
                return match ending {
                    EpochEnd::Drained if stop.is_cancelled() => Ok(()),
                    ending => Err(ending.to_string()),
                };
            }
            if self.drained_by.is_some_and(|by| Instant::now() > by) {
                return Err(format!("accepted work was not finished within {:?}", patience.drain));
            }
        }
    }

    fn handle(&mut self, event: LeaderEvent, actions: &mut Vec<LeaderAction>) {
        if let LeaderEvent::Detached(id) = event {
            self.gateways.detached(id);
        }
        let (now, before) = (self.epoch.started.elapsed(), self.leader.stats().steps);
        self.leader.handle(now, event, actions);
        let stats = self.leader.stats();
        if stats.steps > before {
            metrics::step_took(&self.epoch.context.options.replica, stats.took);
        }
    }

    /// Handles all gateway messages that have arrived by now.
    fn handle_events(&mut self, first: Option<LeaderEvent>, actions: &mut Vec<LeaderAction>) {
        let mut next = first;
        for _ in 0..BATCH {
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
            Arrival::Gateway(call) => {
                let event = self.gateways.attach(call, self.sender.clone());
                self.handle(event, actions);
            }
            // there is no free rank, so the crew refuses the worker
            Arrival::Worker(call) => self.epoch.crew.join(call),
        }
    }

    fn handle_news(&mut self, news: News, actions: &mut Vec<LeaderAction>) {
        match news {
            News::Computed(computed) => {
                for (step, partials) in computed {
                    self.handle(LeaderEvent::Computed(step, partials), actions);
                }
            }
            News::Leaving(ranks) => {
                tracing::info!(?ranks, "a worker is leaving");
                self.drain(actions);
            }
            News::None => {}
        }
    }

    /// Starts to drain. The registry is updated first.
    fn drain(&mut self, actions: &mut Vec<LeaderAction>) {
        self.drained_by.get_or_insert_with(|| Instant::now() + self.epoch.context.options.patience.drain);
        self.epoch.context.set_state(RankState::Draining, self.epoch.number);
        self.handle(LeaderEvent::Drain, actions);
    }

    /// Carries out the leader's actions. Returns the reason if the epoch has ended.
    fn carry_out(&mut self, actions: Vec<LeaderAction>) -> Result<Option<EpochEnd>, Reason> {
        for action in actions {
            match action {
                LeaderAction::Compute(work) => {
                    let options = &self.epoch.context.options;
                    let (sequences, tokens) = (work.batch.ends.len(), work.batch.tokens.len());
                    self.epoch.context.computed.add(tokens);
                    metrics::step(&options.replica, sequences, tokens, options.step_tokens);
                    metrics::waiting(&options.replica, self.leader.stats().waiting);
                    self.epoch.compute(&work)?;
                }
                LeaderAction::End(ending) => return Ok(Some(ending)),
                action => {
                    if let Some(gone) = self.gateways.tell(action) {
                        self.handle(gone, &mut Vec::new());
                    }
                }
            }
        }
        Ok(None)
    }
}
