//! Finds the etcd of a job, or decides that this node starts it.
//!
//! Running nodes know one address of etcd. So it returns at that address, and moves only when no node is left. Otherwise
//! a promotion would reach only some of the gateways.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use discovery::Registry;
use tokio::time::{sleep, timeout};

use super::args::ClusterArgs;
use super::etcd::{DATA_FOLDER, EtcdChild, check_installed};
use super::folder::JobFolder;
use super::job_file::{EtcdHost, JOB_FILE, JobFile, JobTls};
use super::presence::{NodeRecord, SeenNode, list_nodes};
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

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const WARNING_INTERVAL: Duration = Duration::from_secs(20);

impl RegistrySearch<'_> {
    /// Waits until the registry answers.
    pub(super) async fn run(&self) -> Result<FoundJob> {
        let (job, is_new) = self.read_or_create_job()?;
        let tls = job.write_tls(self.folder)?;

        let folder = self.folder.path().display();
        let (registry, etcd) = match (job.etcd.clone(), self.external_endpoints()) {
            (Some(host), None) => self.reach_own_etcd(host, is_new, &tls).await?,
            (None, Some(endpoints)) => (self.reach_external_etcd(endpoints, &job).await?, None),
            (Some(_), Some(_)) => bail!("the job in {folder} has its own etcd: leave out --etcd, or name a new folder"),
            (None, None) => bail!("the job in {folder} was started with --etcd: pass it again, or name a new folder"),
        };
        Ok(FoundJob { job, tls, registry, etcd })
    }

    fn external_endpoints(&self) -> Option<Vec<String>> {
        if !self.args.etcd.is_empty() {
            return Some(self.args.etcd.clone());
        }
        (self.settings.endpoints != RegistrySettings::default().endpoints).then(|| self.settings.endpoints.clone())
    }

    /// Returns the job, and true if this node has created it.
    fn read_or_create_job(&self) -> Result<(JobFile, bool)> {
        if let Some(job) = self.folder.read(JOB_FILE)? {
            return Ok((job, false));
        }

        let mut etcd = None;
        if self.external_endpoints().is_none() {
            check_installed(&self.args.etcd_program)?;
            self.folder.create_folder(DATA_FOLDER)?;
            etcd = Some(EtcdHost { node: self.node.name.clone(), address: free_address(self.node.gateway.ip())? });
        }
        let proposal = JobFile::new(etcd)?;
        let job = self.folder.propose(JOB_FILE, &proposal)?;
        let is_new = job.id == proposal.id;
        Ok((job, is_new))
    }

    async fn reach_external_etcd(&self, endpoints: Vec<String>, job: &JobFile) -> Result<Registry> {
        let namespace = format!("{}/jobs/{}", self.settings.namespace, job.id);
        tracing::info!(namespace, "using an existing etcd");
        let settings = RegistrySettings { endpoints, namespace, ..self.settings.clone() };
        if let Some(exposure) = settings.exposure() {
            tracing::warn!("{exposure}");
        }

        let registry = settings.connect().await?;
        registry.check().await?;
        Ok(registry)
    }

    async fn reach_own_etcd(
        &self,
        mut host: EtcdHost,
        mut is_chosen: bool,
        tls: &JobTls,
    ) -> Result<(Registry, Option<EtcdChild>)> {
        let mut restarts = 0;
        let mut child: Option<EtcdChild> = None;
        let mut warned_at = Instant::now();
        loop {
            while !is_chosen && let Some(later) = self.folder.read(&restart_file(restarts + 1))? {
                host = later;
                restarts += 1;
            }
            if !is_chosen && let Some(proposal) = self.successor(&host)? {
                check_installed(&self.args.etcd_program)?;
                restarts += 1;
                host = self.folder.propose(&restart_file(restarts), &proposal)?;
                is_chosen = host == proposal;
            }
            match &mut child {
                Some(child) => child.check()?,
                None if is_chosen => {
                    child = Some(EtcdChild::start(&self.args.etcd_program, self.folder, host.address, tls)?);
                }
                None => {}
            }

            let endpoints = vec![format!("https://{}", host.address)];
            let registry = RegistrySettings { endpoints, tls: Some(tls.client()), ..self.settings.clone() };
            let registry = registry.connect().await?;
            if let Ok(Ok(())) = timeout(ANSWER_TIMEOUT, registry.check()).await {
                return Ok((registry, child));
            }

            if warned_at.elapsed() > WARNING_INTERVAL {
                warned_at = Instant::now();
                let EtcdHost { node, address } = &host;
                tracing::warn!(
                    "waiting for the job's etcd at {address}: if the node {node} is lost, start it again on its host, \
                     or restart the job; otherwise check the firewall and its --advertise"
                );
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns this node as the next host of etcd, if it may take over.
    fn successor(&self, host: &EtcdHost) -> Result<Option<EtcdHost>> {
        // a folder with only a copy of the job's file
        if !self.folder.path().join(DATA_FOLDER).exists() {
            return Ok(None);
        }

        // This node has the port of an earlier one with its name, so that one has ended.
        let mut others = list_nodes(self.folder)?;
        others.retain(|other| other.record.name != self.node.name);
        if others.iter().any(|other| other.record.name == host.node && other.is_alive()) {
            return Ok(None);
        }

        let ip = self.node.gateway.ip();
        let address = if host.address.ip() == ip && TcpListener::bind(host.address).is_ok() {
            host.address
        } else if others.iter().any(SeenNode::is_member) {
            return Ok(None);
        } else {
            free_address(ip)?
        };
        Ok(Some(EtcdHost { node: self.node.name.clone(), address }))
    }
}

fn restart_file(number: usize) -> String {
    format!("etcd-{number}.json")
}

fn free_address(ip: IpAddr) -> Result<SocketAddr> {
    Ok(TcpListener::bind((ip, 0))?.local_addr()?)
}
