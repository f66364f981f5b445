//! Opens the models of `assay up`, and divides the devices among their replicas.

use std::num::NonZeroUsize;
use std::sync::Arc;

use anyhow::{Result, bail};
use assembly::{ReplicaSpec, memory};
use gateway::ServedModel;
use shard::HostedModel;
use tokio::task::spawn_blocking;

use crate::args::{check_holds, plan_with_steps, step_tokens};
use crate::serve::args::Up;
use crate::settings::{ServedSettings, ShardModel, ShardSettings};

/// The models of the cluster, opened but without their weights.
pub(super) struct ClusterModels {
    /// The models of each worker. A worker has the devices of one replica, and hosts all models.
    pub(super) workers: Vec<Vec<HostedModel>>,
    /// The models as the gateway serves them. Those with an engine come last.
    pub(super) served: Vec<ServedModel>,
}

/// Locates the models, and reads their small files. The names of the replicas are `prefix` and a number.
pub(super) async fn open_models(args: Arc<Up>, models: Vec<ServedSettings>, prefix: String) -> Result<ClusterModels> {
    let (external, models): (Vec<_>, Vec<_>) = models.into_iter().partition(|model| model.engine.is_some());
    let longest = models.iter().filter_map(|model| model.max_length).max();
    // scores depend on the length of truncation, so it does not follow the steps that are chosen
    let default_length = step_tokens(args.max_batch_tokens, longest).get();
    let rewards = models.iter().flat_map(|model| &model.file_rewards);
    let longest = rewards.filter_map(|reward| NonZeroUsize::new(reward.options.max_length?)).chain(longest).max();

    // A download blocks its thread, and must not delay a shutdown.
    spawn_blocking(move || {
        let mut cluster = plan_with_steps(args.max_batch_tokens, longest, |step_tokens| {
            open_with_steps(&args, &models, &prefix, step_tokens, default_length)
        })?;
        for model in external {
            cluster.served.extend(model.open_with_engine(&args.hub.options())?);
        }
        Ok(cluster)
    })
    .await?
}

/// Does the same for steps of this size. Models without a `max_length` truncate to at most `default_length`.
fn open_with_steps(
    args: &Up,
    models: &[ServedSettings],
    prefix: &str,
    step_tokens: NonZeroUsize,
    default_length: usize,
) -> Result<ClusterModels> {
    if models.is_empty() {
        return Ok(ClusterModels { workers: Vec::new(), served: Vec::new() });
    }

    let replicas = replica_specs(args, models, prefix, step_tokens)?;
    let hub = args.hub.options();
    let open = |(index, model): (usize, &ServedSettings)| {
        let spec = model.spec().with_output(args.output_kind.for_judge(model.has_judge())?.into());
        model.locate_error(assembly::open_for_replicas(&spec, &hub, replicas.iter().map(|worker| &worker[index])))
    };
    let opened = models.iter().enumerate().map(open).collect::<Result<Vec<_>>>()?;

    let mut served = Vec::new();
    for (settings, model) in models.iter().zip(&opened) {
        let mut model = settings.locate_error(model.serve(settings.served_spec(default_length)))?;
        model.lengths.required = model.lengths.required.min(step_tokens.get());
        served.push(model);
    }

    let mut workers = Vec::new();
    for worker in &replicas {
        let hosted = opened.iter().zip(worker).map(|(model, replica)| model.host(replica, &hub));
        workers.push(hosted.collect::<Result<Vec<_>, _>>()?);
    }
    args.compute
        .weights_options(args.replicas)
        .place(workers.iter_mut().flatten().filter_map(|model| model.configured.as_mut()))?;
    for hosted in &workers {
        memory::check_models_fit(hosted.iter().filter_map(|model| model.configured.as_ref()))?;
    }

    let all: Vec<_> = workers.iter().flatten().filter_map(|model| model.configured.as_ref()).collect();
    memory::check_prefix_caches_fit(all.iter().copied())?;
    for worker in &all {
        let model = served.iter().find(|model| model.name == worker.model);
        check_holds(model.map_or(0, |model| model.lengths.default.max(model.longest_reward())), worker, &all)?;
    }

    Ok(ClusterModels { workers, served })
}

/// Divides the devices and threads among the workers, one for each replica. Returns each worker's replica of each model,
/// after a check of its devices.
fn replica_specs(
    args: &Up,
    models: &[ServedSettings],
    prefix: &str,
    step_tokens: NonZeroUsize,
) -> Result<Vec<Vec<ReplicaSpec>>> {
    let to_shard_model = |served: &ServedSettings| {
        let output_kind = args.output_kind.for_judge(served.has_judge())?;
        Ok(ShardModel { model: served.model.clone(), output_kind, ..ShardModel::default() })
    };
    let mut models = models.iter().map(to_shard_model).collect::<Result<Vec<_>>>()?;
    if let Some(file) = &args.known_answers {
        let [model] = &mut models[..] else {
            bail!("--known-answers is for one model: put a known_answers.jsonl into the folder of each instead");
        };
        model.known_answers = Some(file.clone());
    }

    let process = ShardSettings {
        models,
        replica: prefix.to_owned(),
        tensor_parallel: args.tensor_parallel,
        threads: args.threads,
        max_batch_tokens: step_tokens,
        share_prefixes: args.share_prefixes,
        permitted_sources: args.permitted_sources.clone(),
        ..ShardSettings::default()
    };

    let hub = args.hub.options();
    let mut workers = Vec::new();
    for worker in args.compute.divide(&process, args.replicas)? {
        let mut replicas =
            worker.per_model().iter().map(|model| model.replica_spec(&hub)).collect::<Result<Vec<_>>>()?;
        for replica in &mut replicas {
            replica.weights = args.compute.weights_options(args.replicas);
            // the program that has started the server may be a trainer, which loads its own model afterwards
            replica.prefix_cache.expects_neighbor = args.exit_with_stdin;
        }
        workers.push(replicas);
    }
    Ok(workers)
}
