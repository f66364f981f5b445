//! `assay up --cluster`: runs a gateway and replicas as a node of a job.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use anyhow::{Result, ensure};
use assembly::InProcessCluster;
use runtime::net::Listener;
use runtime::{Ended, Health, http};

use super::job_rewards::check_same_rewards;
use super::models::open_models;
use super::parent::ReadyFile;
use crate::launch::Node;
use crate::serve::ServiceProcess;
use crate::serve::args::Up;
use crate::serve::gateway::{announce, serve};
use crate::settings::GatewaySettings;

/// Serves until the shutdown, and leaves the reason of a failure for `assay wait`.
pub(super) async fn run(process: &ServiceProcess, args: Arc<Up>, settings: GatewaySettings) -> Result<Ended> {
    process.shutdown.ignore_repeated_sigterm();
    warn_of_few_cores(args.replicas.count.get().saturating_mul(args.replicas.tensor_parallel.get()));

    let (mut node, listener) = Node::announce(&args.job, args.port, args.replicas.count.get()).await?;
    let ended = join_and_serve(process, args, settings, &mut node, listener).await;
    node.leave(ended.as_ref().err()).await;
    ended
}

/// Warns unless each rank has a core, and a single rank leaves one to the gateway. Slurm's default is one in all.
fn warn_of_few_cores(ranks: usize) {
    let needed = ranks.max(2);
    if let Ok(cores) = std::thread::available_parallelism()
        && cores.get() < needed
    {
        tracing::warn!(
            "too few cores: this node may use {cores}, but its gateway and its ranks need at least {needed}: request \
             more, with Slurm by --cpus-per-task of both sbatch and srun"
        );
    }
}

async fn join_and_serve(
    process: &ServiceProcess,
    args: Arc<Up>,
    mut settings: GatewaySettings,
    node: &mut Node,
    listener: Listener,
) -> Result<Ended> {
    let ready_file = args.ready_file.as_deref().map(ReadyFile::prepare).transpose()?;
    let membership = tokio::select! {
        joined = node.join(&args.job, &mut settings, &process.shutdown) => joined?,
        () = process.shutdown.begun() => return Ok(Ended::Finished),
    };
    let models = tokio::select! {
        opened = open_models(Arc::clone(&args), settings.catalog().weights(), settings.name.clone()) => opened?,
        () = process.shutdown.begun() => return Ok(Ended::Finished),
    };
    ensure!(!models.workers.is_empty(), "engines compute all models, so a node has no work: leave out --cluster");
    check_same_rewards(node, &args, &settings, &models)?;

    process.adapt_to(models.workers.iter().flatten());
    let options = settings.options_for(models.served)?;
    let (mut cluster, _) = InProcessCluster::join(models.workers, options, membership.peers).await?;

    let health = Health::with_services(::gateway::SERVICES).await;
    let redirects = http::redirect_to_status_page(false, OnceLock::from(listener.address().to_owned()).into());
    process.open_admin_port(&settings.http, &health, redirects).await?;

    // The gateway serves before the replicas of this node do: other nodes have some, or the model must be woken.
    let gateway = cluster.gateway();
    announce(&gateway, &listener, &health).await;
    let url = format!("http://{}", listener.address());
    let report_readiness = async {
        gateway.observer().until(true).await;
        ready_file.iter().try_for_each(|file| file.write(&url))?;
        std::future::pending::<Result<Infallible>>().await
    };

    let network = settings.client_network()?;
    let public = serve(&gateway, network.server(settings.connections), listener, health, process.shutdown.clone());
    let local = async {
        let Some((listener, key)) = membership.local_port else { return Ok(()) };
        let server = network.server(settings.connections);
        anyhow::Ok(gateway.serve_authorized(server, listener, format!("Bearer {key}").parse()?).await?)
    };
    let (ended, ()) = tokio::select! {
        served = async { tokio::try_join!(public, local) } => served?,
        error = cluster.failed() => return Err(error.into()),
        Err(error) = report_readiness => return Err(error),
    };
    Ok(ended.and(cluster.leave().await?))
}
