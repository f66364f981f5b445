//! `assay shard`: runs a worker of a replica.

use std::net::SocketAddr;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use assembly::memory;
use runtime::Health;
use runtime::axum::Router;
use runtime::net::is_loopback;
use shard::{Host, VersionStates};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::service::Routes;

use super::{ServiceProcess, args};
use crate::address;
use crate::settings::{Settings as _, ShardSettings};

/// Runs the command.
pub(crate) fn run(args: &args::Shard, log: Option<&str>) -> Result<ExitCode> {
    let settings = load_settings(args, log)?;
    let process = ServiceProcess::start("assay-shard", &settings.telemetry)?;

    process.run(async |process| {
        let hub = args.hub.options();
        let per_model = settings.per_model();
        let replicas = per_model.iter().map(|model| model.replica_spec(&hub)).collect::<Result<Vec<_>>>()?;

        let network = settings.tls.network()?;
        settings.catalog.warn_of_files();
        super::warn_of_exposures(settings.registry.exposure().into_iter().chain(settings.exposure()));
        let registry = settings.registry.connect().await?;

        let mut models = Vec::new();
        for ((model, replica), served) in per_model.iter().zip(&replicas).zip(settings.weights()) {
            let record = shard::read_record(&registry, &replica.model).await;
            models.push(served.locate_error(assembly::host_in_cluster(&model.spec(), &hub, replica, &record))?);
        }
        settings.weights_options().place(models.iter_mut().filter_map(|model| model.configured.as_mut()))?;
        process.adapt_to(&models);
        let configured = || models.iter().filter_map(|model| model.configured.as_ref());
        memory::check_models_fit(configured())?;
        memory::check_prefix_caches_fit(configured())?;

        let listener = network.listen(&settings.listen).await;
        let listener = listener.with_context(|| format!("cannot listen on {}", settings.listen))?;
        tracing::info!(address = listener.address(), replica = settings.replica, "the worker loads its model");
        let address = registered_address(&settings, listener.address().parse()?);
        for model in &mut models {
            model.options.advertise = Some(address.clone());
        }
        if settings.tls.server.is_some() && settings.ranks().len() < settings.tensor_parallel.get() {
            tracing::warn!("tls does not protect the all-reduce between workers: keep them on a private network");
        }

        let health = Health::new().await;
        process.open_admin_port(&settings.http, &health, Router::new()).await?;

        let hosts = Host::for_models(models, &registry, &network);
        let tracker = hosts.first().map(|host| tokio::spawn(track_readiness(host.states(), health.clone())));
        let served = Host::run(hosts, listener, Routes::new(health.service()), process.shutdown.token()).await;
        tracker.iter().for_each(JoinHandle::abort);
        Ok(served?)
    })
}

/// Returns the address for the registry, and warns if other machines of the cluster cannot use it.
fn registered_address(settings: &ShardSettings, bound: SocketAddr) -> String {
    let address = address::advertised(settings.advertise.as_deref(), bound, &settings.registry.endpoints);
    if is_loopback(&address) && settings.registry.remote_endpoints().next().is_some() {
        tracing::warn!(address, "gateways on other machines cannot reach this worker: set --listen or --advertise");
    }
    address
}

/// Merges the settings file and the flags, which take precedence.
pub(crate) fn load_settings(args: &args::Shard, log: Option<&str>) -> Result<ShardSettings> {
    let mut settings = args.settings.apply_to(args.config.as_deref())?;
    super::apply_flag(&mut settings.telemetry.log, log.map(str::to_owned));
    settings.read_rewards()?;
    settings.check()?;

    // The position of a pod sets the ranks, so they are checked again.
    let settings = settings.with_pod_position(&std::env::vars().collect())?;
    settings.check()?;
    Ok(settings)
}

/// Updates the readiness: true while the served version of each model takes part in an epoch.
async fn track_readiness(mut states: watch::Receiver<VersionStates>, health: Health) {
    loop {
        let reason = states.borrow_and_update().unready_reason();
        match reason {
            None => health.set_ready(true).await,
            Some(reason) => health.set_unready(&reason).await,
        }

        if states.changed().await.is_err() {
            return;
        }
    }
}
