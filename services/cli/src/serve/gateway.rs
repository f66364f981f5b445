//! `assay gateway`: runs a gateway of a cluster.

use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context as _, Result};
use gateway::{Gateway, Observer, Readiness};
use runtime::net::Listener;
use runtime::server::Server;
use runtime::{Ended, Health, Shutdown, http};
use tokio::time::timeout;
use tonic::service::Routes;

use super::ServiceProcess;
use super::args;
use crate::settings::GatewaySettings;

/// Interval at which the readiness is checked while no replica starts or stops to accept work.
const READINESS_INTERVAL: Duration = Duration::from_millis(200);
/// The same while the gateway may turn out to be cut off.
const CONNECTING_INTERVAL: Duration = Duration::from_millis(20);

/// Runs the command.
pub(crate) fn run(args: &args::Gateway, log: Option<&str>) -> Result<ExitCode> {
    let settings = load_settings(args, log)?;
    let process = ServiceProcess::start("assay-gateway", &settings.telemetry)?;

    process.run(async |process| {
        let client_network = settings.client_network()?;
        let shard_network = settings.shard_network()?;
        settings.catalog().warn_of_files();
        super::warn_of_exposures(settings.registry.exposure().into_iter().chain(settings.exposure()));
        let registry = settings.registry.connect().await?;
        let options = settings.options(&args.hub.options(), &registry).await?;

        let listener = client_network.listen(&settings.listen).await;
        let listener = listener.with_context(|| format!("cannot listen on {}", settings.listen))?;
        let gateway = Gateway::start(options, registry, shard_network)?;

        let health = Health::with_services(gateway::SERVICES).await;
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
    args.gateway.apply_to(&mut settings, &args.hub, log)?;
    Ok(settings)
}

/// Reports the readiness, and logs the address and the routes.
pub(super) async fn announce(gateway: &Gateway, listener: &Listener, health: &Health) {
    set_readiness(health, &gateway.observer().readiness().await, false).await;
    tracing::info!(address = listener.address(), "the gateway serves");
    for dialect in gateway.dialects() {
        tracing::debug!("{dialect}");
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

/// Updates the readiness until the shutdown begins.
async fn track_readiness(observer: Observer, health: Health, shutdown: Shutdown) {
    let mut was_ready = false;
    loop {
        was_ready |= health.unready().await.is_none();
        let readiness = observer.readiness().await;
        set_readiness(&health, &readiness, was_ready).await;

        let interval = if readiness == Readiness::Connecting { CONNECTING_INTERVAL } else { READINESS_INTERVAL };
        tokio::select! {
            _ = timeout(interval, observer.until(readiness != Readiness::Scoring)) => {}
            () = shutdown.begun() => return health.set_unready("draining").await,
        }
    }
}

async fn set_readiness(health: &Health, readiness: &Readiness, was_ready: bool) {
    match readiness {
        Readiness::Scoring => health.set_ready(true).await,
        Readiness::Queueing => health.set_queueing().await,
        // A gateway stays ready when its replicas die. A new one that cannot reach them must not replace one that can.
        Readiness::Connecting if was_ready => health.set_queueing().await,
        Readiness::Connecting => health.set_unready("no replica is ready: connecting to them").await,
        Readiness::CutOff => health.set_unready("no replica is ready: only other gateways reach them").await,
        Readiness::Refused(reason) => health.set_unready(&format!("no replica is ready: {reason}")).await,
        Readiness::Starting => health.set_unready("waiting for the registry").await,
    }
}
