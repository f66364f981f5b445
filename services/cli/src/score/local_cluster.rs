//! Runs a gateway and one replica in this process, for commands that score with `--model`. The code is that of `assay
//! up`, but without a port. There are no other clients, so steps are filled first and timeouts are long.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Error, Result};
use client::Endpoint;
use dispatch::Routing;
use engine::{HostedModel, InProcess, Purpose, ReplicaSpec};
use gateway::{ServedModel, ServiceLimits, ServiceOptions};
use model::Output;
use shard::{Computed, Patience, WorkerOptions};

use crate::args::ScorerArgs;
use crate::settings::{GatewaySettings, ServedSettings, ShardSettings};

/// The hint for a conversation that is too long.
const TOO_LONG_HINT: &str =
    "raise --max-length and --max-batch-tokens up to the model's limit, or truncate with --truncate";
/// The hint for a conversation that exceeds the model's own limit.
const MODEL_LIMIT_HINT: &str = "that is the model's limit; truncate with --truncate";
/// Time that a step waits for more rows before it runs partly filled. It is short, because someone may wait for the
/// result.
const LINGER: Duration = Duration::from_millis(20);
/// Time to keep retrying while the replica does not respond. A busy machine may need long, and a failed replica reports
/// its error.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);
/// A timeout that is never reached.
const NEVER: Duration = Duration::from_secs(30 * 24 * 3600);
/// Maximum size of a message. A row has at most 64 MB.
const LARGEST: usize = 66 << 20;
/// Memory of a decoded message relative to its size, with the message itself counted twice. Many short turns need this
/// much.
const DECODED: usize = 12;
/// Tokens that nearly every conversation has at least.
const SHORT: usize = 4;
/// Address of the gateway in the in-memory network.
const ADDRESS: &str = "gateway";

/// The options of the gateway and the replica. The model's small files have been read, but not its weights.
pub(super) struct ScorerPlan {
    worker: HostedModel,
    gateway: ServiceOptions,
    longer: &'static str,
}

/// A running gateway with one replica.
pub(super) struct LocalCluster {
    cluster: InProcess,
    computed: Vec<Arc<Computed>>,
    /// The hint for a conversation that is too long.
    pub(super) longer: &'static str,
}

// === impl ScorerPlan ===

impl ScorerPlan {
    /// Reads the model's small files and checks the flags.
    pub(super) fn new(args: &ScorerArgs, output: Output) -> Result<Self> {
        let budget = args.max_batch_tokens.get();
        let replica = replica(args)?;
        let spec = args.spec().with_output(output);
        let hub = args.hub.options();
        let model = engine::open(&spec, &hub, Purpose::Compute)?;

        let max_length = args.limits.max_length_for(&model.main.config, budget)?;
        let longer = if max_length < model.main.config.max_positions { TOO_LONG_HINT } else { MODEL_LIMIT_HINT };
        let served = ServedSettings {
            model: spec.source,
            max_length: NonZeroUsize::new(max_length),
            ..ServedSettings::default()
        };

        let (options, versions) = model.host(&replica, &hub)?;
        let worker = (WorkerOptions { linger: LINGER, probe: 1, ..options }, versions);
        Ok(Self { worker, gateway: gateway(model.serve(served.served(budget))?, budget), longer })
    }

    /// Adapts the client's options to a gateway without other clients.
    pub(super) fn options(&self, options: client::Options) -> client::Options {
        let mut options = client::Options { patience: RETRY_TIMEOUT, ..options };
        options.items = self.gateway.limits.stream_items.get();
        options.reading.model.clear();
        options
    }

    /// Returns the number format of weights and activations.
    pub(super) fn dtype(&self) -> Option<String> {
        let (options, _) = &self.worker;
        options.ranks.computes.first().map(|compute| compute.dtype.to_string())
    }

    /// Loads the weights and returns the gateway's endpoint.
    pub(super) async fn start(self) -> Result<(LocalCluster, Endpoint)> {
        let (mut cluster, computed) = InProcess::start(vec![vec![self.worker]], self.gateway).await?;
        cluster.ready().await?;
        let network = cluster.listen(ADDRESS).await?;
        Ok((LocalCluster { cluster, computed, longer: self.longer }, Endpoint::new("this process", network, ADDRESS)))
    }
}

/// Returns the replica, which never gives up.
fn replica(args: &ScorerArgs) -> Result<ReplicaSpec> {
    let settings = ShardSettings {
        model: args.spec().source,
        tensor_parallel: args.tensor_parallel,
        device: args.compute.device.clone().unwrap_or_default(),
        dtype: args.compute.dtype,
        threads: args.threads,
        max_batch_tokens: args.max_batch_tokens,
        ..ShardSettings::default()
    };
    let patience = Patience { step: NEVER, meeting: NEVER, quiesce: NEVER, ..settings.patience };
    Ok(ReplicaSpec { patience, ..settings.replica_spec()? })
}

/// Returns the options of the gateway. Its queue holds enough items for the current and the next step, even if
/// conversations are short.
fn gateway(served: ServedModel, budget: usize) -> ServiceOptions {
    let items = (2 * budget / SHORT).clamp(256, 64 * 1024);
    let limits = ServiceLimits {
        queue_tokens: u64::MAX / 4,
        queue_conversations: u64::MAX / 4,
        message: LARGEST,
        queue_bytes: DECODED * LARGEST,
        stream_items: NonZeroUsize::new(items).unwrap_or(NonZeroUsize::MIN),
        // a single thread keeps the rows in order, and leaves the other cores to the model
        tokenizer_threads: NonZeroUsize::MIN,
        prompt_cache: 0,
        score_cache: 0,
        ..ServiceLimits::default()
    };
    let routing = Routing { stalled_after: NEVER, ..Routing::default() };
    GatewaySettings { limits, routing, ..GatewaySettings::default() }.options_for(vec![served])
}

// === impl LocalCluster ===

impl LocalCluster {
    /// Waits until the replica has failed, and returns the error.
    pub(super) async fn failed(&mut self) -> Error {
        self.cluster.failed().await.into()
    }

    /// Returns the number of steps so far, and of the tokens that they computed.
    pub(super) fn computed(&self) -> (u64, u64) {
        self.computed.iter().fold((0, 0), |(steps, tokens), replica| {
            let (more, of_them) = replica.so_far();
            (steps + more, tokens + of_them)
        })
    }

    /// Stops the replica and waits for it, so that it frees the device.
    pub(super) async fn leave(self) {
        if let Err(error) = self.cluster.leave().await {
            tracing::warn!("{error:#}");
        }
    }
}
