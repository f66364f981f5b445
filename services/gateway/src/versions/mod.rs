//! The versions of the served models: which weights replicas hold, and which of them gateways serve. Both are in a record
//! of the registry for each model, which replicas and gateways follow. A change is a new record, written by
//! compare-and-swap, so all gateways see the same changes in the same order. The crate `generations` has the rules.

mod comparing;
mod content;
mod differences;
mod effects;
mod gateways;
mod replacing;
mod running;
mod sleeping;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use discovery::{Change as Write, Incarnation, Key, Registry};
use generations::{
    ModelRecord, Observed, RecordChange, action_name, add_to_history, describe_versions, is_edited, note_configured,
};
use proto::shard::v1::ModelChange;
use proto::v1::version_service_server::VersionService;
use proto::v1::{self, ProblemCode as Code, VersionAction};
use runtime::axum::http::HeaderMap;
use runtime::axum::http::header::ORIGIN;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status};

pub use self::differences::ScoreDifferences;
pub use self::running::name_keys;
use self::running::removed_generation;
use crate::problem::Problem;
use crate::replicas::RegistryFacts;
use crate::scoring::{Backend, ScoringService};
use crate::tenants::{Account, current_time};

/// Lists and changes the versions of the served models.
pub(crate) struct Versions {
    scoring: Arc<ScoringService>,
    registry: Registry,
    facts: Arc<RegistryFacts>,
    pub(crate) writer: Incarnation,
    /// True if callers without a key may change versions, because only this machine can reach the gateway.
    is_private: AtomicBool,
}

/// Maximum number of attempts while others change the same record.
const MAX_WRITE_ATTEMPTS: usize = 10;
/// Time limit for this gateway to connect again to the replicas of a version that is to be promoted.
const LINK_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for gateways to follow a promotion.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a running comparison is reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which replicas are checked that are waited for.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Interval at which a wait checks that it still has a reason.
const RECORD_INTERVAL: Duration = Duration::from_millis(500);

// === impl Versions ===

impl Versions {
    pub(crate) fn new(scoring: Arc<ScoringService>, registry: Registry, facts: Arc<RegistryFacts>) -> Self {
        Self { scoring, registry, facts, writer: Incarnation::random(), is_private: AtomicBool::new(false) }
    }

    /// Records that only this machine can reach the gateway, or that others can too.
    pub(crate) fn set_private(&self, is_private: bool) {
        self.is_private.store(is_private, Ordering::Relaxed);
    }

    /// Returns the versions of a model.
    pub(crate) async fn list(&self, headers: &HeaderMap, model: &str) -> Result<v1::ModelVersions, Problem> {
        Ok(self.listing(headers, model).await?.versions.unwrap_or_default())
    }

    /// Returns the versions of a model, with the facts by which a command explains its change.
    async fn listing(&self, headers: &HeaderMap, model: &str) -> Result<v1::ListVersionsResponse, Problem> {
        let (account, model) = self.authorize(headers, model)?;
        let (_, record) = self.read_record(&model).await?;
        let configured = self.facts.configured_weights(&model.name);
        let edited = configured.iter().filter(|weights| is_edited(&record, weights)).map(|weights| weights.generation);

        Ok(v1::ListVersionsResponse {
            stopped_keys: self.stopped_keys(&account, &model),
            pinned_keys: self.pinned_keys(&account, &model),
            is_volatile: !self.registry.is_durable(),
            edited_generations: Vec::from_iter(BTreeSet::from_iter(edited)),
            versions: Some(describe_versions(&record, &observe(&model).await)),
            ..v1::ListVersionsResponse::default()
        })
    }

    /// Makes a change, and waits until gateways follow a promotion.
    pub(crate) async fn change(
        &self,
        headers: &HeaderMap,
        request: v1::ChangeVersionsRequest,
    ) -> Result<v1::ChangeVersionsResponse, Problem> {
        let (account, model) = self.authorize_change(headers, &request)?;
        let action = request.action();
        let is_forced = request.force;
        if action == VersionAction::Load && !request.adapter.is_empty() {
            self.check_adapter_reaches(&request.model)?;
        }
        let pinned_digest = self.scoring.pinned_digest(&model, request.generation);
        let mut change = RecordChange::from(request);
        change.pinned_digest = pinned_digest;
        let key_id = account.key.as_ref().map(|proven| proven.key.id.to_string()).unwrap_or_default();

        for _ in 0..MAX_WRITE_ATTEMPTS {
            let (revision, mut record) = self.read_record(&model).await?;
            let refused = |reason| Problem::new(Code::BadRequest, reason);
            let observed = observe_linked(&model, change.promoted_generation(&record)).await?;

            let before = record.clone();
            let generation = change.apply(&mut record, &observed).map_err(refused)?;
            let text = change.describe(generation);
            let generation = generation.unwrap_or_default();
            if record == before {
                let versions = Some(self.describe_when_followed(&model, &record, &change).await);
                return Ok(v1::ChangeVersionsResponse {
                    versions,
                    generation,
                    is_unchanged: true,
                    stopped_keys: Vec::new(),
                });
            }
            let mut stopped_keys = Vec::new();
            if let Some(removed) = removed_generation(action, &record, generation) {
                if !is_forced {
                    self.check_keeps_pins(&account, &model, removed)?;
                }
                stopped_keys = self.keys_needing(&account, &model, removed);
            }

            let entry = ModelChange {
                time: current_time().seconds(),
                key: key_id.clone(),
                change: text.clone(),
                action: action.into(),
                generation,
                is_failure: false,
            };
            add_to_history(&mut record, entry);
            note_configured(&mut record, &before, &self.facts.configured_weights(&model.name));

            if self.write_record(&model, revision, &record).await? {
                tracing::info!(model = model.name, change = text, "the versions were changed");
                self.scoring.accounts.record_change(&account, &model.name, &text);
                let versions = Some(self.describe_when_followed(&model, &record, &change).await);
                return Ok(v1::ChangeVersionsResponse { versions, generation, is_unchanged: false, stopped_keys });
            }
        }
        Err(Problem::new(Code::Unavailable, "the versions of this model keep being changed concurrently: try again"))
    }

    /// Waits until gateways follow a change or another generation is promoted, and describes the versions.
    async fn describe_when_followed(
        &self,
        model: &Backend,
        record: &ModelRecord,
        change: &RecordChange,
    ) -> v1::ModelVersions {
        let deadline = Instant::now() + PROMOTION_TIMEOUT;
        let others = async {
            match change.promoted_generation(record) {
                Some(generation) => self.wait_for_gateways(&model.name, generation, deadline).await,
                None => Vec::new(),
            }
        };
        let followed = async { tokio::join!(wait_for_promotion(model, record, deadline), others) };

        tokio::select! {
            ((), lagging_gateways) = followed => {
                v1::ModelVersions { lagging_gateways, ..describe_versions(record, &observe(model).await) }
            }
            later = self.wait_for_other_promotion(model, record.promoted) => {
                describe_versions(&later, &observe(model).await)
            }
        }
    }

    /// Returns the record once another generation than this one is promoted.
    async fn wait_for_other_promotion(&self, model: &Backend, promoted: Option<u64>) -> ModelRecord {
        loop {
            sleep(RECORD_INTERVAL).await;
            if let Ok((_, record)) = self.read_record(model).await
                && record.promoted != promoted
            {
                return record;
            }
        }
    }

    /// Like [`Self::authorize`], but records a missing permission in the audit log.
    fn authorize_change(
        &self,
        headers: &HeaderMap,
        request: &v1::ChangeVersionsRequest,
    ) -> Result<(Account, Arc<Backend>), Problem> {
        self.authorize(headers, &request.model).inspect_err(|problem| {
            if problem.code == Code::Forbidden
                && let Ok(target) = self.scoring.weights_target(&request.model)
            {
                let action = action_name(request.action());
                self.scoring.accounts.record_refusal(headers, &target.backend.name, &action, &problem.message);
            }
        })
    }

    /// Returns the caller's account and the model, or an error if the caller may not change its versions.
    fn authorize(&self, headers: &HeaderMap, model: &str) -> Result<(Account, Arc<Backend>), Problem> {
        let account = self.scoring.accounts.identify(headers)?;
        let model = self.scoring.weights_target(model)?.backend;
        match &account.key {
            Some(proven) => proven.key.check_manages(&model.name)?,
            // a browser on this machine could send it for a page of another site
            None if headers.contains_key(ORIGIN) => {
                return Err(Problem::new(Code::Forbidden, "web pages need a key to change versions"));
            }
            None if self.is_private.load(Ordering::Relaxed) => {}
            None => {
                let message = "without API keys, versions can be changed only on a gateway that listens on a loopback \
                    address: set up keys, see docs/guide/tenants.md";
                return Err(Problem::new(Code::Forbidden, message));
            }
        }
        if model.kind == v1::ReplicaKind::Engine {
            return Err(Problem::bad_request(
                "model",
                format!("an engine has the weights of {}: manage them there", model.name),
            ));
        }
        Ok((account, model))
    }

    /// Reads the record of a model, and the revision at which it was written.
    async fn read_record(&self, model: &Backend) -> Result<(u64, ModelRecord), Problem> {
        let key = record_key(&model.name)?;
        let Some(member) = self.registry.member(&key).await.map_err(unavailable)? else {
            return Ok((0, ModelRecord { model: Some(model.name.clone()), ..ModelRecord::default() }));
        };
        let invalid =
            |error| Problem::new(Code::Internal, format!("the record {key} in the registry is invalid: {error}"));
        Ok((member.revision, ModelRecord::decode(&member.value).map_err(invalid)?))
    }

    /// Writes the record of a model. Returns false if it has changed since it was read at `revision`.
    async fn write_record(&self, model: &Backend, revision: u64, record: &ModelRecord) -> Result<bool, Problem> {
        self.registry.check_settled().await.map_err(unavailable)?;
        let write = Write { key: record_key(&model.name)?, expected_revision: revision, value: Some(record.encode()) };
        self.registry.change(&[write], self.writer).await.map_err(unavailable)
    }
}

#[tonic::async_trait]
impl VersionService for Versions {
    type CompareVersionsStream = Pin<Box<dyn Stream<Item = Result<v1::CompareVersionsResponse, Status>> + Send>>;

    async fn compare_versions(
        &self,
        request: Request<v1::CompareVersionsRequest>,
    ) -> Result<Response<Self::CompareVersionsStream>, Status> {
        let started = self.compare(request.metadata().as_ref(), request.get_ref());
        let comparisons = comparison_reports(self.scoring.call("CompareVersions", started).await?);
        let response = |comparison| Ok(v1::CompareVersionsResponse { comparison: Some(comparison) });
        Ok(Response::new(Box::pin(comparisons.map(response))))
    }

    async fn list_versions(
        &self,
        request: Request<v1::ListVersionsRequest>,
    ) -> Result<Response<v1::ListVersionsResponse>, Status> {
        let headers = request.metadata().as_ref();
        let request = request.get_ref();
        let listed = async {
            let listing = self.listing(headers, &request.model).await?;
            if request.generation == 0 {
                return Ok(listing);
            }
            self.with_effects(&self.scoring.accounts.identify(headers)?, request, listing).await
        };
        Ok(Response::new(self.scoring.call("ListVersions", listed).await?))
    }

    async fn inspect_weights(
        &self,
        request: Request<v1::InspectWeightsRequest>,
    ) -> Result<Response<v1::InspectWeightsResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let inspected = self.inspect(metadata.as_ref(), request);
        Ok(Response::new(self.scoring.call("InspectWeights", inspected).await?))
    }

    async fn change_versions(
        &self,
        request: Request<v1::ChangeVersionsRequest>,
    ) -> Result<Response<v1::ChangeVersionsResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let changed = self.change(metadata.as_ref(), request);
        Ok(Response::new(self.scoring.call("ChangeVersions", changed).await?))
    }
}

/// Returns the comparison so far about once a second, and at its end.
fn comparison_reports(comparison: watch::Receiver<v1::VersionComparison>) -> impl Stream<Item = v1::VersionComparison> {
    futures_util::stream::unfold(Some(comparison), async |comparison| {
        let mut comparison = comparison?;
        let has_ended = timeout(REPORT_INTERVAL, wait_until_ended(&mut comparison)).await.is_ok();
        let report = comparison.borrow().clone();
        Some((report, (!has_ended).then_some(comparison)))
    })
}

/// Waits until a comparison has ended.
pub(crate) async fn wait_until_ended(comparison: &mut watch::Receiver<v1::VersionComparison>) {
    while comparison.changed().await.is_ok() {}
}

fn record_key(model: &str) -> Result<Key, Problem> {
    let invalid = |error| Problem::bad_request("model", format!("the name is not a valid registry key: {error}"));
    Key::new(protocol::registry::model(model)).map_err(invalid)
}

fn unavailable(error: discovery::Error) -> Problem {
    Problem::new(Code::Unavailable, error.to_string())
}

/// Returns this gateway's view of the versions of a model.
async fn observe(model: &Backend) -> Observed {
    let serving = model.runner.serving();
    let served = serving.version.map(|version| version.generation);
    let replicas = model.runner.watcher().observe().await.unwrap_or_default().replicas;
    let mut observed = Observed::new(served, replicas.iter().filter(|replica| replica.model == model.name));
    observed.loaded.extend(serving.loaded.keys());
    observed
}

/// Returns the view once this gateway has a link to the generation that is to be promoted, if replicas serve it. A
/// gateway that was paused has lost its links for a moment.
async fn observe_linked(model: &Backend, generation: Option<u64>) -> Result<Observed, Problem> {
    let deadline = Instant::now() + LINK_TIMEOUT;
    loop {
        let observed = observe(model).await;
        let version = generation.and_then(|generation| observed.versions.get(&generation));
        if !version.is_some_and(|version| version.ready == 0 && version.lacks_link) {
            return Ok(observed);
        }
        if Instant::now() >= deadline {
            let message = "this gateway cannot reach the replicas of that generation: try again, or at another gateway";
            return Err(Problem::new(Code::Unavailable, message));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until this gateway serves the promoted version, or until the deadline.
async fn wait_for_promotion(model: &Backend, record: &ModelRecord, deadline: Instant) {
    let Some(promoted) = record.promoted else { return };
    let mut serving = model.runner.watcher().changes();
    let followed =
        serving.wait_for(|serving| serving.version.as_ref().is_none_or(|version| version.generation == promoted));
    if timeout_at(deadline, followed).await.is_err() {
        tracing::warn!(model = model.name, "this gateway has not applied the promotion yet");
    }
}
