//! The client of `assay models`: makes changes at a gateway, and waits for the replicas. Each wait has a time limit, ends
//! when its reason is gone, and goes on at another gateway if the first one is lost.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::num::NonZeroU64;
use std::path::Path;
use std::time::{Duration, Instant};

use ::client::{Endpoint, Endpoints, GatewayConnection, status_text};
use anyhow::{Error, Result, anyhow, bail, ensure};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use proto::v1::{
    ChangeVersionsRequest, ChangeVersionsResponse, ListVersionsResponse, ModelVersion, ModelVersions, RankProgress,
    ReplicaState, ReplicaStatus, VersionAction,
};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::args::{ExpectArgs, WaitArgs, WeightsArgs};
use crate::args::EndpointArgs;
use crate::screen::visible;

/// A client for the versions of one model.
pub(super) struct ModelClient {
    pub(super) model: String,
    /// The generation that must be served for a load, a promotion or a rollback; 0 for any.
    pub(super) expected: u64,
    /// True to remove a generation that pinned keys use.
    force: bool,
    endpoints: Vec<Endpoint>,
    /// The gateway that has answered last.
    gateway: RefCell<GatewayConnection>,
    started: Instant,
    wait_timeout: Duration,
}

/// An error that a retry cannot cure.
#[derive(Debug)]
pub(super) struct Incurable(pub(super) String);

/// The state of a wait.
pub(super) enum Progress {
    Done,
    /// This number of replicas has finished.
    Replicas {
        done: usize,
        total: usize,
    },
}

/// The actions of replicas after a problem with a version.
const AFTER_PROBLEM: &str = "replicas retry a failed load every 30 seconds, but not after wrong scores or a fault of a \
    device; `assay models unload` gives the generation up, after a `rollback` or `promote` if it is the promoted one";

const LOADING: &str = "replicas are loading the weights";

/// Time after which a missing rank no longer counts as late.
const MIN_BROKEN_TIME: Duration = Duration::from_secs(10);
/// Bounds of the interval at which the progress is read.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time limit for the response to a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

// === impl ModelClient ===

impl ModelClient {
    /// Connects to the first gateway that responds.
    pub(super) async fn connect(gateways: &EndpointArgs, model: &str) -> Result<Self> {
        let endpoints = gateways.endpoints()?;
        let mut untried = Endpoints::new(endpoints.clone())?;
        let mut reasons = Vec::new();
        for _ in 0..untried.count() {
            match untried.dial().await {
                Ok(gateway) => {
                    // A process that hangs still accepts connections. A refusal is left to the change, which is audited.
                    if let Err(status) = gateway.models().await
                        && is_lost(&status)
                    {
                        reasons.push(format!("{}: {}", gateway.name, status_text(&status)));
                        continue;
                    }
                    return Ok(Self {
                        model: model.to_owned(),
                        expected: 0,
                        force: false,
                        endpoints,
                        gateway: RefCell::new(gateway),
                        started: Instant::now(),
                        wait_timeout: CHANGE_TIMEOUT,
                    });
                }
                Err((name, status)) => reasons.push(format!("{name}: {}", status_text(&status))),
            }
        }
        bail!("{}", reasons.join("; "))
    }

    /// Sets the time limit of all waits together.
    pub(super) fn with_wait(self, wait: WaitArgs) -> Self {
        Self { wait_timeout: wait.timeout, ..self }
    }

    /// Sets the generation that must be served.
    pub(super) fn expecting(self, expect: ExpectArgs) -> Self {
        Self { expected: expect.expect.map_or(0, NonZeroU64::get), ..self }
    }

    /// Lets changes remove a generation that pinned keys use, if `force` is true.
    pub(super) fn forcing(self, force: bool) -> Self {
        Self { force, ..self }
    }

    /// Returns the versions before a change; None if the gateway refuses the caller. The change must be sent even then,
    /// because the audit log records only refused changes.
    pub(super) async fn permitted_versions(&self) -> Result<Option<ModelVersions>> {
        match self.versions().await {
            Err(error) if error.is::<Incurable>() => Ok(None),
            versions => versions.map(Some),
        }
    }

    /// Fails if the caller may not load weights. A load begins with questions, whose refusal the audit log would miss.
    pub(super) async fn check_may_load(&self) -> Result<()> {
        if self.permitted_versions().await?.is_none() {
            // it names no weights, so it cannot change anything
            self.change(VersionAction::Load, 0).await?;
        }
        Ok(())
    }

    pub(super) fn gateway(&self) -> GatewayConnection {
        self.gateway.borrow().clone()
    }

    pub(super) async fn versions(&self) -> Result<ModelVersions> {
        Ok(self.listing().await?.versions.unwrap_or_default())
    }

    /// Returns the versions, with the facts that explain a change. If the gateway is lost, it asks each endpoint once.
    pub(super) async fn listing(&self) -> Result<ListVersionsResponse> {
        let mut listed = self.gateway().list_versions(&self.model).await;
        let mut untried = Endpoints::new(self.endpoints.clone())?;
        for _ in 0..untried.count() {
            if !listed.as_ref().is_err_and(is_lost) {
                break;
            }
            if let Ok(gateway) = untried.dial().await {
                listed = gateway.list_versions(&self.model).await;
                self.gateway.replace(gateway);
            }
        }
        listed.map_err(|status| self.error(&status))
    }

    /// Makes a change that needs only a generation.
    pub(super) async fn change(&self, action: VersionAction, generation: u64) -> Result<ChangeVersionsResponse> {
        self.request(action, ChangeVersionsRequest { generation, ..ChangeVersionsRequest::default() }).await
    }

    /// Makes a change. It is not sent to a second gateway, because the first one may have made it.
    pub(super) async fn request(
        &self,
        action: VersionAction,
        request: ChangeVersionsRequest,
    ) -> Result<ChangeVersionsResponse> {
        for source in [&request.source, &request.adapter].map(Path::new) {
            if source.is_relative()
                && let Ok(folder) = source.canonicalize()
            {
                let folder = folder.display();
                tracing::warn!("replicas look for {source:?} in their own working folder; here it is {folder}");
            }
        }

        // what a command has loaded is unloaded again whatever is served
        let expect = if action == VersionAction::Unload { 0 } else { self.expected };
        let request = ChangeVersionsRequest {
            model: self.model.clone(),
            action: action.into(),
            expect,
            force: self.force,
            ..request
        };

        let changed = timeout(CHANGE_TIMEOUT, self.gateway().change_versions(request)).await;
        let silence = || Status::unavailable("it does not answer: `assay models list` shows if the change was made");
        let changed = changed.unwrap_or_else(|_| Err(silence())).map_err(|status| self.error(&status))?;
        if !changed.stopped_keys.is_empty() {
            tracing::warn!(
                "these keys are pinned to the weights that this removes, so unless new ones fit their pins, they get no \
                 more scores: {}; to let their runs continue, load those weights again with --generation, or change the \
                 pins with `assay keys update`",
                visible(&gateway::name_keys(&changed.stopped_keys))
            );
        }
        Ok(changed)
    }

    pub(super) fn error(&self, status: &Status) -> Error {
        let message = format!("{}: {}", self.gateway().name, status_text(status));
        match status.code() {
            Code::Unauthenticated | Code::PermissionDenied => Incurable(message).into(),
            // the name does not suit the change
            Code::InvalidArgument if status.message().starts_with("model: ") => Incurable(message).into(),
            _ => anyhow!(message),
        }
    }

    /// Makes a promotion or a rollback, and warns of replicas and gateways that do not serve it.
    pub(super) async fn serve(&self, action: VersionAction, generation: u64) -> Result<ChangeVersionsResponse> {
        let changed = self.change(action, generation).await?;
        let generation = changed.generation;
        let Some(versions) = &changed.versions else { return Ok(changed) };
        let promoted = versions.promoted;
        ensure!(
            promoted == generation,
            "generation {generation} was promoted, and generation {promoted} right after it"
        );

        if let Progress::Replicas { done, total } = loading_progress(versions, generation) {
            tracing::warn!("only {done} of {total} replicas are ready with generation {generation}");
        }
        if !versions.lagging_gateways.is_empty() {
            let names = versions.lagging_gateways.join(", ");
            tracing::warn!("these gateways have not followed, and may be down or without etcd: {}", visible(&names));
        }
        Ok(changed)
    }

    /// Asks replicas to load a version beside the served one, and returns its generation.
    pub(super) async fn start_load(&self, weights: &WeightsArgs) -> Result<u64> {
        let advice = "run `assay models wake` first, or load with --replace";
        ensure!(!self.versions().await?.asleep, "the model sleeps, so its replicas load nothing: {advice}");
        Ok(self.request(VersionAction::Load, weights.request()).await?.generation)
    }

    /// Loads a version, and waits until all replicas have it. If one fails before any has it, it is unloaded again.
    pub(super) async fn load(&self, weights: &WeightsArgs) -> Result<u64> {
        let generation = self.start_load(weights).await?;
        let Err(error) = self.wait_until_ready(generation).await else { return Ok(generation) };

        let is_useless = find_version(&self.versions().await?, generation).is_some_and(has_failed);
        Err(if is_useless { self.unload_failed(generation, error).await } else { error })
    }

    /// Unloads a version if replicas report a problem with it, and returns the error for the caller.
    pub(super) async fn unload_failed(&self, generation: u64, error: Error) -> Error {
        let Ok(versions) = self.versions().await else { return error };
        let problems = find_version(&versions, generation).map(|version| version.problems.join("\n"));
        match problems.filter(|problems| !problems.is_empty()) {
            Some(problems) if self.unload(generation).await.is_ok() => {
                Incurable(format!("{problems}\ngeneration {generation} is unloaded again, and nothing has changed"))
                    .into()
            }
            _ => error,
        }
    }

    /// Unloads a version, and waits until no replica has it.
    pub(super) async fn unload(&self, generation: u64) -> Result<()> {
        self.change(VersionAction::Unload, generation).await?;
        let progress = async |versions: &ModelVersions| {
            let Some(version) = find_version(versions, generation) else { return Ok(Progress::Done) };
            ensure!(version.is_unloading, "generation {generation} was loaded again");
            Ok(Progress::Replicas { done: 0, total: version.replicas as usize })
        };
        self.wait("replicas are freeing its memory", progress).await.map(drop)
    }

    /// Unloads all versions, and waits until no replica holds weights.
    pub(super) async fn sleep(&self) -> Result<()> {
        self.change(VersionAction::Sleep, 0).await?;
        let progress = async |versions: &ModelVersions| {
            ensure!(versions.asleep, "the model was woken meanwhile");
            Ok(match replica_count(versions) {
                0 => Progress::Done,
                total => Progress::Replicas { done: 0, total },
            })
        };
        self.wait("replicas are freeing their memory", progress).await.map(drop)
    }

    /// Waits until as many replicas have a version as have the one that is served. Fails if they report a problem.
    pub(super) async fn wait_until_ready(&self, generation: u64) -> Result<()> {
        let progress = async |versions: &ModelVersions| checked_progress(versions, generation);
        self.wait(LOADING, progress).await.map(drop)
    }

    /// Waits in the same way, but not for broken replicas once another one is ready. Warns of each broken one.
    pub(super) async fn wait_until_settled(&self, generation: u64) -> Result<()> {
        let broken_since = Cell::new(Instant::now());
        let progress = async |versions: &ModelVersions| {
            let progress = checked_progress(versions, generation)?;
            let has_ready_replica = matches!(progress, Progress::Replicas { done: 1.., .. });
            if !has_ready_replica || !self.are_unready_replicas_broken(&versions.model).await {
                broken_since.set(Instant::now());
            }
            Ok(if broken_since.get().elapsed() < MIN_BROKEN_TIME { progress } else { Progress::Done })
        };
        let versions = self.wait(LOADING, progress).await?;

        let replicas = self.unready_replicas(&versions.model).await.unwrap_or_default();
        for ReplicaStatus { name, reason, .. } in replicas.into_iter().filter(is_broken) {
            tracing::warn!("the replica {} does not serve: {}", visible(&name), visible(&reason));
        }
        Ok(())
    }

    async fn are_unready_replicas_broken(&self, model: &str) -> bool {
        let Some(replicas) = self.unready_replicas(model).await else { return false };
        replicas.iter().all(|replica| is_broken(replica) && !is_loading(replica))
    }

    /// Returns the replicas of a model that accept no work; None if the gateway does not answer.
    async fn unready_replicas(&self, model: &str) -> Option<Vec<ReplicaStatus>> {
        let mut replicas = self.gateway().status().await.ok()?.replicas;
        replicas.retain(|replica| {
            // only rank 0 tells the model of a replica
            (replica.model == model || replica.model.is_empty())
                && !matches!(replica.state(), ReplicaState::Ready | ReplicaState::Standby)
        });
        Some(replicas)
    }

    /// Shows the progress until it is done or has failed. Returns the versions at the end.
    pub(super) async fn wait(
        &self,
        message: &str,
        progress: impl AsyncFn(&ModelVersions) -> Result<Progress>,
    ) -> Result<ModelVersions> {
        let style = ProgressStyle::with_template("{msg}: {pos} of {len}, {elapsed}")?;
        let bar = ProgressBar::new(0).with_style(style).with_message(message.to_owned());
        let bar = bar.with_finish(ProgressFinish::AndClear);
        loop {
            let versions = self.versions().await?;
            let Progress::Replicas { done, total } = progress(&versions).await? else { return Ok(versions) };
            bar.set_length(total as u64);
            bar.set_position(done as u64);

            let limit = self.wait_timeout;
            ensure!(
                self.started.elapsed() < limit,
                "{message}: {done} of {total} have finished after {limit:?} (--timeout); they go on, and `assay models \
                 list` shows their state"
            );
            // a trainer may wait for this in every step, so a pause adds at most 2 % to the time
            sleep((self.started.elapsed() / 50).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
        }
    }
}

pub(super) fn find_version(versions: &ModelVersions, generation: u64) -> Option<&ModelVersion> {
    versions.versions.iter().find(|version| version.generation == generation)
}

/// Returns true if replicas report problems with a version, and none has it.
pub(super) fn has_failed(version: &ModelVersion) -> bool {
    version.replicas_ready == 0 && !version.problems.is_empty()
}

/// Returns the number of replicas that are ready with a generation, among all.
pub(super) fn loading_progress(versions: &ModelVersions, generation: u64) -> Progress {
    let done = find_version(versions, generation).map_or(0, |version| version.replicas_ready as usize);
    let total = replica_count(versions).max(1);
    if done >= total { Progress::Done } else { Progress::Replicas { done, total } }
}

/// Returns the same progress, or an error if not all replicas will get the generation.
fn checked_progress(versions: &ModelVersions, generation: u64) -> Result<Progress> {
    ensure!(!versions.asleep, "the model was put to sleep, so its replicas load nothing");
    ensure!(!is_unloaded(versions, generation), "generation {generation} was unloaded meanwhile");

    let progress = loading_progress(versions, generation);
    let problems = find_version(versions, generation).map_or(&[][..], |version| &version.problems);
    if !problems.is_empty() && !matches!(progress, Progress::Done) {
        let problems = problems.join("\n");
        bail!("{problems}\n{AFTER_PROBLEM}");
    }
    Ok(progress)
}

/// Returns true if a replica lacks a rank or cannot be reached. Without rank 0, its number of ranks is not known.
fn is_broken(replica: &ReplicaStatus) -> bool {
    let lacks_rank = replica.world_size == 0 || replica.ranks.len() < replica.world_size as usize;
    lacks_rank || replica.state() == ReplicaState::Lost
}

/// Returns true if a rank loads its weights. A missing rank may register meanwhile.
fn is_loading(replica: &ReplicaStatus) -> bool {
    replica.ranks.iter().any(|rank| rank.progress() == RankProgress::Loading)
}

fn replica_count(versions: &ModelVersions) -> usize {
    versions.versions.iter().map(|version| version.replicas as usize).max().unwrap_or_default()
}

/// Returns true if the last change of a generation has unloaded it. The version of the settings is not listed until a
/// replica begins to load it, so being absent does not tell.
fn is_unloaded(versions: &ModelVersions, generation: u64) -> bool {
    if let Some(version) = find_version(versions, generation) {
        return version.is_unloading;
    }
    let last_change = versions.changes.iter().rev().find(|change| change.generation == generation);
    versions.unloaded.contains(&generation)
        || last_change.is_some_and(|change| change.action() == VersionAction::Unload)
}

/// Returns true if another gateway may do better.
fn is_lost(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal)
}

// === impl Incurable ===

impl fmt::Display for Incurable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Incurable {}
