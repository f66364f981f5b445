//! `assay gateway`: runs a gateway of a cluster.

use std::process::ExitCode;
use std::sync::OnceLock;

use anyhow::{Context as _, Result};
use gateway::{Gateway, Observer};
use runtime::net::Listener;
use runtime::server::Server;
use runtime::{Ended, Health, Shutdown, http};
use tonic::service::Routes;

use super::ServiceProcess;
use super::args;
use crate::settings::{GatewaySettings, Settings as _};

/// Runs the command.
pub(crate) fn run(args: &args::Gateway, log: Option<&str>) -> Result<ExitCode> {
    let settings = load_settings(args, log)?;
    let process = ServiceProcess::start("assay-gateway", &settings.telemetry)?;

    process.run(async |process| {
        let options = settings.options(&args.hub.options())?;
        let client_network = settings.client_network()?;
        let shard_network = settings.shard_network()?;
        super::warn_of_exposures(settings.registry.exposure().into_iter().chain(settings.exposure()));
        let registry = settings.registry.connect().await?;

        let listener = client_network.listen(&settings.listen).await;
        let listener = listener.with_context(|| format!("cannot listen on {}", settings.listen))?;
        let gateway = Gateway::start(options, registry, shard_network)?;

        let health = Health::new().await;
        let redirects =
            http::redirect_to_status_page(settings.tls.is_some(), OnceLock::from(listener.address().to_owned()).into());
        process.open_admin_port(&settings.http, &health, redirects).await?;

        announce(&gateway, &listener, &health).await;
        let server = client_network.server(settings.connections);
        serve(&gateway, server, listener, health, process.shutdown.clone()).await
    })
}

/// Merges the settings file and the flags, which take precedence.
pub(crate) fn load_settings(args: &args::Gateway, log: Option<&str>) -> Result<GatewaySettings> {
    let mut settings = args.settings.apply_to(args.config.as_deref())?;
    super::apply_flag(&mut settings.models, args.served.clone().map(|served| vec![served]));
    super::apply_flag(&mut settings.telemetry.log, log.map(str::to_owned));
    super::apply_keys_flag(&mut settings, args.keys.as_ref());
    settings.messages = args.messages.options().or(settings.messages);

    settings.check()?;
    Ok(settings)
}

/// Reports the readiness, and logs the address and the routes.
pub(super) async fn announce(gateway: &Gateway, listener: &Listener, health: &Health) {
    set_readiness(health, gateway.observer().is_ready()).await;
    tracing::info!(address = listener.address(), "the gateway serves");
    for dialect in gateway.dialects() {
        tracing::info!("{dialect}");
    }
}

/// Serves clients until the shutdown, then finishes the accepted requests.
pub(super) async fn serve(
    gateway: &Gateway,
    server: Server,
    listener: Listener,
    health: Health,
    shutdown: Shutdown,
) -> Result<Ended> {
    let tracker = tokio::spawn(track_readiness(gateway.observer(), health.clone(), shutdown.clone()));
    let routes = Routes::new(health.service());
    let served = gateway.serve(server, routes, listener, shutdown.token()).await;
    tracker.abort();

    served.context("the gateway stopped")
}

/// Updates the readiness: true while a replica accepts work and no shutdown has begun.
async fn track_readiness(observer: Observer, health: Health, shutdown: Shutdown) {
    loop {
        let is_ready = observer.is_ready();
        set_readiness(&health, is_ready).await;
        tokio::select! {
            () = observer.until(!is_ready) => {}
            () = shutdown.begun() => return health.set_unready("draining").await,
        }
    }
}

async fn set_readiness(health: &Health, is_ready: bool) {
    if is_ready {
        health.set_ready(true).await;
    } else {
        health.set_unready("no replica is ready").await;
    }
}
