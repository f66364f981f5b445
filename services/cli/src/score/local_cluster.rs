//! Runs a gateway and replicas in this process, for commands that score with `--model`. The code is that of `assay
//! up`, but without a port. There are no other clients, so steps are filled first and timeouts are long.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Error, Result};
use client::Endpoint;
use dispatch::Routing;
use engine::{InProcessCluster, ModelSpec, ReplicaSpec};
use gateway::{Gateway, ServedModel, ServiceLimits, ServiceOptions};
use job::ScoreStats;
use judge::Judge;
use runtime::Network;
use runtime::server::ConnectionLimits;
use shard::{HostedModel, Patience, StepCounters, WorkerOptions};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use super::progress::show_loading;
use crate::args::{ScorerArgs, check_holds, plan_with_steps};
use crate::connection::TOO_LONG_HINT;
use crate::settings::{GatewaySettings, ModelSettings, ServedSettings, ShardSettings};

/// The hint for a conversation that exceeds the model's own limit.
const MODEL_LIMIT_HINT: &str = "that is the model's limit; truncate with --truncate";
/// The hint for a conversation that exceeds that limit or what the replica holds.
const TRUNCATE_HINT: &str = "truncate with --truncate";

/// Time that a step waits for more rows before it runs partly filled. It is short, because someone may wait for the
/// result.
const STEP_LINGER: Duration = Duration::from_millis(20);
/// Time to keep retrying while the replica does not respond. A busy machine may need long, and a failed replica reports
/// its error.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);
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
pub(super) struct ClusterPlan {
    /// One for each replica.
    workers: Vec<HostedModel>,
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

// === impl ClusterPlan ===

impl ClusterPlan {
    /// Reads the model's small files and checks the flags.
    pub(super) fn new(args: &ScorerArgs, spec: &ModelSpec) -> Result<Self> {
        plan_with_steps(args.max_batch_tokens, args.limits.max_length, |step_tokens| {
            Self::with_steps(args, spec, step_tokens)
        })
    }

    fn with_steps(args: &ScorerArgs, spec: &ModelSpec, step_tokens: NonZeroUsize) -> Result<Self> {
        let replicas = replica_specs(args, step_tokens)?;
        let step_tokens = step_tokens.get();
        let hub = args.hub.options();
        let settings = args.served.clone().unwrap_or_else(|| ServedSettings {
            model: ModelSettings::new(&spec.source),
            max_length: args.limits.max_length,
            ..ServedSettings::default()
        });
        let model = settings.locate_error(engine::open_for_replicas(spec, &hub, &replicas))?;

        // an error names the flag or the line of the file, whichever has set the length
        engine::resolve_lengths("--max-length", settings.max_length.map(usize::from), &model.main, step_tokens)?;
        let served = settings.locate_error(model.serve(settings.served_spec(step_tokens)))?;
        engine::check_policies(&served, args.limits.messages)?;
        let max_length = args.limits.max_length_for(&model.main, step_tokens)?;
        let too_long_hint = if max_length < model.main.max_limit() { TOO_LONG_HINT } else { MODEL_LIMIT_HINT };

        let mut workers = replicas.iter().map(|replica| model.host(replica, &hub)).collect::<Result<Vec<_>, _>>()?;
        replicas[0].weights.place(workers.iter_mut().flat_map(|worker| &mut worker.configured))?;
        for options in workers.iter_mut().flat_map(|worker| &mut worker.configured) {
            options.linger = STEP_LINGER;
            options.probe_tokens = 1;
        }

        let configured: Vec<&WorkerOptions> = workers.iter().flat_map(|worker| &worker.configured).collect();
        engine::memory::check_prefix_caches_fit(configured.iter().copied())?;
        for options in &configured {
            check_holds(max_length, options, &configured)?;
        }

        let gateway = gateway_options(served, step_tokens, args.replicas)?;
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

    /// Returns the judge, if the model is one.
    pub(super) fn judge(&self) -> Option<&Judge> {
        self.gateway.models.first()?.judge.as_deref()
    }

    /// Returns the number format of weights and activations.
    pub(super) fn dtype(&self) -> Option<String> {
        let options = self.workers.first()?.configured.as_ref()?;
        options.ranks.computes.first().map(model::Compute::dtype_name)
    }

    /// Loads the weights and returns the gateway's endpoint.
    pub(super) async fn start(self) -> Result<(LocalCluster, Endpoint)> {
        let workers = self.workers.into_iter().map(|worker| vec![worker]).collect();
        let (mut cluster, computed) = InProcessCluster::start(workers, self.gateway).await?;
        let progress = show_loading(computed.clone());
        cluster.ready().await?;
        drop(progress);

        let stop_gateway = CancellationToken::new();
        let network = serve_in_memory(cluster.gateway(), stop_gateway.clone()).await?;
        let endpoint = Endpoint::new("this process", network, GATEWAY_ADDRESS);
        Ok((LocalCluster { cluster, stop_gateway, computed, too_long_hint: self.too_long_hint }, endpoint))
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

/// Divides the devices and threads among the replicas, which never give up.
fn replica_specs(args: &ScorerArgs, step_tokens: NonZeroUsize) -> Result<Vec<ReplicaSpec>> {
    let process = ShardSettings {
        model: ModelSettings::new(args.spec().source),
        replica: "replica".to_owned(),
        tensor_parallel: args.tensor_parallel,
        threads: args.threads,
        max_batch_tokens: step_tokens,
        ..ShardSettings::default()
    };

    let mut replicas = Vec::new();
    for settings in args.compute.divide(&process, args.replicas)? {
        replicas.push(ReplicaSpec {
            timeouts: Patience { step: NO_TIMEOUT, meeting: NO_TIMEOUT, quiesce: NO_TIMEOUT, ..settings.patience },
            weights: args.compute.weights_options(args.replicas),
            ..settings.replica_spec(&args.hub.options())?
        });
    }
    Ok(replicas)
}

/// Returns the options of the gateway. Its queue holds enough items for the current and the next step, even if
/// conversations are short.
fn gateway_options(served: ServedModel, step_tokens: usize, replicas: NonZeroUsize) -> Result<ServiceOptions> {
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
        score_cache: 0,
        lame_duck: Duration::ZERO,
        drain: NO_TIMEOUT,
        ..ServiceLimits::default()
    };

    let routing = Routing { stalled_after: NO_TIMEOUT, ..Routing::default() };
    GatewaySettings { limits, routing, ..GatewaySettings::default() }.options_for(vec![served])
}

// === impl LocalCluster ===

impl LocalCluster {
    /// Waits until a replica has failed, and returns the error.
    pub(super) async fn failed(&mut self) -> Error {
        self.cluster.failed().await.into()
    }

    /// Sets the number of steps so far, and of the tokens that they computed.
    pub(super) fn report_work(&self, stats: &mut ScoreStats) {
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
