//! A process that holds the versions of a model, or of several models. Each version is a replica of its own, with its
//! own worker and epochs, so that gateways can change from one to another at any time. All replicas share the devices.
//!
//! The version of the settings is held unless the model's record in the registry says otherwise. The record also names
//! the versions that were loaded since. It outlives the process, so that a replica that restarts has the same versions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use discovery::{Event, Incarnation, Key, Registry, Watch};
use futures_util::future::BoxFuture;
use proto::Message as _;
use proto::shard::v1::{ModelRecord, RankRecord, RankState, VersionReplacement, WeightsSource};
use runtime::net::{Listener, in_full};
use runtime::{Ended, Network};
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use crate::Error;
use crate::worker::membership::Membership;
use crate::worker::{Computed, Port, SharedDevices, Worker, WorkerOptions, largest};

/// Finds the files of a version and returns the options of its worker. It may download them, so it blocks.
pub type OpenVersion = Arc<dyn Fn(&WeightsSource) -> Result<WorkerOptions, String> + Send + Sync>;

/// The states of the versions in a process, by model and generation.
pub type VersionStates = BTreeMap<(String, u64), RankState>;

/// The versions of a model in a process.
#[derive(Clone)]
pub struct Host {
    /// The options of the settings' version.
    options: WorkerOptions,
    open: OpenVersion,
    registry: Registry,
    network: Network,
    computed: Arc<Computed>,
    devices: Arc<SharedDevices>,
    states: watch::Sender<VersionStates>,
}

/// The changes of a model's record.
struct Records {
    key: Key,
    watch: Watch,
}

/// The running versions.
struct Running {
    host: Host,
    port: Port,
    held: BTreeMap<u64, Held>,
    tasks: JoinSet<(u64, Result<Ended, Error>)>,
}

/// A version that is held, or that still finishes its work.
struct Held {
    /// None for the version of the settings.
    source: Option<WeightsSource>,
    stop: CancellationToken,
}

/// Time to wait for the registry at the start. Without an answer the version of the settings is loaded.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before a version that could not be loaded is tried again.
const RETRY: Duration = Duration::from_secs(30);
/// Time limit for releasing a claim in the registry.
const RELEASE: Duration = Duration::from_secs(3);

// === impl Host ===

impl Host {
    /// Creates a host that holds the version of the settings, and opens others with `open`.
    pub fn new(options: WorkerOptions, open: OpenVersion, registry: Registry, network: Network) -> Self {
        let (computed, devices, states) = Default::default();
        Self { options, open, registry, network, computed, devices, states }
    }

    /// Creates a host for each model of a process. They share the devices, and one receiver gets the states of all.
    pub fn of_models(models: Vec<(WorkerOptions, OpenVersion)>, registry: &Registry, network: &Network) -> Vec<Self> {
        let (devices, states) = (Arc::<SharedDevices>::default(), watch::Sender::default());
        let host = |(options, open)| {
            let host = Self::new(options, open, registry.clone(), network.clone());
            Self { devices: Arc::clone(&devices), states: states.clone(), ..host }
        };
        models.into_iter().map(host).collect()
    }

    /// Returns the counters of computed steps and tokens.
    pub fn computed(&self) -> Arc<Computed> {
        Arc::clone(&self.computed)
    }

    /// Returns a receiver of the states of all versions in the process.
    pub fn states(&self) -> watch::Receiver<VersionStates> {
        self.states.subscribe()
    }

    /// Holds the versions of all models, and serves `others` such as health on the same port, until `stop` is cancelled
    /// and accepted work is done or has timed out.
    ///
    /// # Errors
    /// If the version of the settings cannot be loaded, the registry refuses the worker, or a device is lost. A version
    /// that was loaded later and cannot be is reported in its record, and tried again.
    pub fn run(
        hosts: Vec<Self>,
        listener: Listener,
        others: Routes,
        stop: CancellationToken,
    ) -> BoxFuture<'static, Result<Ended, Error>> {
        // boxed, because each crate that awaits an `async fn` compiles it again, here with the whole worker
        Box::pin(Self::run_all(hosts, listener, others, stop))
    }

    async fn run_all(
        hosts: Vec<Self>,
        listener: Listener,
        others: Routes,
        stop: CancellationToken,
    ) -> Result<Ended, Error> {
        let Some(widest) = hosts.iter().max_by_key(|host| largest(&host.options)) else { return Ok(Ended::Finished) };
        let port = widest.worker(widest.options.clone()).open_port(listener, others);
        let (mut running, mut all) = (JoinSet::new(), Ended::Finished);
        for host in hosts {
            running.spawn(host.hold(port.clone(), stop.clone()));
        }
        while let Some(ended) = running.join_next().await {
            all = all.and(ended.map_err(task_failed)??);
        }
        Ok(all)
    }

    /// Holds the versions of one model.
    async fn hold(self, port: Port, stop: CancellationToken) -> Result<Ended, Error> {
        let mut records = Records::watch(&self.registry, &self.options.model)?;
        let mut running = Running { host: self, port, held: BTreeMap::new(), tasks: JoinSet::new() };
        let mut record = tokio::select! {
            record = timeout(REGISTRY_TIMEOUT, records.next()) => record.unwrap_or_default(),
            () = stop.cancelled() => return Ok(Ended::Finished),
        };
        loop {
            running.hold(&record);
            tokio::select! {
                next = records.next() => record = next,
                Some(ended) = running.tasks.join_next() => {
                    let (generation, ended) = ended.map_err(task_failed)?;
                    running.ended(generation, ended)?;
                }
                () = stop.cancelled() => return running.leave().await,
            }
        }
    }

    fn worker(&self, options: WorkerOptions) -> Worker {
        Worker::new(options, self.registry.clone(), self.network.clone())
            .with_configured_replica(self.options.replica.clone())
            .counting(self.computed())
            .sharing(Arc::clone(&self.devices))
    }

    /// Runs the worker of a version until it is told to stop. Keeps its state up to date.
    async fn run_worker(&self, options: WorkerOptions, port: &Port, stop: CancellationToken) -> Result<Ended, Error> {
        let (version, worker) = ((options.model.clone(), options.generation), self.worker(options));
        let mut record = worker.record();
        let follow = async {
            loop {
                let state = record.borrow_and_update().state();
                self.states.send_modify(|states| {
                    states.insert(version.clone(), state);
                });
                if record.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };
        let ended = tokio::select! {
            ended = worker.run_at(port, stop) => ended,
            () = follow => Ok(Ended::Finished),
        };
        self.states.send_modify(|states| {
            states.remove(&version);
        });
        ended
    }

    /// Loads a version and runs its worker until it is told to stop. After an error it tries again.
    async fn run_loaded(&self, source: &WeightsSource, port: &Port, stop: CancellationToken) -> Result<Ended, Error> {
        loop {
            let problem = match self.open(source, &stop).await {
                None => return Ok(Ended::Finished),
                Some(Err(problem)) => problem,
                Some(Ok(options)) => match self.run_worker(options, port, stop.clone()).await {
                    Err(error) if !error.is_fatal() => in_full(&error),
                    ended => return ended,
                },
            };
            tracing::error!(generation = source.generation, problem, "cannot load the version, trying again later");
            let announced = self.announce(source, problem);
            let stopped = timeout(RETRY, stop.cancelled()).await;
            announced.release(RELEASE).await;
            if stopped.is_ok() {
                return Ok(Ended::Finished);
            }
        }
    }

    /// Finds the files of a version, and checks that gateways can use it. Returns None if it was told to stop.
    async fn open(&self, source: &WeightsSource, stop: &CancellationToken) -> Option<Result<WorkerOptions, String>> {
        let announced = self.announce(source, String::new());
        let (open, wanted) = (Arc::clone(&self.open), source.clone());
        let opening = tokio::task::spawn_blocking(move || open(&wanted));
        let opened = stop.run_until_cancelled(opening).await;
        announced.release(RELEASE).await;
        let opened = opened?.unwrap_or_else(|_| Err("opening its files failed".to_owned()));
        Some(opened.and_then(|options| self.beside(source.generation, options)))
    }

    /// Returns the options of a version that is held beside that of the settings.
    fn beside(&self, generation: u64, options: WorkerOptions) -> Result<WorkerOptions, String> {
        let own = &self.options;
        if options.text_digest != own.text_digest {
            return Err("its config, tokenizer or chat template differ from those of the served model, so gateways \
                cannot use it: serve it under another name"
                .to_owned());
        }
        Ok(WorkerOptions {
            model: own.model.clone(),
            replica: self.replica(generation),
            generation,
            advertise: own.advertise.clone(),
            ..options
        })
    }

    /// Returns the name of the replica for a version that was loaded later.
    fn replica(&self, generation: u64) -> String {
        protocol::registry::replica_of_version(&self.options.replica, generation)
    }

    /// Writes records for the ranks of a version that has no worker yet.
    fn announce(&self, source: &WeightsSource, problem: String) -> Membership {
        let (options, replica) = (&self.options, self.replica(source.generation));
        let record = RankRecord {
            model: options.model.clone(),
            state: RankState::Loading.into(),
            address: options.advertise.clone().unwrap_or_default(),
            world_size: options.ranks.world_size as u32,
            generation: source.generation,
            problem,
            configured_replica: options.replica.clone(),
            ..RankRecord::default()
        };
        let keys = options.ranks.ranks.clone().map(|rank| Key::new(protocol::registry::rank(&replica, rank as u32)));
        // the name was checked with that of the settings' replica
        let keys = keys.filter_map(Result::ok).collect();
        Membership::hold(self.registry.clone(), keys, Incarnation::random(), watch::Sender::new(record).subscribe())
    }
}

// === impl Records ===

impl Records {
    fn watch(registry: &Registry, model: &str) -> Result<Self, Error> {
        let key = Key::new(protocol::registry::model(model))?;
        Ok(Self { watch: registry.watch(&key.folder()), key })
    }

    /// Waits for the next record. The first one is that of the start, or an empty one. A record that disappears changes
    /// nothing: only a registry that has lost its data forgets one.
    async fn next(&mut self) -> ModelRecord {
        loop {
            let (member, is_first) = match self.watch.next().await {
                Event::Reset(members) => (members.into_iter().find(|member| member.key == self.key), true),
                Event::Add(member) => (Some(member).filter(|member| member.key == self.key), false),
                Event::Remove(_) => (None, false),
            };
            match member.map(|member| ModelRecord::decode(&*member.value)) {
                Some(Ok(record)) => return record,
                Some(Err(error)) => tracing::warn!(key = %self.key, %error, "invalid model record"),
                None if is_first => return ModelRecord::default(),
                None => {}
            }
        }
    }
}

// === impl Running ===

impl Running {
    /// Stops the versions that the record does not want, and then starts those that are missing.
    fn hold(&mut self, record: &ModelRecord) {
        let wanted = wanted(record, &self.host.options.replica, self.host.options.generation);
        for (generation, held) in &self.held {
            if wanted.get(generation) != Some(&held.source) && !held.stop.is_cancelled() {
                tracing::info!(generation, "unloading a version");
                held.stop.cancel();
            }
        }
        // a new version may need the memory of those that still finish their work
        if self.held.values().any(|held| held.stop.is_cancelled()) {
            return;
        }
        for (generation, source) in wanted {
            if !self.held.contains_key(&generation) {
                self.start(generation, source);
            }
        }
    }

    fn start(&mut self, generation: u64, source: Option<WeightsSource>) {
        let (host, port, stop) = (self.host.clone(), self.port.clone(), CancellationToken::new());
        self.held.insert(generation, Held { source: source.clone(), stop: stop.clone() });
        self.tasks.spawn(async move {
            let ended = match source {
                None => host.run_worker(host.options.clone(), &port, stop).await,
                Some(source) => host.run_loaded(&source, &port, stop).await,
            };
            (generation, ended)
        });
    }

    /// Handles the end of a version.
    fn ended(&mut self, generation: u64, ended: Result<Ended, Error>) -> Result<(), Error> {
        self.held.remove(&generation);
        if ended? == Ended::GaveUp {
            tracing::warn!(generation, "the version was unloaded before all of its work was done");
        }
        Ok(())
    }

    /// Stops all versions and waits for them.
    async fn leave(mut self) -> Result<Ended, Error> {
        self.held.values().for_each(|held| held.stop.cancel());
        let mut all = Ended::Finished;
        while let Some(ended) = self.tasks.join_next().await {
            let (_, ended) = ended.map_err(task_failed)?;
            all = all.and(ended?);
        }
        Ok(all)
    }
}

fn task_failed(_: JoinError) -> Error {
    Error::Option("a version's task has failed".to_owned())
}

/// Returns the versions that a replica has to hold, with their sources. `own` is the generation of the settings, whose
/// source is None.
fn wanted(record: &ModelRecord, replica: &str, own: u64) -> BTreeMap<u64, Option<WeightsSource>> {
    if record.asleep {
        return BTreeMap::new();
    }
    let loaded = record.versions.iter().map(|source| (source.generation, Some(source.clone())));
    let own = (!record.unloaded.contains(&own)).then_some((own, None));
    let mut wanted: BTreeMap<_, _> = loaded.chain(own).collect();
    if let Some(VersionReplacement { generation, replaced, replicas }) = &record.replacement {
        // one of the two has to leave the memory
        wanted.remove(if replicas.iter().any(|told| told == replica) { replaced } else { generation });
    }
    wanted
}

#[cfg(test)]
mod tests;
