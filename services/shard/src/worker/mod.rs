//! The process that owns consecutive ranks of a replica. It claims and loads them, and takes part in one epoch after
//! another. It is the leader if it owns rank 0.
//!
//! | module | job |
//! |---|---|
//! | `membership` | holds the claims of the ranks and updates their records in the registry |
//! | `roster` | reads the replica's state from the registry |
//! | `server` | accepts gateways and workers for the open epoch |
//! | `lead`, `follow` | run one epoch, as the leader or as another worker |
//! | `devices` | lets replicas that share devices take turns |
//! | `crew` | the leader's connections to the other workers |
//! | `gateways` | the leader's connections to the gateways |
//! | `meeting` | connects the ranks of all workers in a collective |

mod crew;
mod devices;
mod follow;
mod gateways;
mod lead;
mod meeting;
pub(crate) mod membership;
mod roster;
mod server;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use collective::Ticket;
use discovery::{Incarnation, Key, Registry};
use model::Device;
use proto::shard::v1::{RankRecord, RankState};
use protocol::{Fingerprints, Partials, RankStep};
use runtime::config::{DurationText, Unusable, ensure};
use runtime::net::Listener;
use runtime::server::ConnectionLimits;
use runtime::trace::{self, STAGE};
use runtime::{Ended, Network};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tracing::Span;

pub(crate) use self::devices::SharedDevices;
use self::membership::Membership;
use self::roster::Roster;
use self::server::Lobby;
pub(crate) use self::server::{Port, largest};
use crate::leader::ComputeStep;
use crate::plan::Allowance;
use crate::ranks::StepCallback;
use crate::{Error, Ranks, RanksOptions, metrics};

/// Options of a worker.
#[derive(Debug, Clone)]
pub struct WorkerOptions {
    /// The name of the model that clients use.
    pub model: String,
    /// The name of the replica; unique in the cluster.
    pub replica: String,
    /// The ranks of this worker and their model.
    pub ranks: RanksOptions,
    /// The generation of the weights.
    pub generation: u64,
    /// The fingerprint of everything that affects the bits of any score of the replica. All of its workers must have the
    /// same one.
    pub fingerprint: String,
    /// The fingerprints of the model and of each adapter, in the order of the ranks' adapters.
    pub fingerprints: Fingerprints,
    /// A digest of config, tokenizer and chat template. Gateways must have the same one.
    pub text_digest: String,
    /// For each adapter that is not encoded like the model, a digest of its rules. Gateways must have the same one to
    /// use it.
    pub adapter_rules: BTreeMap<String, String>,
    /// Maximum number of tokens in a step.
    pub step_tokens: usize,
    /// Time that a partial step waits for more pieces after the last arrival.
    pub linger: Duration,
    /// Number of tokens in the first step of an epoch, on CPUs.
    pub probe: usize,
    /// The address under which others reach this worker; None for the address it listens on.
    pub advertise: Option<String>,
    /// Timeouts.
    pub patience: Patience,
    /// The limits of incoming connections.
    pub connections: ConnectionLimits,
}

/// Timeouts of a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Patience {
    /// Interval of heartbeats between the workers of a replica.
    #[serde(with = "DurationText")]
    pub heartbeat: Duration,
    /// Time without a message after which a worker is considered gone.
    #[serde(with = "DurationText")]
    pub silence: Duration,
    /// Time limit for the ranks to connect to each other at the start of an epoch.
    #[serde(with = "DurationText")]
    pub forming: Duration,
    /// Time limit for ranks that wait for another rank within a step, if nothing else shows that it is gone.
    #[serde(with = "DurationText")]
    pub meeting: Duration,
    /// Minimum time limit of a step. Ten times the expected duration at the measured rate is added to it.
    #[serde(with = "DurationText")]
    pub step: Duration,
    /// Time limit for finishing accepted work after the worker was told to stop.
    #[serde(with = "DurationText")]
    pub drain: Duration,
    /// Time limit for ranks to return from a step after its epoch has ended.
    #[serde(with = "DurationText")]
    pub quiesce: Duration,
}

/// Counters of the steps and tokens that were computed under this worker's lead since it was started.
#[derive(Debug, Default)]
pub struct Computed {
    steps: AtomicU64,
    tokens: AtomicU64,
}

/// A worker that has not been started.
pub struct Worker {
    options: WorkerOptions,
    computed: Arc<Computed>,
    devices: Arc<SharedDevices>,
    registry: Registry,
    network: Network,
    record: watch::Sender<RankRecord>,
}

/// State that the modules of a worker share.
struct Context {
    options: WorkerOptions,
    computed: Arc<Computed>,
    devices: Arc<SharedDevices>,
    registry: Registry,
    network: Network,
    record: watch::Sender<RankRecord>,
    membership: Membership,
    incarnation: Incarnation,
    roster: watch::Receiver<Roster>,
    lobby: Arc<Lobby>,
    address: String,
    epoch_key: Key,
    /// Cancelled when the worker is told to stop.
    stop: CancellationToken,
}

/// The partial logits of one rank of this process for one step, or the reason why the rank failed.
type LocalResult = (RankStep, Result<Partials, Reason>);

/// The ranks of this process during one epoch.
struct LocalRanks<'a> {
    ranks: &'a Ranks,
    sender: mpsc::UnboundedSender<LocalResult>,
    results: mpsc::UnboundedReceiver<LocalResult>,
    /// A counter of steps in progress: each rank holds a clone for each of its steps.
    busy: Arc<()>,
}

/// The reason why an epoch ended or could not be formed.
type Reason = String;

/// The outcome of an epoch for this worker.
enum EpochOutcome {
    /// The worker was told to stop, and all accepted work is done.
    Left,
    /// The worker was told to stop, and the epoch ended before all accepted work was done.
    GaveUp(Reason),
    /// The epoch ended unexpectedly. The next one follows.
    Broken(Reason),
}

/// Default number of tokens in the first step of an epoch, on CPUs.
pub const PROBE: usize = 32;
/// Pause between the end of an epoch and the next attempt.
const AGAIN: Duration = Duration::from_millis(200);
/// Time limit for releasing the claims in the registry.
const RELEASE: Duration = Duration::from_secs(3);

// === impl Patience ===

impl Default for Patience {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(500),
            silence: Duration::from_secs(2),
            forming: Duration::from_secs(5),
            meeting: Duration::from_secs(60),
            step: Duration::from_secs(10),
            drain: Duration::from_secs(60),
            quiesce: Duration::from_secs(60),
        }
    }
}

impl Patience {
    /// Checks that the timeouts can work.
    ///
    /// # Errors
    /// [`Unusable`], with the name of the setting.
    pub fn check(&self) -> Result<(), Unusable> {
        let Self { heartbeat, silence, forming, meeting, quiesce, .. } = *self;
        ensure(!heartbeat.is_zero(), "patience.heartbeat", "more than 0s")?;
        ensure(silence > heartbeat, "patience.silence", "more than patience.heartbeat")?;
        ensure(!forming.is_zero(), "patience.forming", "more than 0s")?;
        ensure(!meeting.is_zero(), "patience.meeting", "more than 0s")?;
        ensure(!quiesce.is_zero(), "patience.quiesce", "more than 0s")
    }

    /// Returns the time limit of a step.
    fn allowance(&self) -> Allowance {
        Allowance { least: self.step, factor: 10.0, slowest: 1.0 }
    }
}

// === impl Computed ===

impl Computed {
    /// Counts a step that is sent to the ranks.
    fn add(&self, tokens: usize) {
        self.steps.fetch_add(1, Ordering::Relaxed);
        self.tokens.fetch_add(tokens as u64, Ordering::Relaxed);
    }

    /// Returns the number of steps and of their tokens. Tokens that sequences of a step share count once.
    pub fn so_far(&self) -> (u64, u64) {
        (self.steps.load(Ordering::Relaxed), self.tokens.load(Ordering::Relaxed))
    }
}

// === impl Worker ===

impl Worker {
    /// Creates a worker.
    pub fn new(options: WorkerOptions, registry: Registry, network: Network) -> Self {
        let record = RankRecord {
            model: options.model.clone(),
            state: RankState::Loading.into(),
            address: options.advertise.clone().unwrap_or_default(),
            world_size: options.ranks.world_size as u32,
            epoch: 0,
            generation: options.generation,
            fingerprint: options.fingerprint.clone(),
            problem: String::new(),
            configured_replica: options.replica.clone(),
        };
        let (computed, devices) = Default::default();
        Self { options, computed, devices, registry, network, record: watch::Sender::new(record) }
    }

    /// Returns the counters of computed steps and tokens.
    pub fn computed(&self) -> Arc<Computed> {
        Arc::clone(&self.computed)
    }

    /// Sets the name of the replica in the settings, which differs from the worker's for a version that was loaded later.
    pub(crate) fn with_configured_replica(self, name: String) -> Self {
        self.record.send_modify(|record| record.configured_replica = name);
        self
    }

    /// Counts steps and tokens in these counters.
    pub(crate) fn counting(self, computed: Arc<Computed>) -> Self {
        Self { computed, ..self }
    }

    /// Computes on these devices, which other workers use too.
    pub(crate) fn sharing(self, devices: Arc<SharedDevices>) -> Self {
        Self { devices, ..self }
    }

    /// Returns a receiver of the record that the worker keeps in the registry.
    pub fn record(&self) -> watch::Receiver<RankRecord> {
        self.record.subscribe()
    }

    /// Serves the worker, and `others` such as health on the same port, until `stop` is cancelled and accepted work is
    /// done or has timed out.
    ///
    /// # Errors
    /// If the model cannot be loaded, the registry refuses the worker, or a rank has failed for good. An unreachable
    /// registry and missing workers are no errors: the worker waits for them.
    pub async fn run(self, listener: Listener, others: Routes, stop: CancellationToken) -> Result<Ended, Error> {
        let port = self.open_port(listener, others);
        self.run_at(&port, stop).await
    }

    /// Opens the port of this worker, which other replicas in this process can share.
    pub(crate) fn open_port(&self, listener: Listener, others: Routes) -> Port {
        let server = self.network.server(self.options.connections);
        Port::open(server, listener, others, server::largest(&self.options))
    }

    /// Serves the worker behind a port that is open.
    pub(crate) async fn run_at(self, port: &Port, stop: CancellationToken) -> Result<Ended, Error> {
        let Self { options, computed, devices, registry, network, record } = self;
        let folder = Key::new(protocol::registry::replica(&options.replica))?;
        let address = options.advertise.clone().unwrap_or_else(|| port.address().to_owned());
        record.send_modify(|record| record.address.clone_from(&address));
        let roster = roster::watch(&registry, &folder);
        let incarnation = Incarnation::random();
        let lobby = Arc::new(Lobby::new(&options, incarnation, roster.clone()));
        let registered = port.add(Arc::clone(&lobby));
        let key = |rank| Key::new(protocol::registry::rank(&options.replica, rank as u32));
        let keys = options.ranks.ranks.clone().map(key);
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        let membership = Membership::hold(registry.clone(), keys, incarnation, record.subscribe());
        let epoch_key = Key::new(protocol::registry::epoch(&options.replica))?;
        let context = Context {
            options,
            computed,
            devices,
            registry,
            network,
            record,
            membership,
            incarnation,
            roster,
            lobby,
            address,
            epoch_key,
            stop,
        };
        let outcome = context.work().await;
        context.membership.release(RELEASE).await;
        drop(registered);
        outcome
    }
}

// === impl Context ===

impl Context {
    async fn work(&self) -> Result<Ended, Error> {
        let options = self.options.ranks.clone();
        let loading = tokio::task::spawn_blocking(move || Ranks::load(&options));
        let ranks = tokio::select! {
            ranks = loading => ranks.map_err(|_| Error::RankStopped(self.options.ranks.ranks.start))??,
            () = self.stop.cancelled() => return Ok(Ended::Finished),
            error = self.membership.refused() => return Err(error.into()),
        };
        for warning in ranks.warnings() {
            tracing::warn!("{warning}");
        }
        self.set_state(RankState::Ready, 0);
        let mut last = None;
        while !self.stop.is_cancelled() {
            let mut locals = LocalRanks::new(&ranks);
            let over = tokio::select! {
                over = self.epoch(&mut locals) => over,
                error = self.membership.refused() => return Err(error.into()),
            };
            if !self.stop.is_cancelled() {
                self.set_state(RankState::Ready, 0);
            }
            // a lost device would fail every epoch: end the process, so that its supervisor restarts it
            let quiet = locals.quiesce(self.options.patience.quiesce).await;
            ranks.check().and(quiet)?;
            match over {
                EpochOutcome::Left => {}
                EpochOutcome::GaveUp(reason) => {
                    tracing::warn!(replica = self.options.replica, reason, "abandoning accepted work");
                    return Ok(Ended::GaveUp);
                }
                EpochOutcome::Broken(reason) => {
                    // log a repeated reason only once
                    if last.as_ref() != Some(&reason) {
                        tracing::warn!(replica = self.options.replica, reason, "the epoch is over");
                        metrics::epoch_ended(&self.options.replica);
                    }
                    last = Some(reason);
                    tokio::time::sleep(AGAIN).await;
                }
            }
        }
        Ok(Ended::Finished)
    }

    /// Runs one epoch.
    async fn epoch(&self, locals: &mut LocalRanks<'_>) -> EpochOutcome {
        match self.options.ranks.ranks.start {
            0 => lead::lead(self, locals).await,
            _ => follow::follow(self, locals).await,
        }
    }

    /// Returns the version of the NCCL library if all ranks of this worker are on GPUs; otherwise None.
    fn nccl_version(&self) -> Result<Option<u32>, Reason> {
        let on_gpus = self.options.ranks.computes.iter().all(|compute| matches!(compute.device, Device::Cuda(_)));
        on_gpus.then(Ticket::installed_version).transpose().map_err(|error| error.to_string())
    }

    fn set_state(&self, state: RankState, epoch: u64) {
        metrics::state(&self.options.replica, state, epoch);
        self.record.send_modify(|record| {
            record.state = state.into();
            record.epoch = epoch;
        });
    }
}

// === impl LocalRanks ===

impl<'a> LocalRanks<'a> {
    fn new(ranks: &'a Ranks) -> Self {
        let (sender, results) = mpsc::unbounded_channel();
        Self { ranks, sender, results, busy: Arc::new(()) }
    }

    /// Sends a step to the ranks. The results arrive in `results`.
    fn compute(&self, work: &ComputeStep) -> Result<(), Error> {
        let (stamp, sender, busy) = (work.stamp, self.sender.clone(), Arc::clone(&self.busy));
        let first = self.ranks.numbers().start;
        let spans: Vec<_> = self.ranks.numbers().map(|rank| Mutex::new(span(work, rank))).collect();
        let done: StepCallback = Arc::new(move |rank, partials| {
            let _held = &busy;
            // a rank's span ends when the rank has finished
            if let Some(span) = spans.get(rank - first) {
                *span.lock().unwrap_or_else(PoisonError::into_inner) = Span::none();
            }
            let partials = partials.map_err(|error: model::Error| format!("rank {rank} failed: {error}"));
            // the receiver is gone if the epoch has ended
            let _ = sender.send((RankStep { rank, stamp }, partials));
        });
        self.ranks.compute(&work.batch, &done)
    }

    /// Leaves the collective and waits until no rank computes any more.
    async fn quiesce(self, patience: Duration) -> Result<(), Error> {
        self.ranks.leave_seats();
        let idle = async {
            while Arc::strong_count(&self.busy) > 1 {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(patience, idle).await.map_err(|_| Error::Stuck(patience))
    }
}

/// Creates the span of one rank's part in a step, as a child of the step's trace.
fn span(work: &ComputeStep, rank: usize) -> Span {
    let (tokens, sequences) = (work.batch.tokens.len(), work.batch.ends.len());
    let span = tracing::debug_span!(target: STAGE, "step", rank, step = work.stamp.step, tokens, sequences);
    if let Some(trace) = &work.trace {
        trace::set_parent(&span, trace);
    }
    span
}
