//! The status service: models, replicas and queues, as `assay.v1.StatusService` defines them. It is read-only.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dispatch::{RankPhase, RankView, ReplicaRole, ReplicaView, Serving};
use proto::v1;
use proto::v1::status_service_server::StatusService;
use runtime::axum::http::HeaderMap;
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::{Request, Response, Status};

use crate::lengths::LengthLimits;
use crate::problem::Problem;
use crate::replicas::RegistryFacts;
use crate::runner::{self, Observation, UrlFacts};
use crate::runs::{RunRows, RunWatch, ServedRewards};
use crate::scoring::{NamedReward, saturating_u32};
use crate::tenants::Accounts;
use crate::warnings::{WarningReporter, WarningSources};

/// Observes a gateway. Clones share it. It does not keep the gateway alive.
#[derive(Clone)]
pub struct Observer {
    gateway: Arc<str>,
    models: Arc<BTreeMap<String, ObservedModel>>,
    rewards: Arc<[Weak<NamedReward>]>,
    accounts: Arc<Accounts>,
    runs: Arc<RunWatch>,
    has_read_registry: Arc<AtomicBool>,
    pub(crate) facts: Arc<RegistryFacts>,
}

/// The state of a gateway for those who send it requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readiness {
    /// It has not read the registry yet.
    Starting,
    /// Replicas are registered, but it has no link to any.
    Connecting,
    /// It has no link to any replica, while another gateway has.
    CutOff,
    /// It does not fit its replicas, for this reason.
    Refused(String),
    /// No replica accepts work. Requests wait, and the versions can be changed.
    Queueing,
    /// A replica accepts work.
    Scoring,
}

/// A model with its adapters, which share its task.
struct ObservedModel {
    watcher: runner::Watcher,
    kind: v1::ReplicaKind,
    lengths: LengthLimits,
    /// An empty name for the model itself, and the names of its adapters.
    adapters: Vec<Arc<str>>,
}

/// Interval at which the log and the metrics follow the warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

// === impl Observer ===

impl Observer {
    pub(crate) fn new(gateway: &str, rewards: &BTreeMap<String, Arc<NamedReward>>, runs: Arc<RunWatch>) -> Self {
        let models = rewards.values().filter_map(|reward| reward.single());
        let mut bases = BTreeMap::new();
        // other rewards have no numbers of their own
        for model in models.filter(|model| model.is_base() || *model.adapter == model.name) {
            let base = bases.entry(model.backend.name.clone()).or_insert_with(|| ObservedModel {
                watcher: model.backend.runner.watcher(),
                kind: model.backend.kind,
                lengths: model.lengths,
                adapters: Vec::new(),
            });
            base.adapters.push(Arc::clone(&model.adapter));
        }
        Self {
            gateway: gateway.into(),
            models: Arc::new(bases),
            rewards: rewards.values().map(Arc::downgrade).collect(),
            accounts: Arc::clone(&runs.accounts),
            runs,
            has_read_registry: Arc::default(),
            facts: Arc::default(),
        }
    }

    /// Records that the tasks of the models have received the content of the registry.
    pub(crate) fn set_registry_read(&self) {
        self.has_read_registry.store(true, Ordering::Release);
    }

    /// Returns the state for those who send requests.
    pub async fn readiness(&self) -> Readiness {
        if self.is_ready() {
            return Readiness::Scoring;
        }
        if !self.has_read_registry.load(Ordering::Acquire) {
            return Readiness::Starting;
        }

        let mut readiness = Readiness::Queueing;
        for (name, model) in self.models.iter() {
            let replicas = model.watcher.observe().await.unwrap_or_default().replicas;
            for replica in replicas.into_iter().filter(|replica| replica.model == *name) {
                match replica.role {
                    ReplicaRole::Ready | ReplicaRole::Standby => return Readiness::Queueing,
                    ReplicaRole::Refused(reason) => readiness = Readiness::Refused(reason),
                    ReplicaRole::Dialing | ReplicaRole::Lost(_) if readiness == Readiness::Queueing => {
                        readiness = Readiness::Connecting;
                    }
                    _ => {}
                }
            }
        }
        if readiness == Readiness::Connecting && self.accounts.waits.is_cut_off() {
            return Readiness::CutOff;
        }
        readiness
    }

    /// Returns true if at least one replica accepts work.
    pub fn is_ready(&self) -> bool {
        self.models.values().any(|model| model.watcher.serving().ready > 0)
    }

    /// Waits until a replica accepts work or, if `ready` is false, until none does. Waits forever once the gateway has
    /// ended.
    pub async fn until(&self, ready: bool) {
        let mut changes: Vec<_> = self.models.values().map(|model| model.watcher.changes()).collect();
        while self.is_ready() != ready {
            wait_for_any_change(&mut changes).await;
        }
    }

    /// Waits until a replica accepts work, and one for each part of a reward.
    pub async fn until_rewards_ready(&self) {
        let mut changes: Vec<_> = self.models.values().map(|model| model.watcher.changes()).collect();
        let lacks_replica =
            |reward: Arc<NamedReward>| reward.has_parts_or_checks() && reward.listing().replicas_ready == 0;
        while !self.is_ready() || self.rewards().any(lacks_replica) {
            wait_for_any_change(&mut changes).await;
        }
    }

    fn rewards(&self) -> impl Iterator<Item = Arc<NamedReward>> {
        self.rewards.iter().filter_map(Weak::upgrade)
    }

    /// Returns the generations of the rewards that have checks.
    pub(crate) fn served_generations(&self) -> ServedRewards {
        self.rewards().filter_map(|reward| Some((reward.name.clone(), reward.served_generations()?))).collect()
    }

    /// Keeps the log and the metrics of the warnings up to date. Never returns.
    pub(crate) async fn report_warnings(self) {
        let mut reporter = WarningReporter::new();
        loop {
            sleep(WARNING_INTERVAL).await;
            let (_, replicas) = self.models_and_replicas(|_| false).await;
            reporter.report(self.warnings(&replicas, |_| true));
        }
    }

    fn warnings(&self, replicas: &[v1::ReplicaStatus], is_visible: impl Fn(&str) -> bool) -> Vec<v1::Warning> {
        let rewards = Vec::from_iter(self.rewards());
        let clocks = self.other_gateways();
        WarningSources { rewards: &rewards, replicas, accounts: &self.accounts, facts: &self.facts, clocks: &clocks }
            .warnings(is_visible)
    }

    /// Returns the other gateways of the cluster, each with the minutes of its clock.
    fn other_gateways(&self) -> BTreeMap<String, u64> {
        let peers = self.runs.statistics.peers();
        let mut gateways = peers.live_gateways.clone();
        gateways.remove(&peers.own_gateway);
        gateways
    }

    /// Returns the current status, limited to what the key in these headers may see.
    pub(crate) async fn status_for(&self, headers: &HeaderMap) -> Result<v1::GetStatusResponse, Problem> {
        let account = self.accounts.identify(headers)?;
        let mut status = self.visible_status(|tenant| account.may_see(tenant)).await;
        if !account.sees_all() {
            account.tenant.as_str().clone_into(&mut status.tenant);
            for model in &mut status.models {
                self.count_from_usage(model, &status.usage);
            }
        }

        // except for a broken link or the trouble of an engine, reasons quote the folders, errors and fingerprints of other weights
        for replica in &mut status.replicas {
            if !matches!(replica.state(), v1::ReplicaState::Lost | v1::ReplicaState::Ready)
                && !account.may_manage(&replica.model)
            {
                replica.reason.clear();
            }
        }
        Ok(status)
    }

    /// Replaces the totals of a model with those of some usage, which is listed by reward.
    fn count_from_usage(&self, status: &mut v1::ModelStatus, usage: &[v1::Usage]) {
        status.scores = 0;
        status.scored_tokens = 0;
        for reward in self.rewards() {
            let Some(model) = reward.single() else { continue };
            let weights = if model.adapter.is_empty() { &*model.backend.name } else { &*model.adapter };
            for row in usage.iter().filter(|row| row.model == reward.name && weights == status.name) {
                status.scores += row.scores;
                status.scored_tokens += row.tokens;
            }
        }
    }

    /// Returns the complete current status.
    pub async fn status(&self) -> v1::GetStatusResponse {
        self.visible_status(|_| true).await
    }

    /// Returns the models, with the queues of the tenants that are visible, and their replicas.
    async fn models_and_replicas(
        &self,
        is_visible: impl Fn(&str) -> bool,
    ) -> (Vec<v1::ModelStatus>, Vec<v1::ReplicaStatus>) {
        let mut models = Vec::with_capacity(self.models.len());
        let mut replicas = BTreeMap::new();
        for (name, model) in self.models.iter() {
            let serving = model.watcher.serving();
            let mut observation = model.watcher.observe().await.unwrap_or_default();
            observation.waiting.retain(|waiting| is_visible(&waiting.tenant));
            let mut ranks = observation
                .replicas
                .iter()
                .filter(|replica| replica.model == *name)
                .flat_map(|replica| replica.ranks.values());
            let served_rank = ranks.find(|rank| serving.version.as_ref() == Some(&rank.version));
            let dtype = served_rank.map_or("", RankView::dtype).to_owned();

            for replica in observation.vanished.drain(..).map(|(view, _)| view).chain(observation.replicas.drain(..)) {
                // each model's core lists all replicas; the entry of the replica's own model has more detail
                if replica.model == *name || !replicas.contains_key(&replica.name) {
                    let url = observation.urls.remove(&replica.name).unwrap_or_default();
                    replicas.insert(replica.name.clone(), replica_status(replica, model.kind, &self.facts, url));
                }
            }
            let is_asleep = serving.ready == 0 && self.facts.is_asleep(name);
            let statuses = model.adapters.iter().map(|adapter| model.status(name, adapter, &serving, &observation));
            models.extend(statuses.map(|status| v1::ModelStatus { is_asleep, dtype: dtype.clone(), ..status }));
        }
        models.sort_by(|a, b| a.name.cmp(&b.name));
        (models, replicas.into_values().collect())
    }

    /// Returns the current status, with the queues and the usage of the tenants that are visible.
    async fn visible_status(&self, is_visible: impl Fn(&str) -> bool) -> v1::GetStatusResponse {
        let (models, replicas) = self.models_and_replicas(&is_visible).await;
        let warning_details = self.warnings(&replicas, &is_visible);
        let vanished_gateways = self.runs.statistics.peers().vanished_gateways().into_keys().collect();
        let RunRows { usage, named } = self.runs.rows(&is_visible, &self.served_generations());

        // an outage, which concerns no single tenant, stays recorded for a moment after a replica has become ready
        let is_ready = |name: &str| models.iter().any(|model| model.name == name && model.replicas_ready > 0);
        let mut waits = self.accounts.waits.list(&is_visible);
        waits.retain(|wait| !(wait.tenant.is_empty() && is_ready(&wait.model)));

        v1::GetStatusResponse {
            gateway: self.gateway.to_string(),
            models,
            rewards: self.rewards().filter_map(|reward| reward.status()).collect(),
            replicas,
            waits,
            warnings: v1::Warning::messages(&warning_details),
            warning_details,
            budgets: self.accounts.budgets(&is_visible),
            usage,
            named_runs: named,
            other_gateways: self.other_gateways().into_keys().collect(),
            vanished_gateways,
            tenant: String::new(),
            registry_fault: self.accounts.registry_health.fault().map(|fault| fault.to_string()).unwrap_or_default(),
        }
    }
}

/// Answers while the gateway drains, too.
#[tonic::async_trait]
impl StatusService for Observer {
    async fn get_status(
        &self,
        request: Request<v1::GetStatusRequest>,
    ) -> Result<Response<v1::GetStatusResponse>, Status> {
        Ok(Response::new(self.status_for(request.metadata().as_ref()).await?))
    }

    async fn get_usage(&self, request: Request<v1::GetUsageRequest>) -> Result<Response<v1::GetUsageResponse>, Status> {
        let account = self.accounts.identify(request.metadata().as_ref())?;
        Ok(Response::new(self.accounts.monthly_usage(&account, &request.get_ref().month)?))
    }
}

// === impl ObservedModel ===

impl ObservedModel {
    /// Returns the status of an adapter, or of the model `base` itself if `adapter` is empty.
    fn status(&self, base: &str, adapter: &str, serving: &Serving, observation: &Observation) -> v1::ModelStatus {
        let Observation { stats, waiting, scored, .. } = observation;
        let totals = scored.get(adapter).copied().unwrap_or_default();
        let mut status = v1::ModelStatus {
            name: if adapter.is_empty() { base } else { adapter }.to_owned(),
            max_length: saturating_u32(self.lengths.default),
            max_accepted_length: saturating_u32(self.lengths.accepted(serving.max_tokens)),
            scored_tokens: totals.tokens,
            scores: totals.scores,
            ..v1::ModelStatus::default()
        };

        if let Some(version) = serving.version_of(adapter) {
            status.generation = version.generation;
            status.fingerprint = version.fingerprint.to_string();
            status.replicas_ready = saturating_u32(serving.ready);
            status.replicas_standby = saturating_u32(serving.standby);
        }

        // adapters wait in the queue of their base
        if adapter.is_empty() {
            status.conversations = stats.conversations;
            status.waiting_tokens = stats.waiting_tokens;
            status.sent_tokens = stats.sent_tokens;
            status.tokens_per_second = stats.tokens_per_second.unwrap_or_default();
            status.retried = stats.retried;
            status.waiting.clone_from(waiting);
        }
        status
    }
}

fn replica_status(
    replica: ReplicaView,
    kind: v1::ReplicaKind,
    facts: &RegistryFacts,
    url: UrlFacts,
) -> v1::ReplicaStatus {
    use v1::ReplicaState::{Away, Dialing, Draining, Lost, Ready, Refused, Standby};

    let reason = url.warning.unwrap_or_else(|| replica.reason());
    let duplicates = facts.duplicates(&replica.name);
    let known_answers = url.known_answers.or_else(|| facts.known_answers(&replica.name));
    let ReplicaView { name, model, address, ranks, world_size, epoch, role, tokens_per_second, slowdown, idle_reason } =
        replica;

    let state = match role {
        ReplicaRole::Away => Away,
        ReplicaRole::Dialing => Dialing,
        ReplicaRole::Ready => Ready,
        ReplicaRole::Standby => Standby,
        ReplicaRole::Draining => Draining,
        ReplicaRole::Lost(_) => Lost,
        ReplicaRole::Refused(_) => Refused,
    };

    let progress = |rank: RankView| match rank.state {
        RankPhase::Loading => v1::RankProgress::Loading,
        RankPhase::Ready => v1::RankProgress::Ready,
        RankPhase::Serving => v1::RankProgress::Serving,
        RankPhase::Draining => v1::RankProgress::Draining,
    };
    let ranks =
        ranks.into_iter().map(|(rank, view)| v1::RankStatus { rank, progress: progress(view).into() }).collect();

    v1::ReplicaStatus {
        name,
        model,
        address,
        epoch,
        world_size,
        ranks,
        state: state.into(),
        reason,
        tokens_per_second: tokens_per_second.unwrap_or_default(),
        slowdown,
        duplicates,
        kind: kind.into(),
        known_answer_error: known_answers.as_ref().map(|result| result.error),
        known_answers,
        is_idle: idle_reason.is_some(),
    }
}

/// Waits until one of the receivers is notified. Removes a receiver whose task has ended, and waits forever once none
/// is left.
async fn wait_for_any_change(receivers: &mut Vec<watch::Receiver<Serving>>) {
    if receivers.is_empty() {
        return std::future::pending().await;
    }

    let changes = receivers.iter_mut().map(|receiver| Box::pin(receiver.changed()));
    let (result, index, _) = futures_util::future::select_all(changes).await;
    if result.is_err() {
        receivers.swap_remove(index);
    }
}
