//! `assay wait`: waits for the replicas of a job's cluster, and prints the way in.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use client::{Endpoint, Endpoints};
use proto::v1::ModelVersions;
use runtime::{Network, Shutdown};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::folder::JobFolder;
use super::job_file::{JOB_FILE, JobFile};
use super::obstacle::{JobState, Obstacles};
use super::presence::list_nodes;
use super::slurm;
use crate::args::parse_duration;
use crate::connection;
use crate::screen::{self, shell_word};

/// Wait for the cluster of a job, and print its URLs and its key
///
///     srun --ntasks="$SLURM_NNODES" --ntasks-per-node=1 --cpus-per-task=16 --mem=32G \
///         assay up MODEL --device cuda --replicas 8 --cluster "$PWD/job-$SLURM_JOB_ID" &
///     eval "$(assay wait "$PWD/job-$SLURM_JOB_ID" --replicas 16)"
///
/// This sets ASSAY_URL and ASSAY_API_KEY, which commands and the Python client read. It fails within
/// a minute if the replicas cannot come: a node has failed or is lost, or the weights do not load.
/// After any failure the output is `false`, so that `eval` fails too. A model that sleeps counts as
/// ready.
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

    /// Time after which to give up if nodes are missing in the folder, and no further one appears [default: 50s in a
    /// Slurm job, otherwise none]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    join_timeout: Option<Duration>,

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

/// The replicas as one gateway sees them.
struct Replicas {
    /// The ready ones of the model with the fewest.
    ready: u32,
    /// The problems of those that cannot serve, by their names.
    broken: BTreeMap<String, String>,
}

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const SLURM_JOIN_TIMEOUT: Duration = Duration::from_secs(50);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
/// Time limit for the versions of a model. They come from etcd, without which a gateway still scores.
const VERSIONS_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the command. [`report_failure`](super::report_failure) prints the `false`.
pub(crate) fn run(args: &Wait) -> Result<ExitCode> {
    let signal = Shutdown::on_signals()?.token();
    let Some(access) = connection::runtime()?.block_on(signal.run_until_cancelled(wait(args))).transpose()? else {
        bail!("a signal has ended the wait");
    };

    screen::print(&if args.json {
        serde_json::to_string(&access)? + "\n"
    } else {
        let urls = shell_word(&access.urls.join(","));
        format!("export ASSAY_URL={urls}\nexport ASSAY_API_KEY={}\n", shell_word(&access.api_key))
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn wait(args: &Wait) -> Result<Access> {
    let join_timeout = args.join_timeout.or(slurm::is_in_job().then_some(SLURM_JOIN_TIMEOUT));
    let mut obstacles = Obstacles::new(args.replicas.get() as usize, join_timeout);
    let start = Instant::now();
    let mut reported_at = start;
    loop {
        // the ages of the files are from before the gateways are asked
        let waited = start.elapsed();
        let (job, access) = survey(args).await?;
        if access.replicas >= args.replicas.get() {
            return Ok(access);
        }
        if let Some(cause) = obstacles.observe(&job, waited) {
            bail!(cause);
        }

        let started_replicas = job.started_replicas();
        let state = match job.alive_nodes().count() {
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
async fn survey(args: &Wait) -> Result<(JobState, Access)> {
    if !args.folder.exists() {
        return Ok(Default::default());
    }
    let folder = JobFolder::open(&args.folder)?;
    let nodes = list_nodes(&folder)?;
    let Some(JobFile { api_key, etcd, .. }) = folder.read(JOB_FILE)? else {
        return Ok((JobState { nodes, ..JobState::default() }, Access::default()));
    };
    let etcd = etcd.map(|host| host.latest(&folder)).transpose()?;

    let wanted = args.replicas.get();
    let mut answers = JoinSet::new();
    for node in nodes.iter().filter(|node| node.is_member()) {
        let address = node.record.gateway.to_string();
        let url = format!("http://{address}");
        let endpoint = Endpoint::new(&url, Network::tcp(None, None), address).with_key(&api_key)?;
        let gateway = Endpoints::new(vec![endpoint])?;
        answers.spawn(async move { (url, timeout(ANSWER_TIMEOUT, ask_for_replicas(gateway, wanted)).await) });
    }

    let mut access = Access { api_key, ..Access::default() };
    let mut broken_replicas = BTreeMap::new();
    for (url, answer) in answers.join_all().await {
        match answer {
            Ok(Ok(replicas)) => {
                access.urls.push(url);
                access.replicas = access.replicas.max(replicas.ready);
                broken_replicas.extend(replicas.broken);
            }
            Ok(Err(status)) if status.code() == Code::Unauthenticated => {
                bail!("{url} refuses the job's key: if it was rotated, write the new one as api_key into {JOB_FILE}")
            }
            // it is still starting, or is lost
            Ok(Err(_)) | Err(_) => {}
        }
    }
    access.urls.sort();
    Ok((JobState { nodes, etcd, broken_replicas }, access))
}

async fn ask_for_replicas(mut gateway: Endpoints, wanted: u32) -> Result<Replicas, Status> {
    let gateway = gateway.dial().await.map_err(|(_, status)| status)?;
    let mut replicas = Replicas { ready: u32::MAX, broken: BTreeMap::new() };
    for model in gateway.models().await? {
        // an engine does not grow with the nodes
        if model.has_engine && model.replicas_ready > 0 {
            continue;
        }
        if model.replicas_ready < wanted
            && let Ok(Ok(versions)) = timeout(VERSIONS_TIMEOUT, gateway.versions(&model.name)).await
        {
            // only the holder of the key can wake it
            if model.replicas_ready == 0 && versions.asleep {
                tracing::warn!("{} is asleep: calls wait until `assay models wake`", model.name);
                continue;
            }
            replicas.broken.extend(broken_replicas(&versions));
        }
        replicas.ready = replicas.ready.min(model.replicas_ready);
    }
    Ok(replicas)
}

/// Returns the problems with the version that is to be served: the promoted one, or else that of the nodes' flags.
fn broken_replicas(model: &ModelVersions) -> BTreeMap<String, String> {
    let mut broken = BTreeMap::new();
    for version in &model.versions {
        let is_wanted = match model.promoted {
            0 => version.source.is_empty(),
            promoted => version.generation == promoted,
        };
        if !is_wanted {
            continue;
        }
        for (replica, problem) in version.problems.iter().filter_map(|problem| problem.split_once(": ")) {
            broken
                .insert(replica.to_owned(), format!("generation {} of {}: {problem}", version.generation, model.model));
        }
    }
    broken
}
