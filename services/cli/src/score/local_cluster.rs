//! Runs a gateway and replicas in this process, for commands that score with `--model`. The code is that of `assay
//! up`, but without a port. There are no other clients, so steps are filled first and timeouts are long.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Error, Result, anyhow};
use assembly::{InProcessCluster, ModelSpec, ReplicaSpec};
use client::Endpoint;
use dispatch::Routing;
use gateway::{Gateway, Observer, ServedModel, ServiceLimits, ServiceOptions};
use job::ScoreStats;
use judge::Judge;
use runtime::Network;
use runtime::server::ConnectionLimits;
use shard::{HostedModel, Patience, StepCounters, WorkerOptions};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use super::progress::show_loading;
use crate::args::{ScoringArgs, check_holds, plan_with_steps, step_tokens};
use crate::connection::TOO_LONG_HINT;
use crate::settings::{GatewaySettings, ModelSettings, ServedSettings, ShardModel, ShardSettings};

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
/// Time after which a job gives up an engine of which all URLs are down.
const MAX_ENGINE_OUTAGE: Duration = Duration::from_secs(60);
const ENGINE_POLL_INTERVAL: Duration = Duration::from_secs(2);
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

// === impl ClusterPlan ===

impl ClusterPlan {
    /// Reads the model's small files and checks the flags.
    pub(super) fn new(args: &ScoringArgs, spec: &ModelSpec) -> Result<Self> {
        let plain = ServedSettings {
            model: ModelSettings::new(&spec.source),
            max_length: args.limits.max_length,
            ..ServedSettings::default()
        };
        let mut models = vec![(args.catalog.models.first().unwrap_or(&plain), spec.clone())];
        models.extend(args.catalog.models.iter().skip(1).map(|served| (served, served.scoring_spec())));
        models.retain(|(settings, _)| settings.engine.is_none());

        let rewards = models.iter().flat_map(|(settings, _)| &settings.file_rewards);
        let lengths = rewards.filter_map(|reward| NonZeroUsize::new(reward.options.max_length?));
        let longest = lengths.chain(args.limits.max_length).max();
        plan_with_steps(args.max_batch_tokens, longest, |step_tokens| Self::with_steps(args, &models, step_tokens))
    }

    fn with_steps(args: &ScoringArgs, models: &[(&ServedSettings, ModelSpec)], steps: NonZeroUsize) -> Result<Self> {
        let replicas = if models.is_empty() { Vec::new() } else { replica_specs(args, models, steps)? };
        let hub = args.hub.options();
        // as in a server, the length of one part must not change where another is truncated
        let has_parts =
            args.catalog.models.iter().flat_map(|served| &served.file_rewards).any(|reward| reward.kind.is_member());
        let default_length = if has_parts { step_tokens(args.max_batch_tokens, None) } else { steps }.get();

        let mut workers: Vec<Vec<HostedModel>> = replicas.iter().map(|_| Vec::new()).collect();
        let mut served_models = Vec::new();
        let mut too_long_hint = MODEL_LIMIT_HINT;
        for (index, (settings, spec)) in models.iter().enumerate() {
            let own_replicas = || replicas.iter().map(|worker| &worker[index]);
            let model = settings.locate_error(assembly::open_for_replicas(spec, &hub, own_replicas()))?;

            // an error names the flag or the line of the file, whichever has set the length
            assembly::resolve_lengths(
                "--max-length",
                settings.max_length.map(usize::from),
                &model.main,
                default_length,
            )?;
            let mut served = settings.locate_error(model.serve(settings.served_spec(default_length)))?;
            served.lengths.required = served.lengths.required.min(steps.get());
            assembly::check_policies(&served, args.limits.messages)?;
            if held_length(&served) < model.main.max_limit() {
                too_long_hint = TOO_LONG_HINT;
            }

            for (worker, replica) in workers.iter_mut().zip(own_replicas()) {
                worker.push(model.host(replica, &hub)?);
            }
            served_models.push(served);
        }

        if !workers.is_empty() {
            place_weights(args, &mut workers, &served_models)?;
        }
        for settings in &args.catalog.models {
            if let Some(model) = settings.open_with_engine(&hub)? {
                served_models.push(model);
                too_long_hint = TRUNCATE_HINT;
            }
        }
        let gateway = gateway_options(served_models, steps.get(), args)?;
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

/// Returns the length of the conversations that a replica of the model must hold.
fn held_length(model: &ServedModel) -> usize {
    let lengths =
        model.rewards.iter().map(|reward| reward.definition.options.max_length.unwrap_or(model.lengths.default));
    lengths.max().unwrap_or(model.lengths.default)
}

/// Divides the memory among all models and replicas, and checks that they fit.
fn place_weights(args: &ScoringArgs, workers: &mut [Vec<HostedModel>], models: &[ServedModel]) -> Result<()> {
    let weights = args.compute.weights_options(args.replicas);
    weights.place(workers.iter_mut().flatten().flat_map(|model| &mut model.configured))?;
    for options in workers.iter_mut().flatten().flat_map(|model| &mut model.configured) {
        options.linger = STEP_LINGER;
        options.probe_tokens = 1;
    }

    let all: Vec<&WorkerOptions> = workers.iter().flatten().flat_map(|model| &model.configured).collect();
    assembly::memory::check_prefix_caches_fit(all.iter().copied())?;
    for of_replica in all.chunks(models.len()) {
        if models.len() > 1 {
            assembly::memory::check_models_fit(of_replica.iter().copied())?;
        }
        for (options, model) in of_replica.iter().zip(models) {
            check_holds(held_length(model), options, &all)?;
        }
    }
    Ok(())
}

async fn wait_for_engine_outage(observer: &Observer) -> Error {
    let mut last_up = Instant::now();
    loop {
        sleep(ENGINE_POLL_INTERVAL).await;
        let status = observer.status().await;
        let is_down = |name: &str| status.models.iter().any(|model| model.name == name && model.replicas_ready == 0);
        // only an engine has no ranks
        match status.replicas.iter().find(|replica| replica.world_size == 0 && is_down(&replica.model)) {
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

/// Divides the devices and threads among the replicas, which never give up. Returns each one's spec of each model.
fn replica_specs(
    args: &ScoringArgs,
    models: &[(&ServedSettings, ModelSpec)],
    step_tokens: NonZeroUsize,
) -> Result<Vec<Vec<ReplicaSpec>>> {
    let mut models = models.iter().map(|(settings, _)| settings.model.clone());
    let process = ShardSettings {
        model: models.next().unwrap_or_default(),
        models: models.map(|model| ShardModel { model, ..ShardModel::default() }).collect(),
        replica: "replica".to_owned(),
        tensor_parallel: args.tensor_parallel,
        threads: args.threads,
        max_batch_tokens: step_tokens,
        ..ShardSettings::default()
    };

    let to_spec = |settings: &ShardSettings| {
        Ok(ReplicaSpec {
            timeouts: Patience { step: NO_TIMEOUT, meeting: NO_TIMEOUT, quiesce: NO_TIMEOUT, ..settings.patience },
            weights: args.compute.weights_options(args.replicas),
            ..settings.replica_spec(&args.hub.options())?
        })
    };
    let workers = args.compute.divide(&process, args.replicas)?;
    workers.iter().map(|worker| worker.per_model().iter().map(to_spec).collect()).collect()
}

/// Returns the options of the gateway. Its queue holds enough items for the current and the next step, even if
/// conversations are short.
fn gateway_options(served: Vec<ServedModel>, step_tokens: usize, args: &ScoringArgs) -> Result<ServiceOptions> {
    let replicas = args.replicas;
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
    let combined_rewards = args.catalog.combined.clone();
    GatewaySettings { limits, routing, combined_rewards, ..GatewaySettings::default() }.options_for(served)
}

// === impl LocalCluster ===

impl LocalCluster {
    /// Waits until a replica has failed or an engine stays down, and returns the error.
    pub(super) async fn failed(&mut self) -> Error {
        let observer = self.cluster.gateway().observer();
        tokio::select! {
            error = self.cluster.failed() => error.into(),
            error = wait_for_engine_outage(&observer) => error,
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
