//! `assay up`: runs a gateway and replicas in one process, and serves clients over the network.

mod greeting;
mod parent;

use std::io::{self, IsTerminal as _};
use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};

use anyhow::{Context as _, Result, bail, ensure};
use engine::{InProcessCluster, ReplicaSpec, WeightsMemory, WeightsOptions, memory};
use gateway::ServedModel;
use runtime::telemetry::{Format, Telemetry};
use runtime::{Ended, Health, http};
use shard::HostedModel;
use tokio::task::spawn_blocking;

use self::greeting::Greeting;
use self::parent::ReadyFile;
use super::ServiceProcess;
use super::args::Up;
use super::gateway::{announce, serve};
use crate::args::{check_holds, plan_with_steps, step_tokens};
use crate::score::show_loading;
use crate::settings::{
    GatewaySettings, RegistrySettings, ServedSettings, Settings as _, ShardConnections, ShardSettings, load_file,
    threads_or_cores,
};

/// The address of the admin port for a server that may run beside others.
const ANY_LOCAL_PORT: &str = "127.0.0.1:0";

/// The models of the cluster, opened but without their weights.
struct ClusterModels {
    /// The models of each worker. A worker has the devices of one replica, and hosts all models.
    workers: Vec<Vec<HostedModel>>,
    /// The models as the gateway serves them.
    served: Vec<ServedModel>,
}

/// Runs the command.
pub(crate) fn run(args: Up, log: Option<&str>) -> Result<ExitCode> {
    let mut settings = load_settings(&args, log)?;
    // A program, or a person who has set up the log, gets all of it.
    let is_quiet = io::stderr().is_terminal() && log.is_none() && settings.telemetry == Telemetry::default();
    if is_quiet {
        settings.telemetry = Telemetry { log: "warn".to_owned(), format: Format::Brief, otlp: None };
    }

    let process = ServiceProcess::start("assay-up", &settings.telemetry)?;
    if settings.registry != RegistrySettings::default() {
        tracing::warn!("[registry] in the settings is ignored: assay up keeps its registry in memory");
    }
    super::warn_of_exposures(settings.exposure());
    if args.exit_with_stdin {
        parent::shut_down_with_stdin(process.shutdown.clone())?;
    }

    process.run(async |process| load_and_serve(process, Arc::new(args), &settings, is_quiet).await)
}

/// Loads the models, and serves them until the shutdown.
async fn load_and_serve(
    process: &ServiceProcess,
    args: Arc<Up>,
    settings: &GatewaySettings,
    is_quiet: bool,
) -> Result<Ended> {
    let ready_file = args.ready_file.as_deref().map(ReadyFile::prepare).transpose()?;

    // A download blocks its thread, and must not delay a shutdown.
    let opening = spawn_blocking({
        let args = Arc::clone(&args);
        let models = settings.models.clone();
        move || open_models(&args, &models)
    });
    let ClusterModels { workers, served } = tokio::select! {
        opened = opening => opened??,
        () = process.shutdown.begun() => return Ok(Ended::Finished),
    };

    let listen = &settings.listen;
    let network = settings.client_network()?;
    // Find out if the port is in use before loading the weights.
    drop(network.listen(listen).await.with_context(|| format!("cannot listen on {listen}"))?);

    process.adapt_to(workers.iter().flatten());
    let options = settings.options_for(served);
    let (mut cluster, counters) = InProcessCluster::start(workers, options).await?;

    let health = Health::new().await;
    let address = Arc::<OnceLock<String>>::default();
    let redirects = http::redirect_to_status_page(settings.tls.is_some(), Arc::clone(&address));
    process.open_admin_port(&settings.http, &health, redirects).await?;

    // The port for clients opens only when a replica is ready.
    let progress = is_quiet.then(|| show_loading(counters));
    tokio::select! {
        ready = cluster.ready() => ready?,
        () = process.shutdown.begun() => return Ok(Ended::Finished),
    }
    drop(progress);
    let listener = network.listen(listen).await.with_context(|| format!("cannot listen on {listen}"))?;
    address.get_or_init(|| listener.address().to_owned());

    let gateway = cluster.gateway();
    announce(&gateway, &listener, &health).await;
    let greeting = Greeting::new(settings, listener.address(), args.output_kind);
    greeting.log();
    match &ready_file {
        Some(file) => file.write(&greeting.url)?,
        None if is_quiet => greeting.print(),
        None => {}
    }

    let server = network.server(settings.connections);
    let ended = tokio::select! {
        served = serve(&gateway, server, listener, health, process.shutdown.clone()) => served?,
        error = cluster.failed() => return Err(error.into()),
    };

    // The gateway has finished the accepted requests or given them up.
    Ok(ended.and(cluster.leave().await?))
}

/// Merges the settings file and the flags, which take precedence.
fn load_settings(args: &Up, log: Option<&str>) -> Result<GatewaySettings> {
    let mut settings: GatewaySettings = args.config.as_deref().map(load_file).transpose()?.unwrap_or_default();
    apply_addresses(&mut settings, args);
    super::apply_model_flags(&mut settings, args.config.as_deref(), args.served(), &args.judges)?;
    super::apply_flag(&mut settings.telemetry.log, log.map(str::to_owned));
    super::apply_flag(&mut settings.dialects.missing, args.missing.reward);
    super::apply_keys_flag(&mut settings, args.keys.as_ref());
    settings.messages = args.messages.options().or(settings.messages);
    settings.samples.keep |= args.samples.keep_samples;

    settings.check()?;
    ensure!(!settings.keys.registry, "keys.registry: assay up keeps its registry in memory, use keys.file instead");
    ensure!(
        settings.shards == ShardConnections::default(),
        "shards: assay up connects to its shards in memory, remove this section"
    );
    Ok(settings)
}

/// Sets the addresses of both ports.
fn apply_addresses(settings: &mut GatewaySettings, args: &Up) {
    super::apply_flag(&mut settings.listen, args.listen.clone());
    if let Some(port) = args.port {
        let host = settings.listen.rsplit_once(':').map_or(settings.listen.as_str(), |(host, _)| host);
        settings.listen = format!("{host}:{port}");
    }

    let defaults = GatewaySettings::default();
    let may_have_neighbors = (args.port.is_some() || args.ready_file.is_some()) && settings.listen != defaults.listen;
    if may_have_neighbors && settings.http == defaults.http {
        ANY_LOCAL_PORT.clone_into(&mut settings.http);
    }
    super::apply_flag(&mut settings.http, args.http.clone());
}

/// Locates the models, and reads their small files.
fn open_models(args: &Up, models: &[ServedSettings]) -> Result<ClusterModels> {
    let longest = models.iter().filter_map(|model| model.max_length).max();
    // scores depend on the length of truncation, so it does not follow the steps that are chosen
    let default_length = step_tokens(args.max_batch_tokens, longest).get();
    plan_with_steps(args.max_batch_tokens, longest, |step_tokens| {
        open_with_steps(args, models, step_tokens, default_length)
    })
}

/// Does the same for steps of this size. Models without a `max_length` truncate to at most `default_length`.
fn open_with_steps(
    args: &Up,
    models: &[ServedSettings],
    step_tokens: NonZeroUsize,
    default_length: usize,
) -> Result<ClusterModels> {
    let replicas = replica_specs(args, models, step_tokens)?;
    let hub = args.hub.options();
    let open = |(index, model): (usize, &ServedSettings)| {
        let spec = model.spec().with_output(args.output_kind.for_judge(model.has_judge())?.into());
        Ok(engine::open_for_replicas(&spec, &hub, replicas.iter().map(|worker| &worker[index]))?)
    };
    let opened = models.iter().enumerate().map(open).collect::<Result<Vec<_>>>()?;

    let mut served = Vec::new();
    for (settings, model) in models.iter().zip(&opened) {
        let mut model = model.serve(settings.served_spec(default_length))?;
        model.lengths.required = model.lengths.required.min(step_tokens.get());
        served.push(model);
    }

    let mut workers = Vec::new();
    for worker in &replicas {
        let hosted = opened.iter().zip(worker).map(|(model, replica)| model.host(replica, &hub));
        workers.push(hosted.collect::<Result<Vec<_>, _>>()?);
    }
    weights_options(args).place(workers.iter_mut().flatten().filter_map(|model| model.configured.as_mut()))?;
    for hosted in &workers {
        memory::check_models_fit(hosted.iter().filter_map(|model| model.configured.as_ref()))?;
    }

    let all: Vec<_> = workers.iter().flatten().filter_map(|model| model.configured.as_ref()).collect();
    memory::check_prefix_caches_fit(all.iter().copied())?;
    for worker in &all {
        let model = served.iter().find(|model| model.name == worker.model);
        check_holds(model.map_or(0, |model| model.lengths.default), worker, &all)?;
    }

    Ok(ClusterModels { workers, served })
}

fn weights_options(args: &Up) -> WeightsOptions {
    WeightsOptions { memory: args.compute.weights_memory.unwrap_or(WeightsMemory::Auto), replicas: args.replicas.get() }
}

/// Divides the devices and threads among the workers, one for each replica. Returns each worker's replica of each model,
/// after a check of its devices.
fn replica_specs(args: &Up, models: &[ServedSettings], step_tokens: NonZeroUsize) -> Result<Vec<Vec<ReplicaSpec>>> {
    let to_shard_model =
        |model: &ServedSettings| Ok(model.to_shard_model(args.output_kind.for_judge(model.has_judge())?));
    let mut models = models.iter().map(to_shard_model).collect::<Result<Vec<_>>>()?;
    if let Some(file) = &args.known_answers {
        let [model] = &mut models[..] else {
            bail!("--known-answers is for one model: put a known_answers.jsonl into the folder of each instead");
        };
        model.known_answers = Some(file.clone());
    }

    let threads = NonZeroUsize::new(threads_or_cores(args.threads) / args.replicas).unwrap_or(NonZeroUsize::MIN);
    let ranks = args.tensor_parallel.get();
    let devices = args.compute.device.clone().unwrap_or_default().per_replica(args.replicas.get(), ranks)?;

    let hub = args.hub.options();
    let mut workers = Vec::new();
    for (number, device) in devices.into_iter().enumerate() {
        let worker = ShardSettings {
            models: models.clone(),
            replica: format!("replica-{number}"),
            tensor_parallel: args.tensor_parallel,
            device,
            dtype: args.compute.dtype,
            gpu: args.compute.gpu,
            threads: Some(threads),
            max_batch_tokens: step_tokens,
            weights_memory: weights_options(args).memory,
            prefix_cache: args.compute.prefix_cache.unwrap_or_default(),
            share_prefixes: args.share_prefixes,
            permitted_sources: args.permitted_sources.clone(),
            ..ShardSettings::default()
        };
        let mut replicas =
            worker.per_model().iter().map(|model| model.replica_spec(&hub)).collect::<Result<Vec<_>>>()?;
        for replica in &mut replicas {
            replica.weights = weights_options(args);
            // the program that has started the server may be a trainer, which loads its own model afterwards
            replica.prefix_cache.expects_neighbor = args.exit_with_stdin;
        }
        workers.push(replicas);
    }
    Ok(workers)
}
