//! `assay up`: runs a gateway and replicas in one process, and serves clients over the network.

mod greeting;
mod job_rewards;
mod models;
mod node;
mod parent;

use std::io::{self, IsTerminal as _};
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};

use anyhow::{Context as _, Result, ensure};
use assembly::InProcessCluster;
use runtime::telemetry::{Format, Telemetry};
use runtime::{Ended, Health, http};

use self::greeting::Greeting;
use self::models::open_models;
use self::parent::ReadyFile;
use super::ServiceProcess;
use super::args::Up;
use super::gateway::{announce, serve};
use crate::cluster_plan::ClusterPlan;
use crate::score::show_loading;
use crate::settings::{GatewaySettings, RegistrySettings, Settings as _, ShardConnections};

/// The address of the admin port for a server that may run beside others.
const ANY_LOCAL_PORT: &str = "127.0.0.1:0";

/// Runs the command.
pub(crate) fn run(args: Up, log: Option<&str>) -> Result<ExitCode> {
    let mut settings = load_settings(&args, log)?;
    let is_node = args.job.cluster.is_some();
    // A program, or a person who has set up the log, gets all of it.
    let is_quiet =
        !is_node && io::stderr().is_terminal() && log.is_none() && settings.telemetry == Telemetry::default();
    if is_quiet {
        settings.telemetry = Telemetry { log: "warn".to_owned(), format: Format::Brief, otlp: None };
    }

    let process = ServiceProcess::start("assay-up", &settings.telemetry)?;
    settings.catalog().warn_of_files();
    if args.exit_with_stdin {
        parent::shut_down_with_stdin(process.shutdown.clone())?;
    }

    if is_node {
        return process.run(async |process| node::run(process, Arc::new(args), settings).await);
    }

    if settings.registry != RegistrySettings::default() {
        tracing::warn!("[registry] in the settings is ignored: assay up keeps its registry in memory");
    }
    super::warn_of_exposures(settings.exposure());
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

    let ClusterPlan { workers, served, .. } = tokio::select! {
        opened = open_models(Arc::clone(&args), settings.catalog().weights(), "replica".to_owned()) => opened?,
        () = process.shutdown.begun() => return Ok(Ended::Finished),
    };

    let listen = &settings.listen;
    let network = settings.client_network()?;
    // Find out if the port is in use before loading the weights.
    drop(network.listen(listen).await.with_context(|| format!("cannot listen on {listen}"))?);

    process.adapt_to(workers.iter().flatten());
    let options = settings.options_for(served)?;
    let (mut cluster, counters) = InProcessCluster::start(workers, options).await?;

    let health = Health::with_services(::gateway::SERVICES).await;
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
        None if is_quiet => greeting.print(process.dtype_hint.get().map(String::as_str)),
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
    let mut settings = GatewaySettings::load(args.config.as_deref())?;
    apply_addresses(&mut settings, args);
    if !args.rewards.is_empty() {
        settings.rewards.clone_from(&args.rewards);
    }
    args.gateway.apply_to(&mut settings, &args.hub, log)?;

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
    if args.job.cluster.is_some() && settings.http == defaults.http {
        // the admin port asks for no key
        "none".clone_into(&mut settings.http);
    } else if may_have_neighbors && settings.http == defaults.http {
        ANY_LOCAL_PORT.clone_into(&mut settings.http);
    }
    super::apply_flag(&mut settings.http, args.http.clone());
}
