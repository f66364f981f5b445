//! Runs a gateway and replicas in this process, for commands that score with `--model`. The code is that of `assay
//! up`, but without a port. There are no other clients, so steps are filled first and timeouts are long.

use std::mem;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Error, Result, anyhow};
use assembly::{InProcessCluster, ModelSpec};
use client::Endpoint;
use dispatch::Routing;
use gateway::{Gateway, Observer, ServedModel, ServiceLimits, ServiceOptions};
use job::ScoreStats;
use judge::Judge;
use proto::v1::{ReplicaKind, ReplicaState};
use runtime::Network;
use runtime::server::ConnectionLimits;
use shard::{HostedModel, Patience, StepCounters};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use super::progress::show_loading;
use crate::args::ScoringArgs;
use crate::cluster_plan::{ClusterPlan, ClusterPurpose, ClusterSpec};
use crate::connection::TOO_LONG_HINT;
use crate::settings::{Catalog, GatewaySettings, ModelSettings, ServedSettings, ShardSettings};

/// The hint for a conversation that exceeds the model's own limit.
const MODEL_LIMIT_HINT: &str = "that is the model's limit; truncate with --truncate";
/// The hint for a conversation that exceeds that limit or what the replica holds.
const TRUNCATE_HINT: &str = "truncate with --truncate";

/// Time to keep retrying while the replica does not respond. A busy machine may need long, and a failed replica reports
/// its error.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);
/// Time after which a job gives up an engine of which all URLs are down.
const MAX_ENGINE_OUTAGE: Duration = Duration::from_secs(60);
const ENGINE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A timeout that is never reached.
const NO_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);

/// Maximum size of a message. A row has at most 64 MB.
const MAX_MESSAGE_BYTES: usize = 66 << 20;
/// Memory of a decoded message relative to its size, with the message itself counted twice. Many short turns need this
/// much.
const DECODED_SIZE_FACTOR: usize = 12;
/// Number of tokens that nearly every conversation has at least.
const MIN_CONVERSATION_TOKENS: usize = 4;

/// Address of the gateway in the in-memory network.
const GATEWAY_ADDRESS: &str = "gateway";

/// The options of the gateway and the replicas. The model's small files have been read, but not its weights.
pub(super) struct LocalPlan {
    /// The models of each replica.
    workers: Vec<Vec<HostedModel>>,
    gateway: ServiceOptions,
    too_long_hint: &'static str,
}

/// A running gateway with its replicas.
pub(crate) struct LocalCluster {
    cluster: InProcessCluster,
    stop_gateway: CancellationToken,
    /// The counters of the work that each replica has done.
    pub(super) computed: Vec<Arc<StepCounters>>,
    /// The hint for a conversation that is too long.
    pub(super) too_long_hint: &'static str,
}

// === impl LocalPlan ===

impl LocalPlan {
    /// Reads the model's small files and checks the flags.
    pub(super) fn new(args: &ScoringArgs, spec: &ModelSpec) -> Result<Self> {
        let plain = ServedSettings {
            model: ModelSettings::new(&spec.source),
            max_length: args.limits.max_length,
            ..ServedSettings::default()
        };
        let weights =
            if args.catalog.models.is_empty() { Catalog::new(vec![plain]).weights() } else { args.catalog.weights() };
        let mut models = vec![(&weights[0], spec.clone())];
        models.extend(weights[1..].iter().map(|other| (other, other.scoring_spec())));

        let process = ShardSettings {
            replica: "replica".to_owned(),
            patience: Patience { step: NO_TIMEOUT, meeting: NO_TIMEOUT, quiesce: NO_TIMEOUT, ..Patience::default() },
            ..ShardSettings::default()
        };
        let cluster = ClusterSpec {
            models,
            process,
            replicas: &args.replicas,
            typed: &args.typed,
            hub: args.hub.options(),
            purpose: ClusterPurpose::Job,
        };
        let ClusterPlan { workers, served, step_tokens, is_below_model_limit } = cluster.plan()?;
        served.iter().try_for_each(|model| assembly::check_policies(model, args.limits.messages))?;

        let too_long_hint = if served.iter().any(|model| model.engine.is_some()) {
            TRUNCATE_HINT
        } else if is_below_model_limit {
            TOO_LONG_HINT
        } else {
            MODEL_LIMIT_HINT
        };
        let gateway = gateway_options(served, step_tokens, args)?;
        Ok(Self { workers, gateway, too_long_hint })
    }

    /// Adapts the hint to a job that leaves the limit to the replica, so that a larger `--max-length` does not help.
    pub(super) fn accept_long_conversations(&mut self) {
        if self.gateway.models.iter().any(|model| model.lengths.default < model.lengths.max) {
            self.too_long_hint = TRUNCATE_HINT;
        }
    }

    /// Adapts the client's options to a gateway without other clients.
    pub(super) fn adapt_client(&self, options: &mut client::Options) {
        options.progress_timeout = RETRY_TIMEOUT;
        options.max_items = self.gateway.limits.stream_items.get();
        options.request_options.model.clear();
    }

    /// Returns the judge, if a model is one.
    pub(super) fn judge(&self) -> Option<&Judge> {
        self.gateway.models.iter().find_map(|model| model.judge.as_deref())
    }

    /// Returns the number format of weights and activations.
    pub(super) fn dtype(&self) -> Option<String> {
        let options = self.workers.first()?.first()?.configured.as_ref()?;
        options.ranks.computes.first().map(model::Compute::dtype_name)
    }

    /// Loads the weights and returns the gateway's endpoint.
    pub(super) async fn start(self) -> Result<(LocalCluster, Endpoint)> {
        let (mut cluster, computed) = InProcessCluster::start(self.workers, self.gateway).await?;
        let progress = show_loading(computed.clone());
        cluster.ready().await?;
        drop(progress);

        let stop_gateway = CancellationToken::new();
        let network = serve_in_memory(cluster.gateway(), stop_gateway.clone()).await?;
        let endpoint = Endpoint::new("this process", network, GATEWAY_ADDRESS);
        Ok((LocalCluster { cluster, stop_gateway, computed, too_long_hint: self.too_long_hint }, endpoint))
    }
}

async fn wait_for_engine_fault(observer: &Observer) -> Error {
    let mut last_up = Instant::now();
    let mut status = observer.status().await;
    loop {
        sleep(ENGINE_POLL_INTERVAL).await;
        let earlier = mem::replace(&mut status, observer.status().await);
        for (before, url) in earlier.replicas.iter().zip(&status.replicas) {
            if url.kind() == ReplicaKind::Engine
                && before.state() == ReplicaState::Ready
                && url.state() == ReplicaState::Refused
            {
                return anyhow!(
                    "the engine at {} has changed while it served, so the latest scores may be wrong: repair it, delete \
                     the output, and score again",
                    url.address
                );
            }
        }

        let is_down = |name: &str| status.models.iter().any(|model| model.name == name && model.replicas_ready == 0);
        match status.replicas.iter().find(|replica| replica.kind() == ReplicaKind::Engine && is_down(&replica.model)) {
            None => last_up = Instant::now(),
            Some(url) if last_up.elapsed() >= MAX_ENGINE_OUTAGE => {
                return anyhow!(
                    "for {MAX_ENGINE_OUTAGE:?}, the engine at {} {}: start it again",
                    url.address,
                    url.reason
                );
            }
            Some(_) => {}
        }
    }
}

/// Serves the gateway on a network in memory, and returns that network.
async fn serve_in_memory(gateway: Arc<Gateway>, stop: CancellationToken) -> Result<Network> {
    let network = Network::memory();
    let server = network.server(ConnectionLimits::default());
    let listener = network.listen(GATEWAY_ADDRESS).await?;

    tokio::spawn(async move {
        if let Err(error) = gateway.serve(server, Routes::default(), listener, stop).await {
            tracing::error!(%error, "the gateway stopped");
        }
    });
    Ok(network)
}

/// Returns the options of the gateway. Its queue holds enough items for the current and the next step, even if
/// conversations are short.
fn gateway_options(served: Vec<ServedModel>, step_tokens: usize, args: &ScoringArgs) -> Result<ServiceOptions> {
    // each URL of an engine is a replica
    let urls = served.iter().flat_map(|model| &model.engine).map(|engine| engine.endpoints.len()).sum();
    let replicas = args.replicas.count.max(NonZeroUsize::new(urls).unwrap_or(NonZeroUsize::MIN));
    let stream_items = (2 * replicas.get() * step_tokens / MIN_CONVERSATION_TOKENS).clamp(256, 64 * 1024);
    let limits = ServiceLimits {
        queue_tokens: u64::MAX / 4,
        queue_conversations: u64::MAX / 4,
        message: MAX_MESSAGE_BYTES,
        queue_bytes: DECODED_SIZE_FACTOR * MAX_MESSAGE_BYTES,
        stream_items: NonZeroUsize::new(stream_items).unwrap_or(NonZeroUsize::MIN),
        // one thread for each replica leaves the other cores to the model
        tokenizer_threads: replicas,
        prompt_cache: 0,
        // it keeps the scores of equal rows equal, which an engine does not
        score_cache: if served.iter().any(|model| model.engine.is_some()) {
            ServiceLimits::default().score_cache
        } else {
            0
        },
        lame_duck: Duration::ZERO,
        drain: NO_TIMEOUT,
        ..ServiceLimits::default()
    };

    let routing = Routing { stalled_after: NO_TIMEOUT, ..Routing::default() };
    let catalog = Some(args.catalog.clone());
    GatewaySettings { limits, routing, catalog, ..GatewaySettings::default() }.options_for(served)
}

// === impl LocalCluster ===

impl LocalCluster {
    /// Waits until a replica has failed or an engine has changed or stays down, and returns the error.
    pub(super) async fn failed(&mut self) -> Error {
        let observer = self.cluster.gateway().observer();
        tokio::select! {
            error = self.cluster.failed() => error.into(),
            error = wait_for_engine_fault(&observer) => error,
        }
    }

    /// Sets the number of steps so far, and of the tokens that they computed.
    pub(super) fn report_work(&self, stats: &mut ScoreStats) {
        // only results tell the work of an engine
        if self.computed.is_empty() {
            return;
        }

        let mut total_steps = 0;
        let mut total_tokens = 0;
        for counters in &self.computed {
            let (steps, tokens) = counters.totals();
            total_steps += steps;
            total_tokens += tokens;
        }

        stats.steps = Some(total_steps);
        stats.computed_tokens = total_tokens;
    }

    /// Stops the replicas and waits for them, so that they free their devices.
    pub(super) async fn shut_down(self) {
        // a gateway that still serves would warn of an outage
        self.stop_gateway.cancel();
        if let Err(error) = self.cluster.leave().await {
            tracing::warn!("{error:#}");
        }
    }
}
