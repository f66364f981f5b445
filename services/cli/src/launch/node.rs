//! This process as a node of a job: its name, its ports, and its way to the others.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, bail, ensure};
use engine::ClusterPeers;
use runtime::Network;
use runtime::net::Listener;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::args::ClusterArgs;
use super::etcd::EtcdChild;
use super::folder::JobFolder;
use super::presence::{NodeRecord, NodeState, Presence, list_nodes};
use super::registry::{FoundJob, RegistrySearch};
use crate::address;
use crate::settings::GatewaySettings;

/// A node that others see in the job's folder.
pub(crate) struct Node {
    folder: JobFolder,
    record: NodeRecord,
    presence: Presence,
    etcd: Option<EtcdChild>,
}

/// The result of joining a job.
pub(crate) struct Membership {
    pub(crate) peers: ClusterPeers,
    /// The listener of `--local-port`, and the key that it stands for.
    pub(crate) local_port: Option<(Listener, String)>,
}

impl Node {
    /// Takes a port for the gateway, and announces the node. The port makes its name unique.
    pub(crate) async fn announce(args: &ClusterArgs, port: Option<u16>, replicas: usize) -> Result<(Self, Listener)> {
        let folder = JobFolder::open(args.cluster.as_deref().context("--cluster is missing")?)?;
        let ip = match &args.advertise {
            Some(host) => *address::local_ips(host).first().with_context(|| {
                format!("--advertise {host}: expected a name or an IP address of this machine, without a port")
            })?,
            None => address::own_ip(&args.etcd, |_| true),
        };
        let listener = match port {
            None | Some(0) => listen_as_before(&folder, ip).await?,
            Some(port) => listen(SocketAddr::new(ip, port)).await?,
        };

        let gateway: SocketAddr = listener.address().parse()?;
        let host = address::host_name();
        let host = host.split('.').next().unwrap_or_default().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let record =
            NodeRecord { name: format!("{host}-{}", gateway.port()), gateway, replicas, state: NodeState::Starting };
        let presence = Presence::start(folder.clone(), record.clone())?;
        Ok((Self { folder, record, presence, etcd: None }, listener))
    }

    /// Waits for the job's registry, and gives the gateway the node's name and the job's keys.
    pub(crate) async fn join(&mut self, args: &ClusterArgs, settings: &mut GatewaySettings) -> Result<Membership> {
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
        self.etcd = etcd;
        self.presence.set(NodeState::Joined);

        settings.name.clone_from(&self.record.name);
        settings.keys.file = Some(job.write_keys(&self.folder)?);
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

    /// Keeps the job's etcd running, if this node has started it.
    pub(crate) async fn supervise_etcd(&mut self) -> Infallible {
        match &mut self.etcd {
            Some(etcd) => etcd.supervise().await,
            None => std::future::pending().await,
        }
    }

    /// Ends etcd, and then tells the others that this node has ended.
    pub(crate) fn leave(self, error: Option<&anyhow::Error>) {
        drop(self.etcd);
        self.presence.end(error.map_or(NodeState::Ended, |error| NodeState::Failed(format!("{error:#}"))));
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
