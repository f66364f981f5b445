//! Finds the etcd of a job, or decides that this node starts it.
//!
//! Running nodes know one address of etcd. So it returns at that address, and moves only when no node is left. Otherwise
//! a promotion would reach only some of the gateways.
//!
//! Two etcds on one folder destroy its data, and a host that seems lost may still run. Three rules prevent that:
//! - No node takes over while the recorded address accepts connections.
//! - An etcd that moves gets copies of the files, so a predecessor that is only cut off writes to none of them.
//! - A host ends its etcd when it finds the record of a successor.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use discovery::Registry;
use tokio::time::{sleep, timeout};

use super::args::ClusterArgs;
use super::etcd::{DATA_FOLDER, EtcdChild, check_installed};
use super::etcd_host::EtcdHost;
use super::folder::JobFolder;
use super::job_file::{JOB_FILE, JobFile, JobTls};
use super::presence::{NodeRecord, SeenNode, list_nodes};
use super::slurm;
use crate::settings::RegistrySettings;

/// A node that looks for the registry.
pub(super) struct RegistrySearch<'a> {
    pub(super) args: &'a ClusterArgs,
    pub(super) folder: &'a JobFolder,
    pub(super) node: &'a NodeRecord,
    pub(super) settings: &'a RegistrySettings,
}

/// The job that a node has found.
pub(super) struct FoundJob {
    pub(super) job: JobFile,
    pub(super) tls: JobTls,
    pub(super) registry: Registry,
    /// The job's etcd, if this node runs it.
    pub(super) etcd: Option<EtcdChild>,
}

/// The etcd that a job uses.
enum JobEtcd {
    /// Its own, with the first host.
    Own(EtcdHost),
    External(Vec<String>),
}

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const WARNING_INTERVAL: Duration = Duration::from_secs(20);
/// Time for which other nodes leave etcd to the host of the batch script, whose loss ends the job anyway.
const MAX_WAIT_FOR_FIRST_NODE: Duration = Duration::from_secs(10);

/// Returns the access to the registry of the job in a folder. `settings` name the etcd of a job without its own.
pub(crate) fn registry_of_job(path: &Path, settings: &RegistrySettings, etcd: &[String]) -> Result<RegistrySettings> {
    ensure!(path.join(JOB_FILE).exists(), "{} has no {JOB_FILE}: name the folder of --cluster", path.display());
    let folder = JobFolder::open(path)?;
    let job: JobFile = folder.read(JOB_FILE)?.context("the job was removed")?;

    match JobEtcd::of(&job, &folder, external_endpoints(etcd, settings))? {
        JobEtcd::Own(host) => Ok(own_settings(&host.latest(&folder)?, &job.write_tls(&folder)?, settings)),
        JobEtcd::External(endpoints) => Ok(external_settings(endpoints, &job, settings)),
    }
}

fn external_endpoints(flag: &[String], settings: &RegistrySettings) -> Option<Vec<String>> {
    if !flag.is_empty() {
        return Some(flag.to_vec());
    }
    (settings.endpoints != RegistrySettings::default().endpoints).then(|| settings.endpoints.clone())
}

fn external_settings(endpoints: Vec<String>, job: &JobFile, settings: &RegistrySettings) -> RegistrySettings {
    RegistrySettings { endpoints, namespace: format!("{}/jobs/{}", settings.namespace, job.id), ..settings.clone() }
}

fn own_settings(host: &EtcdHost, tls: &JobTls, settings: &RegistrySettings) -> RegistrySettings {
    let endpoints = vec![format!("https://{}", host.address)];
    RegistrySettings { endpoints, tls: Some(tls.client()), ..settings.clone() }
}

// === impl JobEtcd ===

impl JobEtcd {
    fn of(job: &JobFile, folder: &JobFolder, external_endpoints: Option<Vec<String>>) -> Result<Self> {
        let folder = folder.path().display();
        match (job.etcd.clone(), external_endpoints) {
            (Some(host), None) => Ok(Self::Own(host)),
            (None, Some(endpoints)) => Ok(Self::External(endpoints)),
            (Some(_), Some(_)) => bail!("the job in {folder} has its own etcd: leave out --etcd, or name a new folder"),
            (None, None) => bail!("the job in {folder} was started with --etcd: pass it again, or name a new folder"),
        }
    }
}

// === impl RegistrySearch ===

impl RegistrySearch<'_> {
    /// Waits until the registry answers.
    pub(super) async fn run(&self) -> Result<FoundJob> {
        let endpoints = external_endpoints(&self.args.etcd, self.settings);
        let job = self.read_or_create_job(endpoints.is_none()).await?;
        let tls = job.write_tls(self.folder)?;

        let (registry, etcd) = match JobEtcd::of(&job, self.folder, endpoints)? {
            JobEtcd::Own(host) => self.reach_own_etcd(host, &tls).await?,
            JobEtcd::External(endpoints) => (self.reach_external_etcd(endpoints, &job).await?, None),
        };
        Ok(FoundJob { job, tls, registry, etcd })
    }

    async fn read_or_create_job(&self, needs_etcd: bool) -> Result<JobFile> {
        let start = Instant::now();
        loop {
            // renews NFS's cached listing
            self.folder.now()?;
            if let Some(job) = self.folder.read(JOB_FILE)? {
                return Ok(job);
            }
            if !needs_etcd || has_turn_to_host(start) {
                break;
            }
            sleep(RETRY_DELAY).await;
        }

        let mut etcd = None;
        if needs_etcd {
            check_installed(&self.args.etcd_program)?;
            self.folder.create_folder(DATA_FOLDER)?;
            etcd = Some(EtcdHost::new(self.node, free_address(self.node.gateway.ip())?));
        }
        self.folder.propose(JOB_FILE, &JobFile::new(etcd)?)
    }

    async fn reach_external_etcd(&self, endpoints: Vec<String>, job: &JobFile) -> Result<Registry> {
        let settings = external_settings(endpoints, job, self.settings);
        tracing::info!(namespace = settings.namespace, "using an existing etcd");
        if let Some(exposure) = settings.exposure() {
            tracing::warn!("{exposure}");
        }

        let registry = settings.connect().await?;
        registry.check().await?;
        Ok(registry)
    }

    async fn reach_own_etcd(&self, mut host: EtcdHost, tls: &JobTls) -> Result<(Registry, Option<EtcdChild>)> {
        let mut vacant_since = None;
        let mut warned_at = Instant::now();
        loop {
            host = host.latest(self.folder)?;
            if host.is(self.node) {
                return self.start_etcd(&host, tls).await;
            }

            let nodes = list_nodes(self.folder)?;
            if let Some(address) = self.address_to_take_over(&host, &nodes)? {
                if has_turn_to_host(*vacant_since.get_or_insert_with(Instant::now)) {
                    self.take_over(&host, address)?;
                }
            } else if !host.has_left(&nodes)
                && let Some(registry) = self.try_to_connect(&host, tls).await?
            {
                return Ok((registry, None));
            } else if warned_at.elapsed() > WARNING_INTERVAL {
                warned_at = Instant::now();
                let EtcdHost { node, address, .. } = &host;
                tracing::warn!(
                    "waiting for the job's etcd at {address}: if the node {node} is lost, start it again on its host, \
                     or restart the job; otherwise check the firewall and its --advertise"
                );
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn start_etcd(&self, host: &EtcdHost, tls: &JobTls) -> Result<(Registry, Option<EtcdChild>)> {
        let mut child = EtcdChild::start(&self.args.etcd_program, self.folder, host.clone(), tls)?;
        loop {
            if let Some(registry) = self.try_to_connect(host, tls).await? {
                return Ok((registry, Some(child)));
            }
            child.check()?;
            sleep(RETRY_DELAY).await;
        }
    }

    async fn try_to_connect(&self, host: &EtcdHost, tls: &JobTls) -> Result<Option<Registry>> {
        let registry = own_settings(host, tls, self.settings).connect().await?;
        let has_answered = matches!(timeout(ANSWER_TIMEOUT, registry.check()).await, Ok(Ok(())));
        Ok(has_answered.then_some(registry))
    }

    /// Returns the address at which this node would run etcd; None if it may not.
    fn address_to_take_over(&self, host: &EtcdHost, nodes: &[SeenNode]) -> Result<Option<SocketAddr>> {
        if host.find_in(nodes).is_some_and(SeenNode::is_alive) || host.listens() {
            return Ok(None);
        }
        let data = self.folder.path().join(DATA_FOLDER);
        if !data.exists() {
            // a folder that the host has not used has only a copy of the job's file
            ensure!(
                nodes.iter().all(|node| node.record.name != host.node),
                "{} is gone, with the job's promotions and usage: restore it, or create it empty, and then run \
                 `assay settle` if nodes are left",
                data.display()
            );
            return Ok(None);
        }

        let ip = self.node.gateway.ip();
        if host.address.ip() == ip && TcpListener::bind(host.address).is_ok() {
            Ok(Some(host.address))
        } else if nodes.iter().any(SeenNode::is_member) {
            Ok(None)
        } else {
            free_address(ip).map(Some)
        }
    }

    /// Makes this node the next host, unless another one is first.
    fn take_over(&self, host: &EtcdHost, address: SocketAddr) -> Result<()> {
        check_installed(&self.args.etcd_program)?;
        let successor = host.propose_successor(self.folder, &EtcdHost::new(self.node, address))?;

        let has_moved = successor.node != host.node || successor.address != host.address;
        if successor.is(self.node) && has_moved {
            let data = self.folder.path().join(DATA_FOLDER);
            self.folder.replace_by_copies(&data).with_context(|| format!("cannot copy {}", data.display()))?;
        }
        Ok(())
    }
}

fn has_turn_to_host(vacant_since: Instant) -> bool {
    !slurm::is_later_node() || vacant_since.elapsed() > MAX_WAIT_FOR_FIRST_NODE
}

fn free_address(ip: IpAddr) -> Result<SocketAddr> {
    Ok(TcpListener::bind((ip, 0))?.local_addr()?)
}
