//! `assay wait`: waits for the replicas of a job's cluster, and prints the way in.

use std::io::{self, Write as _};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use client::{Endpoint, Endpoints};
use runtime::Network;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::{Code, Status};

use super::folder::JobFolder;
use super::job_file::{JOB_FILE, JobFile};
use super::presence::{NodeState, SeenNode, list_nodes};
use crate::args::parse_duration;
use crate::connection;
use crate::screen::{self, shell_word};

/// Wait for the cluster of a job, and print its URLs and its key
///
///     srun assay up MODEL --device cuda --replicas 8 --cluster "$PWD/job-$SLURM_JOB_ID" &
///     eval "$(assay wait "$PWD/job-$SLURM_JOB_ID" --replicas 16)"
///
/// This sets ASSAY_URL and ASSAY_API_KEY, which commands and the Python client read. It fails if a
/// node ends with an error before enough replicas are ready. The output is then `false`, so that
/// `eval` fails too. A model that sleeps counts as ready.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Wait {
    /// Folder that the nodes have as --cluster
    #[arg(value_name = "DIR")]
    folder: PathBuf,

    /// Number of replicas that must be ready, over all nodes
    #[arg(long, default_value = "1", value_name = "N")]
    replicas: NonZeroU32,

    /// Time after which to give up
    #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = parse_duration)]
    timeout: Duration,

    /// Print a JSON object with urls and api_key
    #[arg(long)]
    json: bool,
}

/// The gateways that answer.
#[derive(Default, Serialize)]
struct Access {
    urls: Vec<String>,
    api_key: String,
    /// The most replicas that one of them reaches.
    #[serde(skip)]
    replicas: u32,
}

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Time for a node that has failed to be started again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the command.
pub(crate) fn run(args: &Wait) -> Result<ExitCode> {
    let access = connection::runtime()?.block_on(wait(args));
    screen::print(&match &access {
        Ok(access) if args.json => serde_json::to_string(access)? + "\n",
        Ok(Access { urls, api_key, .. }) => {
            format!("export ASSAY_URL={}\nexport ASSAY_API_KEY={}\n", shell_word(&urls.join(",")), shell_word(api_key))
        }
        Err(_) if args.json => String::new(),
        Err(_) => "false\n".to_owned(),
    })?;
    access.map(|_| ExitCode::SUCCESS)
}

async fn wait(args: &Wait) -> Result<Access> {
    let start = Instant::now();
    let mut reported_at = start;
    loop {
        let (nodes, access) = survey(args).await?;
        if access.replicas >= args.replicas.get() {
            return Ok(access);
        }

        let alive: Vec<_> = nodes.iter().filter(|node| node.is_alive()).collect();
        let started_replicas: usize = alive.iter().map(|node| node.record.replicas).sum();
        if started_replicas < args.replicas.get() as usize {
            check_no_failure(&nodes, start.elapsed())?;
        }

        let state = match alive.len() {
            0 => format!("no node runs `assay up --cluster {}`", args.folder.display()),
            count => format!(
                "{} of {} replicas are ready (nodes: {count}, with {started_replicas} replicas in all)",
                access.replicas, args.replicas
            ),
        };
        ensure!(start.elapsed() < args.timeout, "{state}: read the logs of the nodes, or raise --timeout");
        if reported_at.elapsed() > PROGRESS_INTERVAL {
            reported_at = Instant::now();
            let _ = writeln!(io::stderr(), "waiting: {state}");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reads the folder, and asks the gateways in it.
async fn survey(args: &Wait) -> Result<(Vec<SeenNode>, Access)> {
    if !args.folder.exists() {
        return Ok(Default::default());
    }
    let folder = JobFolder::open(&args.folder)?;
    let nodes = list_nodes(&folder)?;
    let Some(JobFile { api_key, .. }) = folder.read(JOB_FILE)? else { return Ok((nodes, Access::default())) };

    let mut answers = JoinSet::new();
    for node in nodes.iter().filter(|node| node.is_member()) {
        let address = node.record.gateway.to_string();
        let url = format!("http://{address}");
        let endpoint = Endpoint::new(&url, Network::tcp(None, None), address).with_key(&api_key)?;
        let gateway = Endpoints::new(vec![endpoint])?;
        answers.spawn(async move { (url, ready_replicas(gateway).await) });
    }

    let mut access = Access { api_key, ..Access::default() };
    for (url, answer) in answers.join_all().await {
        match answer {
            Ok(replicas) => {
                access.urls.push(url);
                access.replicas = access.replicas.max(replicas);
            }
            Err(status) if status.code() == Code::Unauthenticated => {
                bail!("{url} refuses the job's key: if it was rotated, write the new one as api_key into {JOB_FILE}")
            }
            // it is still starting, or is lost
            Err(_) => {}
        }
    }
    access.urls.sort();
    Ok((nodes, access))
}

/// Returns the ready replicas of the model with the fewest.
async fn ready_replicas(mut gateway: Endpoints) -> Result<u32, Status> {
    let gateway = gateway.dial().await.map_err(|(_, status)| status)?;
    let mut fewest = u32::MAX;
    for model in gateway.models().await? {
        // only the holder of the key can wake it
        if model.replicas_ready == 0 && gateway.versions(&model.name).await.is_ok_and(|versions| versions.asleep) {
            tracing::warn!("{} is asleep: calls wait until `assay models wake`", model.name);
        } else {
            fewest = fewest.min(model.replicas_ready);
        }
    }
    Ok(fewest)
}

/// Fails with the error of a node. Errors from before the wait belong to an earlier run of the job.
fn check_no_failure(nodes: &[SeenNode], waited: Duration) -> Result<()> {
    for SeenNode { record, age } in nodes {
        if let NodeState::Failed(error) = &record.state
            && waited.min(*age) > RESTART_TIMEOUT
            && *age < waited + RESTART_TIMEOUT
        {
            bail!("the node {} has failed: {error}", record.name);
        }
    }
    Ok(())
}
