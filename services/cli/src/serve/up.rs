//! `assay up`: runs a gateway and replicas in one process, and serves clients over the network.

use std::process::ExitCode;
use std::sync::{Arc, OnceLock};

use anyhow::{Context as _, Result, ensure};
use engine::{HostedModel, InProcess, OpenModel, Purpose, check_available, memory};
use gateway::ServedModel;
use runtime::{Ended, Health, http};

use super::ServiceProcess;
use super::args::Up;
use super::gateway::serve;
use crate::settings::{
    Devices, GatewaySettings, RegistrySettings, ServedSettings, Settings as _, ShardConnections, ShardSettings,
    threads_or_cores,
};

/// Runs the command.
pub(crate) fn run(args: &Up, log: Option<&str>) -> Result<ExitCode> {
    let settings = settings(args, log)?;
    let process = ServiceProcess::start("assay-up", &settings.telemetry)?;
    if settings.registry != RegistrySettings::default() {
        tracing::warn!("[registry] in the settings is ignored: assay up keeps its registry in memory");
    }
    super::warn_of(settings.exposure());
    process.run(async |process| {
        let (workers, served) = models(args, &settings.models)?;
        let (listen, public) = (&settings.listen, settings.public()?);
        // find out if the port is in use before loading the weights
        drop(public.listen(listen).await.with_context(|| format!("cannot listen on {listen}"))?);
        let (mut cluster, _) = InProcess::start(workers, settings.options_for(served)).await?;
        let health = Health::new().await;
        let address = Arc::<OnceLock<String>>::default();
        let moved = http::moved(settings.tls.is_some(), Arc::clone(&address));
        process.http(&settings.http, &health, moved).await?;
        tokio::select! {
            ready = cluster.ready() => ready?,
            () = process.shutdown.begun() => return Ok(Ended::Finished),
        }
        let listener = public.listen(listen).await.with_context(|| format!("cannot listen on {listen}"))?;
        address.get_or_init(|| listener.address().to_owned());
        let (gateway, server) = (cluster.gateway(), public.server(settings.connections));
        let ended = tokio::select! {
            served = serve(&gateway, server, listener, (health, process.shutdown.clone())) => served?,
            error = cluster.failed() => return Err(error.into()),
        };
        // the gateway has finished the accepted requests or given them up
        Ok(ended.and(cluster.leave().await?))
    })
}

/// Merges the settings file and the flags, which take precedence.
fn settings(args: &Up, log: Option<&str>) -> Result<GatewaySettings> {
    let mut settings: GatewaySettings =
        args.config.as_deref().map(runtime::config::load).transpose()?.unwrap_or_default();
    super::set(&mut settings.listen, args.listen.clone());
    super::set(&mut settings.http, args.http.clone());
    super::set(&mut settings.models, args.served.clone().map(|served| vec![served]));
    super::set(&mut settings.telemetry.log, log.map(str::to_owned));
    super::set_keys(&mut settings, args.keys.as_ref());
    settings.check()?;
    ensure!(!settings.keys.registry, "keys.registry: assay up keeps its registry in memory, use keys.file instead");
    ensure!(
        settings.shards == ShardConnections::default(),
        "shards: assay up connects to its shards in memory, remove this section"
    );
    Ok(settings)
}

/// The replicas of each part of the devices, and the models as the gateway serves them.
type UpModels = (Vec<Vec<HostedModel>>, Vec<ServedModel>);

/// Locates the models, and reads their small files.
fn models(args: &Up, served: &[ServedSettings]) -> Result<UpModels> {
    let replicas = replicas(args, served)?;
    let hub = args.hub.options();
    let open = |model: &ServedSettings| {
        engine::open(&model.spec().with_output(args.output_kind.into()), &hub, Purpose::Compute)
    };
    let models = served.iter().map(open).collect::<Result<Vec<_>, _>>()?;

    let host = |(settings, model): (&ShardSettings, &OpenModel)| Ok(model.host(&settings.replica_spec()?, &hub)?);
    let workers = |replica: &ShardSettings| replica.each().iter().zip(&models).map(host).collect();
    let workers = replicas.iter().map(workers).collect::<Result<Vec<Vec<_>>>>()?;
    workers.iter().try_for_each(|models| memory::plan(models.iter().map(|(options, _)| options)))?;

    let step = args.max_batch_tokens.get();
    let serve = |(settings, model): (&ServedSettings, &OpenModel)| {
        let served = model.serve(settings.served(step))?;
        let longest = served.max_length;
        ensure!(longest <= step, "--max-length {longest} needs --max-batch-tokens {longest} or more, but it is {step}");
        Ok(served)
    };
    Ok((workers, served.iter().zip(&models).map(serve).collect::<Result<_>>()?))
}

/// Returns the settings of each part of the devices. All of them serve all models.
fn replicas(args: &Up, served: &[ServedSettings]) -> Result<Vec<ShardSettings>> {
    let models: Vec<_> = served.iter().map(|model| model.on_shards(args.output_kind)).collect();
    let threads = threads_or_cores(args.threads) / args.replicas;
    let (ranks, step_tokens) = (args.tensor_parallel.get(), args.max_batch_tokens.get());
    let devices = args.compute.device.clone().unwrap_or_default();
    let devices = devices.of_replicas(args.replicas.get(), ranks)?;
    let replica = |(number, device): (usize, Devices)| {
        check_available(&device.computes(args.compute.dtype, ranks, step_tokens)?)?;
        Ok(ShardSettings {
            models: models.clone(),
            replica: format!("replica-{number}"),
            tensor_parallel: args.tensor_parallel,
            device,
            dtype: args.compute.dtype,
            threads: threads.try_into().ok().or(Some(std::num::NonZeroUsize::MIN)),
            max_batch_tokens: args.max_batch_tokens,
            ..ShardSettings::default()
        })
    };
    devices.into_iter().enumerate().map(replica).collect()
}
