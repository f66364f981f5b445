//! This process as a node of a job: its name, its ports, and its way to the others.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use assembly::ClusterPeers;
use discovery::Registry;
use runtime::net::Listener;
use runtime::{Network, Shutdown};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio::time::timeout;

use super::args::ClusterArgs;
use super::etcd::EtcdSupervisor;
use super::folder::JobFolder;
use super::job_file::LOCAL_BUDGET;
use super::presence::{NodeRecord, NodeState, Presence, list_nodes};
use super::registry::{FoundJob, RegistrySearch};
use super::roll::{RollEntry, wait_for_leaving_nodes};
use crate::address;
use crate::settings::GatewaySettings;

/// A node that others see in the job's folder.
pub(crate) struct Node {
    folder: JobFolder,
    record: NodeRecord,
    presence: Presence,
    /// None until it has joined, and with an etcd that outlasts the job.
    role: Option<EtcdRole>,
}

/// The relation of a node to the job's own etcd.
enum EtcdRole {
    Host { etcd: EtcdSupervisor, registry: Registry, max_wait: Duration },
    Client(RollEntry),
}

/// The result of joining a job.
pub(crate) struct Membership {
    pub(crate) peers: ClusterPeers,
    /// The listener of `--local-port`, and the key that it stands for.
    pub(crate) local_port: Option<(Listener, String)>,
}

/// Time that another node needs to leave after it has finished its requests.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);

impl Node {
    /// Takes a port for the gateway, and announces the node.
    pub(crate) async fn announce(args: &ClusterArgs, port: Option<u16>, replicas: usize) -> Result<(Self, Listener)> {
        let folder = JobFolder::open(args.cluster.as_deref().context("--cluster is missing")?)?;
        let ip = match &args.advertise {
            Some(selector) => address::select_ip(selector).with_context(|| format!("--advertise {selector}"))?,
            None => address::own_ip(&args.etcd, |_| true),
        };
        let listener = match port {
            None | Some(0) => listen_as_before(&folder, ip).await?,
            Some(port) => listen(SocketAddr::new(ip, port)).await?,
        };

        let record = NodeRecord::new(listener.address().parse()?, replicas);
        let presence = Presence::start(folder.clone(), record.clone())?;
        Ok((Self { folder, record, presence, role: None }, listener))
    }

    /// Waits for the job's registry, and gives the gateway the node's name and the job's keys.
    pub(crate) async fn join(
        &mut self,
        args: &ClusterArgs,
        settings: &mut GatewaySettings,
        shutdown: &Shutdown,
    ) -> Result<Membership> {
        ensure!(
            settings.tls.is_none() && settings.keys.file.is_none(),
            "--cluster makes its own keys and certificates: remove [tls] and keys.file from the settings, and add \
             further keys to keys.toml in its folder"
        );
        let local_listener = match args.local_port {
            Some(port) => Some(listen((Ipv4Addr::LOCALHOST, port).into()).await.context("--local-port")?),
            None => None,
        };

        let search = RegistrySearch { args, folder: &self.folder, node: &self.record, settings: &settings.registry };
        let FoundJob { job, tls, registry, etcd } = search.run().await?;
        if let Some(etcd) = etcd {
            let etcd = EtcdSupervisor::start(etcd, shutdown.clone())?;
            let max_wait =
                settings.limits.lame_duck.saturating_add(settings.limits.drain).saturating_add(LEAVE_TIMEOUT);
            self.role = Some(EtcdRole::Host { etcd, registry: registry.clone(), max_wait });
        } else if job.etcd.is_some() {
            self.role = Some(EtcdRole::Client(RollEntry::add(registry.clone(), shutdown.clone())));
        }
        self.presence.set(NodeState::Joined);

        settings.name.clone_from(&self.record.name);
        settings.keys.file = Some(job.write_keys(&self.folder)?);
        settings.keys.shared_budget = Some(LOCAL_BUDGET);
        let network = Network::tcp(Some(tls.server().watch("tls.server")?), Some(tls.client().watch("tls.client")?));
        Ok(Membership {
            peers: ClusterPeers { registry, network, ip: Some(self.record.gateway.ip()) },
            local_port: local_listener.map(|listener| (listener, job.local_key)),
        })
    }

    /// Stores a record in the job's folder, unless another node was first. Returns the one that holds.
    pub(crate) fn propose<T: Serialize + DeserializeOwned>(&self, name: &str, record: &T) -> Result<T> {
        self.folder.propose(name, record)
    }

    /// Checks that the nodes before this one had the same facts about their models.
    pub(crate) fn check_same_models(&self, facts: &Map<String, Value>) -> Result<()> {
        let of_job = self.folder.propose("models.json", facts)?;
        for name in of_job.keys().chain(facts.keys()) {
            let [expected, found] = [&of_job, facts].map(|facts| facts.get(name).unwrap_or(&Value::Null));
            if expected != found {
                bail!(
                    "the job in {} has {expected} as {name}, and this node has {found}: run the same command on every \
                     node, or name a new folder for another job",
                    self.folder.path().display()
                );
            }
        }
        Ok(())
    }

    /// Tells the others that this node has ended. Its etcd ends when those that leave too have stored their usage.
    pub(crate) async fn leave(self, error: Option<&anyhow::Error>) {
        self.presence.end(error.map_or(NodeState::Ended, |error| NodeState::Failed(format!("{error:#}"))));
        match self.role {
            Some(EtcdRole::Host { etcd, registry, max_wait }) => {
                // a node that cannot store its usage warns of that itself
                let _ = timeout(max_wait, wait_for_leaving_nodes(&registry)).await;
                etcd.end();
            }
            Some(EtcdRole::Client(entry)) => entry.remove().await,
            None => {}
        }
    }
}

/// Takes the port of an earlier node on this host if it is free, so that the URLs of clients stay valid.
async fn listen_as_before(folder: &JobFolder, ip: IpAddr) -> Result<Listener> {
    for earlier in list_nodes(folder)? {
        if earlier.record.gateway.ip() == ip
            && let Ok(listener) = listen(earlier.record.gateway).await
        {
            return Ok(listener);
        }
    }
    listen(SocketAddr::new(ip, 0)).await
}

async fn listen(address: SocketAddr) -> Result<Listener> {
    Network::tcp(None, None).listen(&address.to_string()).await.with_context(|| format!("cannot listen on {address}"))
}
