//! The process that owns consecutive ranks of a replica. It claims and loads them, and takes part in one epoch after
//! another. It is the leader if it owns rank 0.
//!
//! An epoch is a period in which the same workers are connected. It ends when one of them leaves or fails.
//!
//! | module | job |
//! |---|---|
//! | `options` | the options and timeouts of a worker |
//! | `files` | the files of its version, and their names |
//! | `membership` | holds the claims of the ranks and updates their records in the registry |
//! | `roster` | reads the replica's state from the registry |
//! | `port` | the gRPC server that the workers of a process share |
//! | `lobby` | checks gateways and workers, and admits them to the open epoch |
//! | `lead`, `follow` | run one epoch, as the leader or as another worker |
//! | `proof` | the steps that the ranks must pass before an epoch serves |
//! | `canaries` | compares the canary with those of other replicas |
//! | `local_ranks` | passes steps to the ranks of this process |
//! | `progress` | watches their progress within a step |
//! | `pool` | plans and resizes their memory for the prefix cache |
//! | `devices` | lets replicas that share devices take turns |
//! | `followers` | the leader's connections to the other workers |
//! | `gateways` | the leader's connections to the gateways |
//! | `rendezvous` | connects the ranks of all workers in a collective |

mod canaries;
mod devices;
mod files;
mod follow;
mod followers;
mod gateways;
mod lead;
mod load_check;
mod lobby;
mod local_ranks;
pub(crate) mod membership;
mod options;
mod pool;
mod port;
mod progress;
mod promotions;
mod proof;
mod rendezvous;
mod roster;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use collective::Ticket;
use discovery::{Incarnation, Key, Registry};
use generations::WeightsContent;
use model::{Device, StepProgress};
use parking_lot::Mutex;
use proto::shard::v1::{RankRecord, RankState, VersionDetails};
use runtime::net::Listener;
use runtime::{Ended, Network};
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

pub(crate) use self::devices::SharedDevices;
pub use self::files::{OpenedFiles, ReplicaIdentity};
use self::lobby::Lobby;
use self::local_ranks::LocalRanks;
use self::membership::Membership;
pub use self::options::{DEFAULT_PROBE_TOKENS, Patience, WorkerOptions};
use self::pool::WorkerPool;
pub(crate) use self::port::{Port, max_message_bytes};
pub(crate) use self::promotions::Promotions;
pub(crate) use self::proof::References;
use self::roster::Roster;
use crate::fault::Fault;
use crate::{Error, Ranks, metrics};

/// Counters of the steps and tokens that were computed under this worker's lead since it was started.
#[derive(Debug, Default)]
pub struct StepCounters {
    steps: AtomicU64,
    tokens: AtomicU64,
    /// The progress of the ranks that were loaded last.
    progress: Mutex<Arc<StepProgress>>,
}

/// A worker that has not been started.
pub struct Worker {
    options: WorkerOptions,
    counters: Arc<StepCounters>,
    devices: Arc<SharedDevices>,
    promotions: Arc<Promotions>,
    references: Arc<References>,
    registry: Registry,
    network: Network,
    record: watch::Sender<RankRecord>,
}

/// State that the modules of a worker share.
struct Context {
    options: WorkerOptions,
    counters: Arc<StepCounters>,
    devices: Arc<SharedDevices>,
    promotions: Arc<Promotions>,
    references: Arc<References>,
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

/// The reason why an epoch ended or could not be formed.
type Reason = String;

/// The outcome of an epoch for this worker.
enum EpochOutcome {
    /// The worker has left, and all accepted work is done.
    Drained,
    /// The worker wanted to leave, and the epoch ended before all accepted work was done.
    GaveUp(Reason),
    /// The epoch ended unexpectedly, or could not be formed.
    Failed(EpochError),
}

/// The cause of an epoch's unexpected end.
enum EpochError {
    /// A worker, a connection or a step has failed. The next epoch follows.
    Broken(Reason),
    /// A step before serving has failed. The next epoch follows, unless this happens every time.
    Unproven(Reason),
    /// The replica must not serve.
    Fault(Fault),
}

/// The failures of a worker's epochs so far.
#[derive(Default)]
struct Failures {
    last_reason: Option<Reason>,
    /// Number of epochs that failed in a step before serving.
    unproven: usize,
    /// Number of epochs in a row that ended while the ranks connected over NCCL.
    aborts: usize,
    has_connected: bool,
}

/// The epoch in the record of a worker that takes part in none.
const NO_EPOCH: u64 = 0;
/// Pause between the end of an epoch and the next attempt.
const EPOCH_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Number of failed first steps after which a replica in one process gives up, if it has never served.
const MAX_UNPROVEN_EPOCHS: usize = 3;
/// Number of aborts in a row while ranks connect, after which a worker gives up. NCCL leaks up to 280 MiB at each.
const MAX_ABORTS: usize = 4;
/// Time limit for ranks to return from their steps after a fault.
const FAULT_QUIESCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for a cancelled load to free its memory. It may hang in a read.
const CANCELLED_LOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for releasing the claims in the registry.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

// === impl EpochError ===

impl From<Reason> for EpochError {
    fn from(reason: Reason) -> Self {
        Self::Broken(reason)
    }
}

impl From<Fault> for EpochError {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

// === impl Failures ===

impl Failures {
    fn record_connection(&mut self, has_connected: Option<bool>) {
        let Some(has_connected) = has_connected else { return };
        self.aborts = if has_connected { 0 } else { self.aborts + 1 };
        self.has_connected |= has_connected;
    }
}

// === impl StepCounters ===

impl StepCounters {
    /// Counts a step that is sent to the ranks.
    fn add(&self, tokens: usize) {
        self.steps.fetch_add(1, Ordering::Relaxed);
        self.tokens.fetch_add(tokens as u64, Ordering::Relaxed);
    }

    fn follow(&self, ranks: &Ranks) {
        *self.progress.lock() = ranks.progress();
    }

    /// Returns the finished part of the current step in percent; None between steps, and on GPUs.
    pub fn step_percent(&self) -> Option<usize> {
        self.progress.lock().percent()
    }

    /// Returns the number of steps and of their tokens. Tokens that sequences of a step share count once.
    pub fn totals(&self) -> (u64, u64) {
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
            epoch: NO_EPOCH,
            generation: options.generation,
            fingerprint: options.fingerprint.clone(),
            problem: String::new(),
            is_faulty: false,
            files: Some(options.files.to_record()),
            canary: None,
            known_answers: None,
            details: Some(VersionDetails {
                model_fingerprint: options.fingerprints.model.to_string(),
                numerics: options.numerics.clone(),
            }),
            configured_replica: options.replica.clone(),
            configured: None,
        };
        Self {
            options,
            counters: Arc::default(),
            devices: Arc::default(),
            promotions: Arc::default(),
            references: Arc::default(),
            registry,
            network,
            record: watch::Sender::new(record),
        }
    }

    /// Returns the counters of computed steps and tokens.
    pub fn counters(&self) -> Arc<StepCounters> {
        Arc::clone(&self.counters)
    }

    /// Sets the replica and the weights of the settings, which differ from the worker's for a version that was loaded later.
    pub(crate) fn with_settings(self, replica: String, weights: WeightsContent) -> Self {
        self.record.send_modify(|record| {
            record.configured_replica = replica;
            record.configured = Some(weights.into());
        });
        self
    }

    /// Counts steps and tokens in these counters.
    pub(crate) fn with_counters(self, counters: Arc<StepCounters>) -> Self {
        Self { counters, ..self }
    }

    /// Computes on these devices, which other workers use too.
    pub(crate) fn with_devices(self, devices: Arc<SharedDevices>) -> Self {
        Self { devices, ..self }
    }

    /// Learns from these whether its version was rolled back or superseded.
    pub(crate) fn with_promotions(self, promotions: Arc<Promotions>) -> Self {
        Self { promotions, ..self }
    }

    /// Shares these with the workers that have the same files before and after it.
    pub(crate) fn with_references(self, references: Arc<References>) -> Self {
        Self { references, ..self }
    }

    /// Returns a receiver of the record that the worker keeps in the registry.
    pub fn record(&self) -> watch::Receiver<RankRecord> {
        self.record.subscribe()
    }

    /// Serves the worker, and `other_routes` such as health on the same port, until `stop` is cancelled and accepted
    /// work is done or has timed out.
    ///
    /// # Errors
    /// If the model cannot be loaded, the registry refuses the worker, or a rank has failed for good. An unreachable
    /// registry and missing workers are no errors: the worker waits for them.
    pub async fn run(self, listener: Listener, other_routes: Routes, stop: CancellationToken) -> Result<Ended, Error> {
        let WorkerOptions { ranks, step_tokens, connections, .. } = &self.options;
        let message_bytes = max_message_bytes(ranks.world_size, ranks.config.outputs(), *step_tokens);
        let port = Port::open(self.network.server(*connections), listener, other_routes, message_bytes);
        self.run_at(&port, stop).await
    }

    /// Serves the worker behind a port that is open.
    pub(crate) async fn run_at(self, port: &Port, stop: CancellationToken) -> Result<Ended, Error> {
        let Self { options, counters, devices, promotions, references, registry, network, record } = self;
        let address = options.advertise.clone().unwrap_or_else(|| port.address().to_owned());
        record.send_modify(|record| record.address.clone_from(&address));

        let roster = roster::watch(&registry, &options)?;
        let incarnation = Incarnation::random();
        let lobby = Arc::new(Lobby::new(&options, incarnation, roster.clone(), Arc::clone(&promotions)));
        let registration = port.add(Arc::clone(&lobby));

        let rank_key = |rank| Key::new(protocol::registry::rank(&options.replica, rank as u32));
        let keys = options.ranks.ranks.clone().map(rank_key).collect::<Result<Vec<_>, _>>()?;
        let membership = Membership::hold(registry.clone(), keys, incarnation, record.subscribe());

        let epoch_key = Key::new(protocol::registry::epoch(&options.replica))?;
        let context = Context {
            options,
            counters,
            devices,
            promotions,
            references,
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

        let outcome = context.run_epochs().await;
        context.membership.release(RELEASE_TIMEOUT).await;
        drop(registration);
        outcome
    }
}

// === impl Context ===

impl Context {
    /// Loads the ranks, and takes part in one epoch after another until the worker is told to stop.
    async fn run_epochs(&self) -> Result<Ended, Error> {
        if self.devices.faulty.is_cancelled() {
            return Err(self.fault_error(Fault::Canary, false));
        }

        // declared before the ranks, so that their memory is free when its account is closed
        let mut pool = self.open_pool().await?;
        let mut loading = JoinSet::new();
        let loaded = tokio::select! {
            loaded = self.stop.run_until_cancelled(self.load(&mut pool, &mut loading)) => loaded,
            error = self.membership.refused() => return Err(error.into()),
        };
        let ranks = match loaded {
            Some(Ok(ranks)) => ranks,
            Some(Err(error)) if !self.stop.is_cancelled() => return Err(error),
            _ => {
                // a sleep returns when this worker has left, and the trainer then needs the memory
                if timeout(CANCELLED_LOAD_TIMEOUT, loading.join_next()).await.is_err() {
                    tracing::warn!(replica = self.options.replica, "a cancelled load still holds its memory");
                }
                return Ok(Ended::Finished);
            }
        };
        self.counters.follow(&ranks);
        for warning in ranks.warnings() {
            tracing::warn!("{warning}");
        }
        self.set_state(RankState::Ready, NO_EPOCH);

        let ended = self.run_epochs_with(&ranks, &mut pool).await;
        if ended.as_ref().is_err_and(Error::is_stuck) {
            // dropping them would wait for the stuck thread for ever
            std::mem::forget(ranks);
        } else if ranks.uses_nccl() {
            // unloading waits for the steps of other versions, whose tasks need this thread
            let _ = spawn_blocking(move || drop(ranks)).await;
        }
        ended
    }

    async fn open_pool(&self) -> Result<WorkerPool, Error> {
        let options = self.options.clone();
        let configured_replica = self.record.borrow().configured_replica.clone();
        let opening = spawn_blocking(move || WorkerPool::open(&options, configured_replica));
        opening.await.map_err(|_| Error::RankStopped(self.options.ranks.ranks.start))?
    }

    /// Loads the ranks and gives them their pools. Meanwhile the CPU computes its side of the check at load.
    async fn load(&self, pool: &mut WorkerPool, loading: &mut JoinSet<Result<Ranks, Error>>) -> Result<Ranks, Error> {
        pool.account.make_room().await;

        let options = self.options.ranks.clone();
        let stop = self.stop.clone();
        loading.spawn_blocking(move || Ranks::load(&options, &stop));
        let options = self.options.clone();
        // a wake must not wait for the lock while another version computes its check
        let has_check = self.references.load_check.get().is_some();
        let checking = spawn_blocking(move || if has_check { Ok(None) } else { load_check::get_or_compute(&options) });

        let first_rank = self.options.ranks.ranks.start;
        let stopped = |_| Error::RankStopped(first_rank);
        let ranks = loading.join_next().await.and_then(Result::ok).ok_or(Error::RankStopped(first_rank))??;
        let load_check = checking.await.map_err(stopped)??;
        self.options.files.stamps.check_unchanged()?;
        if let Some(load_check) = load_check {
            self.references.load_check.get_or_init(|| load_check);
        }

        let options = self.options.ranks.clone();
        spawn_blocking(move || options.drop_file_cache()).await.map_err(stopped)?;
        pool.account.finish_load().await;
        pool.replan(&ranks, &self.options).await?;
        Ok(ranks)
    }

    async fn run_epochs_with(&self, ranks: &Ranks, pool: &mut WorkerPool) -> Result<Ended, Error> {
        let mut failures = Failures::default();
        while !self.stop.is_cancelled() {
            let mut local_ranks = LocalRanks::new(ranks, pool, self.stop.child_token());
            let outcome = tokio::select! {
                outcome = self.run_epoch(&mut local_ranks) => outcome,
                error = self.membership.refused() => return Err(error.into()),
            };
            if !self.stop.is_cancelled() {
                self.set_state(RankState::Ready, NO_EPOCH);
            }

            failures.record_connection(local_ranks.has_connected());
            let ended = match outcome {
                EpochOutcome::Drained => Some(Ended::Finished),
                EpochOutcome::GaveUp(reason) => {
                    tracing::warn!(replica = self.options.replica, reason, "abandoning accepted work");
                    Some(Ended::GaveUp)
                }
                EpochOutcome::Failed(error) => {
                    if let Err(fault) = self.handle_failure(error, &mut failures) {
                        let is_stuck = local_ranks.quiesce(FAULT_QUIESCE_TIMEOUT).await.is_err();
                        return Err(self.fault_error(fault, is_stuck));
                    }
                    None
                }
            };

            // a lost device or file would fail every epoch: end the process, so that its supervisor restarts it
            let quiesced = local_ranks.quiesce(self.options.patience.quiesce).await;
            ranks.check().and(quiesced)?;
            match ended {
                Some(ended) if self.stop.is_cancelled() => return Ok(ended),
                Some(_) => pool.replan(ranks, &self.options).await?,
                None => tokio::time::sleep(EPOCH_RETRY_DELAY).await,
            }
        }
        Ok(Ended::Finished)
    }

    /// Runs one epoch. The ranks leave it early if their pools are to be resized.
    async fn run_epoch(&self, local_ranks: &mut LocalRanks<'_>) -> EpochOutcome {
        let pool = local_ranks.pool;
        let leave = local_ranks.leave.clone();
        let leave_to_resize = async {
            pool.account.outdated().await;
            tracing::info!(replica = self.options.replica, "leaving the epoch to resize the prefix cache");
            leave.cancel();
            std::future::pending().await
        };
        let epoch = async {
            match self.options.ranks.ranks.start {
                0 => lead::lead(self, local_ranks).await,
                _ => follow::follow(self, local_ranks).await,
            }
        };

        tokio::select! {
            outcome = epoch => outcome,
            never = leave_to_resize => never,
        }
    }

    /// Logs and counts the failure of an epoch. Returns a fault if no further one is to be tried.
    fn handle_failure(&self, error: EpochError, failures: &mut Failures) -> Result<(), Fault> {
        let reason = match error {
            EpochError::Fault(fault) => {
                match fault {
                    Fault::Canary => self.devices.faulty.cancel(),
                    // this replica's canary may be the wrong one, so the next load must not be held to it
                    Fault::OtherCanary { .. } => self.references.forget_first_proof(),
                    _ => {}
                }
                return Err(fault);
            }
            EpochError::Broken(reason) => reason,
            EpochError::Unproven(reason) => {
                failures.unproven += 1;
                // with other processes, the cause may be one that is restarting
                let is_alone = self.options.ranks.ranks.len() == self.options.ranks.world_size;
                let has_served = self.record.borrow().canary.is_some();
                if is_alone && !has_served && failures.unproven == MAX_UNPROVEN_EPOCHS {
                    return Err(Fault::FirstStepFails { attempts: failures.unproven, reason });
                }
                reason
            }
        };

        if failures.aborts >= MAX_ABORTS {
            return Err(Fault::CannotConnect {
                attempts: failures.aborts,
                reason,
                has_connected: failures.has_connected,
            });
        }

        // attempts that fail for the same reason are logged and counted once
        if failures.last_reason.as_ref() != Some(&reason) {
            tracing::warn!(replica = self.options.replica, reason, "the epoch is over");
            metrics::record_broken_epoch(&self.options.replica);
        }
        failures.last_reason = Some(reason);
        Ok(())
    }

    /// Adds the replica and its devices to a fault.
    fn fault_error(&self, fault: Fault, is_stuck: bool) -> Error {
        let mut devices: Vec<_> =
            self.options.ranks.computes.iter().map(|compute| compute.device.to_string()).collect();
        devices.dedup();
        let place = format!("{} on {}{}", self.options.replica, devices.join(", "), self.options.ranks.location());
        Error::Fault { place, fault, is_stuck }
    }

    /// Returns the version of the NCCL library if all ranks of this worker are on GPUs; otherwise None.
    fn nccl_version(&self) -> Result<Option<u32>, Reason> {
        let on_gpus = self.options.ranks.computes.iter().all(|compute| matches!(compute.device, Device::Cuda(_)));
        on_gpus.then(Ticket::installed_version).transpose().map_err(|error| error.to_string())
    }

    /// Publishes the worker's state in its metrics and in the registry.
    fn set_state(&self, state: RankState, epoch: u64) {
        metrics::record_state(&self.options.replica, state, epoch);
        self.record.send_modify(|record| {
            record.state = state.into();
            record.epoch = epoch;
        });
    }
}
