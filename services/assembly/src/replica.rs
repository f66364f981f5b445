//! Prepares a model for a shard: the checks of its devices, and the options of its worker.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Once;
use std::time::Duration;

use checkpoint::{CheckpointSource, FileStamps, HUB_PREFIX, HubOptions};
use model::Compute;
use reward::Reward;
use runtime::server::ConnectionLimits;
use shard::pool::PrefixCacheOptions;
use shard::{OpenedFiles, Patience, Placement, RanksOptions, WorkerOptions};

use crate::error::Result;
use crate::known_answers::{known_answers, known_answers_of_adapters};
use crate::memory;
use crate::open::{OpenModel, Purpose, open_checked};
use crate::permitted::PermittedSources;
use crate::placement::WeightsOptions;
use crate::spec::ModelSpec;

/// Number of tokens in the first step of a version with an adapter. The weights of its base have proven themselves, and
/// reading them again takes most of the time of a small step.
const ADAPTER_PROBE_TOKENS: usize = 4;

/// The part of a replica that runs in this process.
#[derive(Debug, Clone)]
pub struct ReplicaSpec {
    /// The name of the model that clients use.
    pub model: String,
    /// The name of the replica; unique in the cluster.
    pub name: String,
    /// The generation of the weights.
    pub generation: u64,
    /// The ranks of this process.
    pub ranks: Range<usize>,
    /// Total number of ranks of the replica.
    pub world_size: usize,
    /// The device and the number format of each rank of this process.
    pub computes: Vec<Compute>,
    /// Total number of CPU threads for these ranks.
    pub threads: usize,
    /// Maximum number of tokens in a step.
    pub step_tokens: usize,
    /// The memory for weights on CPUs.
    pub weights: WeightsOptions,
    /// The prefix cache.
    pub prefix_cache: PrefixCacheOptions,
    /// A file with the scores that the weights of the settings must reproduce.
    pub known_answers: Option<PathBuf>,
    /// The rewards of files that use these weights. The known answers may be those of any.
    pub rewards: Vec<Reward>,
    /// The address under which others reach the worker; None for the address it listens on.
    pub advertise: Option<String>,
    /// The limits of incoming connections.
    pub connections: ConnectionLimits,
    /// Timeouts.
    pub timeouts: Patience,
    /// The places from which later versions may be loaded.
    pub permitted_sources: PermittedSources,
}

/// Checks the devices of ranks with their driver, kernels and libraries, before anything is downloaded or loaded. Logs
/// a known fault of the libraries, and those that were skipped, once.
///
/// # Errors
/// If something is missing, with the remedy.
pub fn check_devices(computes: &[Compute], world_size: usize) -> Result<()> {
    static WARNING: Once = Once::new();
    static SKIPPED: Once = Once::new();
    for compute in computes {
        if let Some(warning) = compute.check_start(world_size).map_err(|error| error.on_device(compute.device))? {
            WARNING.call_once(|| tracing::warn!("{warning}"));
        }
    }

    let skipped = model::skipped_libraries();
    if !skipped.is_empty() {
        SKIPPED.call_once(|| tracing::warn!("{}", skipped.join("; ")));
    }
    Ok(())
}

/// Opens a model that these replicas will load. Downloads its weights only if it fits their ranks and memory.
///
/// # Errors
/// Those of [`open`](crate::open()). Also if the model does not fit.
pub fn open_for_replicas<'a>(
    spec: &ModelSpec,
    hub: &HubOptions,
    replicas: impl IntoIterator<Item = &'a ReplicaSpec>,
) -> Result<OpenModel> {
    let replicas: Vec<_> = replicas.into_iter().collect();
    let check_memory = |model: &OpenModel| {
        replicas.iter().try_for_each(|replica| replica.weights.check(model, &ranks_options(model, replica)))
    };

    let model = open_checked(spec, hub, Purpose::Compute, |model| {
        let config = &model.main.config;
        shard::backend::check_build(config)?;
        for replica @ ReplicaSpec { computes, world_size, .. } in &replicas {
            ranks_options(model, replica).drop_file_cache();
            config.check_world_size(*world_size)?;
            for compute in computes {
                compute.check(config)?;
                memory::check_gpu(config, compute, *world_size)?;
            }
        }
        check_memory(model)
    })?;
    // before the weights are hashed, which reads all of them
    check_memory(&model)?;
    Ok(model)
}

fn ranks_options(model: &OpenModel, replica: &ReplicaSpec) -> RanksOptions {
    RanksOptions {
        config: model.main.config.clone(),
        weights: model.weights(),
        ranks: replica.ranks.clone(),
        world_size: replica.world_size,
        threads: replica.threads,
        computes: replica.computes.clone(),
        placement: Placement::default(),
    }
}

/// Returns the options of the worker for the version of the settings, whose named adapters have known answers too.
pub(crate) fn configured_options(model: &OpenModel, replica: &ReplicaSpec) -> Result<WorkerOptions> {
    let mut options = worker_options(model, replica)?;
    options.known_answers.extend(known_answers_of_adapters(model, replica.step_tokens)?);
    Ok(options)
}

/// Returns the options of the worker that computes this model.
pub(crate) fn worker_options(model: &OpenModel, replica: &ReplicaSpec) -> Result<WorkerOptions> {
    let stamps = FileStamps::of_checkpoints(model.variants().map(|variant| &variant.checkpoint));
    model.main.config.check_world_size(replica.world_size)?;
    let identity = model.identity(&replica.computes, replica.world_size)?;
    let text_digest = model.text_digest()?;
    // hashing has read the weights
    let ranks = ranks_options(model, replica);
    ranks.drop_file_cache();

    let answers = known_answers(model, replica.known_answers.as_deref(), &replica.rewards, replica.step_tokens)?;
    Ok(WorkerOptions {
        model: replica.model.clone(),
        replica: replica.name.clone(),
        ranks,
        generation: replica.generation,
        fingerprint: identity.replica,
        fingerprints: identity.fingerprints,
        numerics: crate::identity::numerics(&model.main.config, &replica.computes, replica.world_size)?,
        files: OpenedFiles {
            digest: identity.digest,
            commit: commit(model).map(str::to_owned),
            text_digest: text_digest.clone(),
            stamps,
            checksums: model.checksums()?,
            sampled: Some(model.sampled_identity(&replica.computes, replica.world_size)?),
        },
        text_digest,
        has_other_normalization: false,
        tool_template_digest: model.tool_template_digest(),
        adapter_rules: model.adapter_rules(),
        step_tokens: replica.step_tokens,
        prefix_cache: replica.prefix_cache.clone(),
        linger: Duration::ZERO,
        probe_tokens: if model.default_variant().is_unmerged() {
            ADAPTER_PROBE_TOKENS
        } else {
            shard::DEFAULT_PROBE_TOKENS
        },
        known_answers: Vec::from_iter(answers),
        advertise: replica.advertise.clone(),
        connections: replica.connections,
        patience: replica.timeouts,
    })
}

/// Returns the commit of the model's source; None unless that is a whole model on the hub.
fn commit(model: &OpenModel) -> Option<&str> {
    match &model.base.source {
        CheckpointSource::Hub { repo, commit, .. }
            if repo == checkpoint::without_revision(&model.spec.source).trim_start_matches(HUB_PREFIX) =>
        {
            Some(commit)
        }
        _ => None,
    }
}
