//! `assay up`: runs a gateway and replicas in one process, and serves clients over the network.

use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};

use anyhow::{Context as _, Result, ensure};
use engine::{HostedModel, InProcessCluster, Purpose, check_available, memory};
use gateway::ServedModel;
use runtime::{Ended, Health, http};

use super::ServiceProcess;
use super::args::Up;
use super::gateway::serve;
use crate::args::check_fits_in_step;
use crate::settings::{
    GatewaySettings, RegistrySettings, ServedSettings, Settings as _, ShardConnections, ShardSettings, threads_or_cores,
};

/// The models of the cluster, opened but without their weights.
struct ClusterModels {
    /// The models of each worker. A worker has the devices of one replica, and hosts all models.
    workers: Vec<Vec<HostedModel>>,
    /// The models as the gateway serves them.
    served: Vec<ServedModel>,
}

/// Runs the command.
pub(crate) fn run(args: &Up, log: Option<&str>) -> Result<ExitCode> {
    let settings = load_settings(args, log)?;
    let process = ServiceProcess::start("assay-up", &settings.telemetry)?;
    if settings.registry != RegistrySettings::default() {
        tracing::warn!("[registry] in the settings is ignored: assay up keeps its registry in memory");
    }
    super::warn_of_exposures(settings.exposure());

    process.run(async |process| {
        let ClusterModels { workers, served } = open_models(args, &settings.models)?;
        let listen = &settings.listen;
        let network = settings.client_network()?;
        // Find out if the port is in use before loading the weights.
        drop(network.listen(listen).await.with_context(|| format!("cannot listen on {listen}"))?);
        let (mut cluster, _) = InProcessCluster::start(workers, settings.options_for(served)).await?;

        let health = Health::new().await;
        let address = Arc::<OnceLock<String>>::default();
        let redirects = http::redirect_to_status_page(settings.tls.is_some(), Arc::clone(&address));
        process.open_admin_port(&settings.http, &health, redirects).await?;

        // The port for clients opens only when a replica is ready.
        tokio::select! {
            ready = cluster.ready() => ready?,
            () = process.shutdown.begun() => return Ok(Ended::Finished),
        }
        let listener = network.listen(listen).await.with_context(|| format!("cannot listen on {listen}"))?;
        address.get_or_init(|| listener.address().to_owned());

        let gateway = cluster.gateway();
        let server = network.server(settings.connections);
        let ended = tokio::select! {
            served = serve(&gateway, server, listener, health, process.shutdown.clone()) => served?,
            error = cluster.failed() => return Err(error.into()),
        };

        // The gateway has finished the accepted requests or given them up.
        Ok(ended.and(cluster.leave().await?))
    })
}

/// Merges the settings file and the flags, which take precedence.
fn load_settings(args: &Up, log: Option<&str>) -> Result<GatewaySettings> {
    let mut settings: GatewaySettings =
        args.config.as_deref().map(runtime::config::load).transpose()?.unwrap_or_default();
    super::apply_flag(&mut settings.listen, args.listen.clone());
    super::apply_flag(&mut settings.http, args.http.clone());
    super::apply_flag(&mut settings.models, args.served.clone().map(|served| vec![served]));
    super::apply_flag(&mut settings.telemetry.log, log.map(str::to_owned));
    super::apply_keys_flag(&mut settings, args.keys.as_ref());
    settings.messages = args.messages.options().or(settings.messages);

    settings.check()?;
    ensure!(!settings.keys.registry, "keys.registry: assay up keeps its registry in memory, use keys.file instead");
    ensure!(
        settings.shards == ShardConnections::default(),
        "shards: assay up connects to its shards in memory, remove this section"
    );
    Ok(settings)
}

/// Locates the models, and reads their small files.
fn open_models(args: &Up, models: &[ServedSettings]) -> Result<ClusterModels> {
    let worker_settings = worker_settings(args, models)?;
    let hub = args.hub.options();
    let open = |model: &ServedSettings| {
        engine::open(&model.spec().with_output(args.output_kind.into()), &hub, Purpose::Compute)
    };
    let opened = models.iter().map(open).collect::<Result<Vec<_>, _>>()?;

    let mut workers = Vec::new();
    for worker in &worker_settings {
        let mut hosted = Vec::new();
        for (settings, model) in worker.per_model().iter().zip(&opened) {
            hosted.push(model.host(&settings.replica_spec()?, &hub)?);
        }
        workers.push(hosted);
    }
    for hosted in &workers {
        memory::check_models_fit(hosted.iter().map(|(options, _)| options))?;
    }

    let step_tokens = args.max_batch_tokens.get();
    let mut served = Vec::new();
    for (settings, model) in models.iter().zip(&opened) {
        let model = model.serve(settings.served_spec(step_tokens))?;
        check_fits_in_step(model.max_length, step_tokens)?;
        served.push(model);
    }

    Ok(ClusterModels { workers, served })
}

/// Divides the devices and threads among the workers, one for each replica. Each worker hosts all models.
fn worker_settings(args: &Up, models: &[ServedSettings]) -> Result<Vec<ShardSettings>> {
    let models: Vec<_> = models.iter().map(|model| model.to_shard_model(args.output_kind)).collect();
    let threads = NonZeroUsize::new(threads_or_cores(args.threads) / args.replicas).unwrap_or(NonZeroUsize::MIN);
    let ranks = args.tensor_parallel.get();
    let devices = args.compute.device.clone().unwrap_or_default().per_replica(args.replicas.get(), ranks)?;

    let mut workers = Vec::new();
    for (number, device) in devices.into_iter().enumerate() {
        check_available(&device.computes(args.compute.dtype, ranks, args.max_batch_tokens.get())?)?;
        workers.push(ShardSettings {
            models: models.clone(),
            replica: format!("replica-{number}"),
            tensor_parallel: args.tensor_parallel,
            device,
            dtype: args.compute.dtype,
            threads: Some(threads),
            max_batch_tokens: args.max_batch_tokens,
            ..ShardSettings::default()
        });
    }
    Ok(workers)
}
