//! A process that holds the versions of a model, or of several models. Each version is a replica of its own, with its
//! own worker and epochs, so that gateways can change from one to another at any time. All replicas share the devices.
//!
//! The version of the settings is held unless the model's record in the registry says otherwise. The record also names
//! the versions that were loaded since. It outlives the process, so that a replica that restarts has the same versions.

mod adapters;
mod check;
mod content;
mod model;
mod opened;
mod peers;
mod sleeper;
mod upgrade;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use discovery::{Event, Incarnation, Key, Registry, Watch};
use futures_util::future::BoxFuture;
use generations::{HostPlan, ModelRecord, VersionSource, WeightsContent, wanted_versions};
use proto::shard::v1::{RankFiles, RankRecord, RankState};
use runtime::net::Listener;
use runtime::{Ended, Network};
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use self::adapters::ServedAdapters;
use self::check::FileCheck;
pub use self::content::read_record;
use self::content::{ContentRecord, REGISTRY_TIMEOUT};
pub use self::model::{HostOptions, HostedModel, SourceDigests, VersionFiles};
use self::opened::{OpenedVersion, StoppedVersions};
use self::sleeper::Sleeper;
use crate::fault::Fault;
use crate::readiness::VersionStates;
use crate::worker::membership::Membership;
use crate::worker::{Port, Promotions, SharedDevices, StepCounters, Worker, WorkerOptions};
use crate::{Error, metrics};

/// The versions of a model in a process.
#[derive(Clone)]
pub struct Host {
    options: HostOptions,
    /// The version of the settings, if it was opened at the start.
    configured: Option<OpenedVersion>,
    stopped: StoppedVersions,
    files: Arc<dyn VersionFiles>,
    contents: ContentRecord,
    adapters: ServedAdapters,
    registry: Registry,
    network: Network,
    computed: Arc<StepCounters>,
    devices: Arc<SharedDevices>,
    promotions: Arc<Promotions>,
    states: watch::Sender<VersionStates>,
}

/// A watch of the changes of a model's record.
struct RecordWatch {
    key: Key,
    watch: Watch,
}

/// The running versions.
struct RunningVersions {
    host: Host,
    port: Port,
    held: BTreeMap<u64, HeldVersion>,
    tasks: JoinSet<(u64, Result<Ended, Error>)>,
    /// None until the model has slept.
    sleeper: Option<Sleeper>,
}

/// A version that is held, or that still finishes its work.
struct HeldVersion {
    /// None for the version of the settings.
    source: Option<VersionSource>,
    stop: CancellationToken,
}

/// Pause before a version that could not be loaded is tried again.
const LOAD_RETRY_DELAY: Duration = Duration::from_secs(30);
/// Time limit for releasing a claim in the registry.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

// === impl Host ===

impl Host {
    /// Creates a host for the versions of a model.
    pub fn new(model: HostedModel, registry: Registry, network: Network) -> Self {
        let HostedModel { options, configured, files } = model;
        let settings = options.settings.clone();
        Self {
            contents: ContentRecord::new(registry.clone(), options.model.clone(), settings, Arc::clone(&files)),
            adapters: ServedAdapters::default(),
            options,
            configured: configured.map(OpenedVersion::new),
            stopped: StoppedVersions::default(),
            files,
            registry,
            network,
            computed: Arc::default(),
            devices: Arc::default(),
            promotions: Arc::default(),
            states: watch::Sender::default(),
        }
    }

    /// Creates a host for each model of a process. They share the devices, and one receiver gets the states of all.
    pub fn for_models(models: Vec<HostedModel>, registry: &Registry, network: &Network) -> Vec<Self> {
        let devices = Arc::<SharedDevices>::default();
        let states = watch::Sender::default();
        let create_host = |model| {
            let host = Self::new(model, registry.clone(), network.clone());
            Self { devices: Arc::clone(&devices), states: states.clone(), ..host }
        };
        models.into_iter().map(create_host).collect()
    }

    /// Returns a token that is cancelled when a canary has shown that the devices are faulty.
    pub fn faulty(&self) -> CancellationToken {
        self.devices.faulty.child_token()
    }

    /// Returns the counters of computed steps and tokens.
    pub fn counters(&self) -> Arc<StepCounters> {
        Arc::clone(&self.computed)
    }

    /// Returns a receiver of the states of all versions in the process.
    pub fn states(&self) -> watch::Receiver<VersionStates> {
        self.states.subscribe()
    }

    /// Holds the versions of all models, and serves `other_routes` such as health on the same port, until `stop` is
    /// cancelled and accepted work is done or has timed out.
    ///
    /// # Errors
    /// If the version of the settings cannot be loaded, the registry refuses the worker, or a device is lost. A version
    /// that was loaded later and cannot be is reported in its record, and tried again.
    pub fn run(
        hosts: Vec<Self>,
        listener: Listener,
        other_routes: Routes,
        stop: CancellationToken,
    ) -> BoxFuture<'static, Result<Ended, Error>> {
        // boxed, because each crate that awaits an `async fn` compiles it again, here with the whole worker
        Box::pin(Self::run_all(hosts, listener, other_routes, stop))
    }

    async fn run_all(
        hosts: Vec<Self>,
        listener: Listener,
        other_routes: Routes,
        stop: CancellationToken,
    ) -> Result<Ended, Error> {
        // the port must accept the largest message of any model
        let Some(largest) = hosts.iter().max_by_key(|host| host.options.max_message_bytes()) else {
            return Ok(Ended::Finished);
        };
        let server = largest.network.server(largest.options.connections);
        let port = Port::open(server, listener, other_routes, largest.options.max_message_bytes());

        let mut tasks = JoinSet::new();
        let mut outcome = Ended::Finished;
        for host in hosts {
            tasks.spawn(host.run_model(port.clone(), stop.clone()));
        }
        while let Some(ended) = tasks.join_next().await {
            outcome = outcome.and(ended.map_err(task_failed)??);
        }
        Ok(outcome)
    }

    /// Holds the versions of one model.
    async fn run_model(self, port: Port, stop: CancellationToken) -> Result<Ended, Error> {
        let mut records = RecordWatch::new(&self.registry, &self.options.model)?;
        let mut running =
            RunningVersions { host: self, port, held: BTreeMap::new(), tasks: JoinSet::new(), sleeper: None };
        let mut record = tokio::select! {
            record = timeout(REGISTRY_TIMEOUT, records.next()) => record.unwrap_or_default(),
            () = stop.cancelled() => return Ok(Ended::Finished),
        };

        let _stop_answering = {
            let answering = CancellationToken::new();
            tokio::spawn(
                answering.clone().run_until_cancelled_owned(running.host.contents.clone().answer_inspections()),
            );
            answering.drop_guard()
        };

        let mut file_check = FileCheck::default();
        loop {
            running.host.contents.follow(&record);
            running.host.adapters.follow(&record, running.host.options.generation);
            file_check.follow(&running.host, &record);
            running.reconcile(&record);
            tokio::select! {
                next = records.next() => record = next,
                Some(ended) = running.tasks.join_next() => {
                    let (generation, ended) = ended.map_err(task_failed)?;
                    running.handle_end(generation, ended)?;
                }
                () = stop.cancelled() => return running.leave().await,
            }
        }
    }

    fn worker(&self, options: WorkerOptions) -> Worker {
        Worker::new(options, self.registry.clone(), self.network.clone())
            .with_settings(self.options.replica.clone(), self.options.configured_content())
            .with_counters(self.counters())
            .with_devices(Arc::clone(&self.devices))
            .with_promotions(Arc::clone(&self.promotions))
    }

    /// Runs the worker of a version until it is told to stop. Keeps its state up to date.
    async fn run_worker(&self, version: OpenedVersion, port: &Port, stop: CancellationToken) -> Result<Ended, Error> {
        let OpenedVersion { options, references } = version;
        let generation = options.generation;
        let model = options.model.clone();
        let replica = options.replica.clone();
        let _series = metrics::export(&replica);
        metrics::record_faulty(&replica, false);
        let worker = self.worker(options.clone()).with_references(references);
        let mut record = worker.record();
        let publish_state = async {
            loop {
                let state = record.borrow_and_update().state();
                self.states.send_modify(|states| states.insert(&model, generation, state));
                if record.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };

        let ended = tokio::select! {
            ended = worker.run_at(port, stop.clone()) => ended,
            () = publish_state => Ok(Ended::Finished),
        };
        self.states.send_modify(|states| states.remove(&model, generation));

        match ended {
            Err(Error::Fault { fault, is_stuck: false, .. }) if self.outlives(&fault, &replica) => {
                self.stay_out_of_service(&options, &fault, &stop).await;
                Ok(Ended::Finished)
            }
            ended => ended,
        }
    }

    /// Returns true if the process goes on after a fault of a version.
    ///
    /// After a changed canary, a supervisor would restart it on the same bad hardware. If a version that was loaded later
    /// fails a check, those before it still work. If it has worked and can no longer connect, only a restart helps.
    fn outlives(&self, fault: &Fault, replica: &str) -> bool {
        let needs_restart = matches!(fault, Fault::CannotConnect { has_connected: true, .. });
        fault.is_of_canary() || (replica != self.options.replica && !needs_restart)
    }

    /// Reports a fault until the version is unloaded. It is not tried again, because a fault may show only sometimes.
    async fn stay_out_of_service(&self, options: &WorkerOptions, fault: &Fault, stop: &CancellationToken) {
        let &WorkerOptions { ref replica, generation, .. } = options;
        let problem = format!("{fault}{}", options.ranks.location());
        tracing::error!(replica, generation, "{problem}");
        metrics::record_faulty(replica, true);
        let record = self.loading_record(generation);
        let record = RankRecord { problem, is_faulty: record.is_faulty || fault.is_of_canary(), ..record };
        let membership = self.hold_ranks(replica, watch::Sender::new(record).subscribe());

        stop.cancelled().await;
        membership.release(RELEASE_TIMEOUT).await;
        metrics::record_faulty(replica, false);
    }

    /// Runs the version of the settings. It is opened again if its files or the room for them have changed.
    async fn run_configured(&self, port: &Port, stop: CancellationToken) -> Result<Ended, Error> {
        let source = VersionSource::configured(self.options.generation);
        if let Some(version) = self.configured.clone().filter(OpenedVersion::is_unchanged) {
            match self.run_pinned(&source, version, port, &stop).await {
                Err(Error::Content(_) | Error::OtherAdapter { .. } | Error::Files(_) | Error::WeightsMemory) => {}
                // the files of a former version may be removed, and the other versions do not need them
                Err(Error::UnreadableWeights(_)) if self.states.borrow().has_workers() => {}
                ended => return ended,
            }
        }
        self.run_loaded(&source, port, stop).await
    }

    /// Runs the worker of a version for as long as the record has no other content for its generation.
    async fn run_pinned(
        &self,
        source: &VersionSource,
        version: OpenedVersion,
        port: &Port,
        stop: &CancellationToken,
    ) -> Result<Ended, Error> {
        let OpenedVersion { options, references } = version;
        let identified = stop.run_until_cancelled(self.contents.identify(source.generation, options)).await;
        let Some(options) = identified.transpose()? else { return Ok(Ended::Finished) };

        let content = self.content_of(source, &options);
        self.contents.check(&content)?;
        self.adapters.check(source.generation, &options.fingerprints)?;
        if !source.weights.is_configured()
            && stop.run_until_cancelled(self.contents.pin(&content)).await.transpose()?.is_none()
        {
            return Ok(Ended::Finished);
        }

        // Weights of the settings that never served do not count, so that they can be repaired in place.
        let fingerprints = options.fingerprints.clone();
        let other_content = async {
            let _ = self.states().wait_for(|states| states.is_serving(&self.options.model, source.generation)).await;
            self.adapters.insert(source.generation, fingerprints);
            self.contents.keep_pinned(&content).await
        };
        let options = WorkerOptions {
            replica: self.replica_name(source),
            generation: source.generation,
            advertise: self.options.advertise.clone(),
            ..options
        };
        let stop_worker = stop.child_token();
        let mut worker = Box::pin(self.run_worker(OpenedVersion { options, references }, port, stop_worker.clone()));
        tokio::select! {
            ended = &mut worker => ended,
            error = other_content => {
                stop_worker.cancel();
                worker.await.and(Err(error))
            }
        }
    }

    /// Returns the content of a version that was opened.
    fn content_of(&self, source: &VersionSource, options: &WorkerOptions) -> WeightsContent {
        WeightsContent {
            generation: source.generation,
            digest: options.files.digest.clone(),
            commit: options.files.commit.clone(),
            settings: if source.weights.is_configured() { Some(self.options.settings.clone()) } else { None },
        }
    }

    /// Loads a version and runs its worker until it is told to stop. After an error it tries again.
    async fn run_loaded(&self, source: &VersionSource, port: &Port, stop: CancellationToken) -> Result<Ended, Error> {
        loop {
            let problem = match self.open_version(source, &stop).await {
                None => return Ok(Ended::Finished),
                Some(Err(problem)) => problem,
                Some(Ok(version)) => match self.run_pinned(source, version.clone(), port, &stop).await {
                    Err(error) if !error.is_fatal() && !matches!(error, Error::Fault { .. }) => {
                        self.contents.explain(&error, &version.options).await
                    }
                    ended => {
                        self.stopped.insert(source, version);
                        return ended;
                    }
                },
            };

            tracing::error!(generation = source.generation, problem, "cannot load the version, trying again later");
            let membership = self.announce(&self.replica_name(source), source.generation, problem);
            let stopped = timeout(LOAD_RETRY_DELAY, stop.cancelled()).await;
            membership.release(RELEASE_TIMEOUT).await;
            if stopped.is_ok() {
                return Ok(Ended::Finished);
            }
        }
    }

    /// Finds the files of a version, unless it has slept and they are unchanged. Checks that gateways can use it, and
    /// plans its memory. Returns None if it was told to stop.
    async fn open_version(
        &self,
        source: &VersionSource,
        stop: &CancellationToken,
    ) -> Option<Result<OpenedVersion, String>> {
        let membership = self.announce(&self.replica_name(source), source.generation, String::new());
        let files = Arc::clone(&self.files);
        let content = self.contents.expected(source.generation);
        let weights = source.weights.clone();
        let stopped = self.stopped.take(source);
        let opening = tokio::task::spawn_blocking(move || {
            let mut version = match stopped.filter(OpenedVersion::is_unchanged) {
                Some(version) => version,
                None => OpenedVersion::new(files.open(&weights, content.as_ref())?),
            };
            files.place(&mut version.options)?;
            Ok(version)
        });
        let opened = stop.run_until_cancelled(opening).await;
        membership.release(RELEASE_TIMEOUT).await;

        Some(opened?.unwrap_or_else(|_| Err("opening its files failed".to_owned())))
    }

    /// Returns the name of the replica for a version.
    fn replica_name(&self, source: &VersionSource) -> String {
        if source.weights.is_configured() {
            return self.options.replica.clone();
        }
        protocol::registry::replica_of_version(&self.options.replica, source.generation)
    }

    /// Writes records for the ranks of a version that has no worker.
    fn announce(&self, replica: &str, generation: u64, problem: String) -> Membership {
        let record = RankRecord { problem, ..self.loading_record(generation) };
        self.hold_ranks(replica, watch::Sender::new(record).subscribe())
    }

    fn loading_record(&self, generation: u64) -> RankRecord {
        let options = &self.options;
        RankRecord {
            model: options.model.clone(),
            state: RankState::Loading.into(),
            address: options.advertise.clone().unwrap_or_default(),
            world_size: options.world_size as u32,
            generation,
            is_faulty: self.devices.faulty.is_cancelled(),
            configured_replica: options.replica.clone(),
            configured: Some(options.configured_content().into()),
            files: Some(RankFiles::default()),
            ..RankRecord::default()
        }
    }

    fn announce_sleeper(&self) -> Option<Sleeper> {
        let key = Key::new(protocol::registry::sleeper(&self.options.replica, self.options.ranks.start)).ok()?;
        Some(Sleeper::hold(self.registry.clone(), key, self.loading_record(self.options.generation)))
    }

    /// Claims the ranks of this process in a replica, and keeps this record under them.
    fn hold_ranks(&self, replica: &str, record: watch::Receiver<RankRecord>) -> Membership {
        let keys = self.options.ranks.clone().map(|rank| Key::new(protocol::registry::rank(replica, rank as u32)));
        // the name was checked with that of the settings' replica
        let keys = keys.filter_map(Result::ok).collect();
        Membership::hold(self.registry.clone(), keys, Incarnation::random(), record)
    }
}

// === impl RecordWatch ===

impl RecordWatch {
    fn new(registry: &Registry, model: &str) -> Result<Self, Error> {
        let key = Key::new(protocol::registry::model(model))?;
        let folder = Key::new(protocol::registry::models())?;
        Ok(Self { watch: registry.watch_keeping(&folder.below(), &folder), key })
    }

    /// Waits for the next record. It is empty if the registry has none at the start, or when a loss of its data is
    /// settled. A record that is removed changes nothing.
    async fn next(&mut self) -> ModelRecord {
        loop {
            let (member, is_listing) = match self.watch.next().await {
                Event::Reset(members) => (members.into_iter().find(|member| member.key == self.key), true),
                Event::Add(member) => (Some(member).filter(|member| member.key == self.key), false),
                Event::Remove(_) => (None, false),
            };
            match member.map(|member| ModelRecord::decode(&member.value)) {
                Some(Ok(record)) => return record,
                Some(Err(error)) => tracing::warn!(key = %self.key, %error, "invalid model record"),
                None if is_listing => return ModelRecord::default(),
                None => {}
            }
        }
    }
}

// === impl RunningVersions ===

impl RunningVersions {
    /// Stops the versions that the record does not want, and then starts those that are missing.
    fn reconcile(&mut self, record: &ModelRecord) {
        self.host.states.send_modify(|states| states.follow(&self.host.options.model, record));
        self.host.promotions.follow(record);
        if record.asleep && self.sleeper.is_none() {
            self.sleeper = self.host.announce_sleeper();
        }

        let wanted = wanted_versions(record, &self.host.options.replica, self.host.options.generation);
        if !record.asleep {
            self.host.stopped.retain(&wanted);
        }

        let (stopping, running): (Vec<_>, Vec<_>) = self.held.iter().partition(|(_, held)| held.stop.is_cancelled());
        let running = running.into_iter().map(|(generation, held)| (*generation, held.source.clone())).collect();
        let plan = HostPlan::new(wanted, &running, !stopping.is_empty());

        for (generation, held) in self.held.iter().filter(|(generation, _)| plan.stop.contains(generation)) {
            tracing::info!(generation, "unloading a version");
            held.stop.cancel();
        }
        for (generation, source) in plan.start {
            self.start(generation, source);
        }
    }

    fn start(&mut self, generation: u64, source: Option<VersionSource>) {
        let host = self.host.clone();
        let port = self.port.clone();
        let stop = CancellationToken::new();
        self.held.insert(generation, HeldVersion { source: source.clone(), stop: stop.clone() });

        self.tasks.spawn(async move {
            let ended = match source {
                None => host.run_configured(&port, stop).await,
                Some(source) => host.run_loaded(&source, &port, stop).await,
            };
            (generation, ended)
        });
    }

    /// Handles the end of a version.
    fn handle_end(&mut self, generation: u64, ended: Result<Ended, Error>) -> Result<(), Error> {
        self.held.remove(&generation);
        if ended? == Ended::GaveUp {
            tracing::warn!(generation, "the version was unloaded before all of its work was done");
        }
        Ok(())
    }

    /// Stops all versions and waits for them.
    async fn leave(mut self) -> Result<Ended, Error> {
        for held in self.held.values() {
            held.stop.cancel();
        }
        if let Some(sleeper) = self.sleeper.take() {
            sleeper.leave().await;
        }

        let mut outcome = Ended::Finished;
        while let Some(ended) = self.tasks.join_next().await {
            let (_, ended) = ended.map_err(task_failed)?;
            outcome = outcome.and(ended?);
        }
        Ok(outcome)
    }
}

fn task_failed(_: JoinError) -> Error {
    Error::Option("a version's task has failed".to_owned())
}
