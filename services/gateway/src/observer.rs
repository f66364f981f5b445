//! The status service: models, replicas and queues, as `assay.v1.StatusService` defines them. It is read-only.

use std::collections::BTreeMap;
use std::sync::Arc;

use dispatch::{RankPhase, RankView, ReplicaRole, ReplicaView, Serving};
use proto::v1;
use proto::v1::status_service_server::StatusService;
use runtime::axum::http::HeaderMap;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use crate::problem::Problem;
use crate::runner::{self, Observation};
use crate::scoring::Model;
use crate::tenants::Accounts;

/// Observes a gateway. Clones share it. It does not keep the gateway alive.
#[derive(Clone)]
pub struct Observer {
    gateway: Arc<str>,
    models: Arc<BTreeMap<String, ObservedModel>>,
    accounts: Arc<Accounts>,
}

/// A model with its adapters, which share its task.
pub(crate) struct ObservedModel {
    watcher: runner::Watcher,
    max_length: usize,
    /// An empty name for the model itself, and the names of its adapters.
    adapters: Vec<Arc<str>>,
}

impl ObservedModel {
    /// Groups adapters with their bases.
    pub(crate) fn of<'a>(models: impl Iterator<Item = &'a Arc<Model>>) -> BTreeMap<String, Self> {
        let mut observed = BTreeMap::new();
        for model in models {
            let (watcher, max_length) = (model.runner.watcher(), model.max_length);
            let new = || Self { watcher, max_length, adapters: Vec::new() };
            observed.entry(model.base.clone()).or_insert_with(new).adapters.push(Arc::clone(&model.adapter));
        }
        observed
    }
}

// === impl Observer ===

impl Observer {
    pub(crate) fn new(gateway: &str, models: BTreeMap<String, ObservedModel>, accounts: Arc<Accounts>) -> Self {
        Self { gateway: gateway.into(), models: Arc::new(models), accounts }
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
            any_change(&mut changes).await;
        }
    }

    /// Returns the current status, limited to what the key in these headers may see.
    pub(crate) async fn status_for(&self, headers: &HeaderMap) -> Result<v1::GetStatusResponse, Problem> {
        let account = self.accounts.identify(headers)?;
        let mut status = self.status().await;
        status.usage.retain(|usage| account.sees(&usage.tenant));
        for model in &mut status.models {
            model.waiting.retain(|waiting| account.sees(&waiting.tenant));
        }
        Ok(status)
    }

    /// Returns the complete current status.
    pub async fn status(&self) -> v1::GetStatusResponse {
        let mut models = Vec::with_capacity(self.models.len());
        let mut replicas = BTreeMap::new();
        for (name, ObservedModel { watcher, max_length, adapters }) in self.models.iter() {
            let serving = watcher.serving();
            let Observation { stats, waiting, scored, replicas: seen } = watcher.observe().await.unwrap_or_default();
            for replica in seen {
                // each model's core lists all replicas; the entry of the replica's own model has more detail
                if replica.model == *name || !replicas.contains_key(&replica.name) {
                    replicas.insert(replica.name.clone(), status_of(replica));
                }
            }
            let queue = v1::ModelStatus {
                conversations: stats.conversations,
                waiting_tokens: stats.waiting_tokens,
                sent_tokens: stats.sent_tokens,
                tokens_per_second: stats.tokens_per_second.unwrap_or_default(),
                retried: stats.retried,
                waiting,
                ..v1::ModelStatus::default()
            };
            models.extend(adapters.iter().map(|adapter| {
                let version = serving.version_of(adapter);
                let has_it = u32::from(version.is_some());
                let (generation, fingerprint) =
                    version.map_or_else(Default::default, |it| (it.generation, it.fingerprint.to_string()));
                let scored = scored.get(adapter).copied().unwrap_or_default();
                // adapters wait in the queue of their base
                let (name, queue) = match adapter.is_empty() {
                    true => (name.clone(), queue.clone()),
                    false => (adapter.to_string(), v1::ModelStatus::default()),
                };
                v1::ModelStatus {
                    name,
                    max_length: small(*max_length),
                    generation,
                    fingerprint,
                    replicas_ready: has_it * small(serving.ready),
                    replicas_standby: has_it * small(serving.standby),
                    scored_tokens: scored.tokens,
                    scores: scored.scores,
                    ..queue
                }
            }));
        }
        models.sort_by(|one, other| one.name.cmp(&other.name));
        let replicas = replicas.into_values().collect();
        let usage = self.accounts.used();
        v1::GetStatusResponse { gateway: self.gateway.to_string(), models, replicas, usage }
    }
}

fn status_of(replica: ReplicaView) -> v1::ReplicaStatus {
    use v1::ReplicaState::{Away, Dialing, Draining, Lost, Ready, Refused, Standby};
    let reason = replica.why();
    let ReplicaView { name, model, address, ranks, world_size, epoch, role } = replica;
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
    let ranks = ranks.into_iter().map(|(rank, it)| v1::RankStatus { rank, progress: progress(it).into() });
    let (ranks, state) = (ranks.collect(), state.into());
    v1::ReplicaStatus { name, model, address, epoch, world_size, ranks, state, reason }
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
}

fn small(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

async fn any_change(changes: &mut Vec<watch::Receiver<Serving>>) {
    let waits = changes.iter_mut().map(|change| Box::pin(change.changed()));
    let (changed, ended, _) = match waits.len() {
        0 => std::future::pending().await,
        _ => futures_util::future::select_all(waits).await,
    };
    if changed.is_err() {
        changes.swap_remove(ended);
    }
}
