//! The subject of a check: the settings of the service on this machine, the gateways of `--endpoint`, and the ranks
//! that etcd lists.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use anyhow::Result;
use checkpoint::HubOptions;
use client::Endpoint;
use discovery::{EtcdOptions, Incarnation, Key, Member, Registry};
use engine::{OpenModel, Purpose};
use proto::Message as _;
use proto::shard::v1::RankRecord;
use protocol::registry::{REPLICAS, ReplicaKey, read};
use runtime::Network;
use runtime::health::Sign;
use runtime::tls::{ClientTls, ServerTls};
use tokio::sync::OnceCell;
use tokio::task::JoinSet;

use super::RESPONSE_TIMEOUT;
use super::args::{Check, ServiceArgs};
use super::finding::Finding;
use super::peer::{Unreachable, clock, request_health};
use crate::args::HubArgs;
use crate::serve;
use crate::settings::{GatewaySettings, RegistrySettings, Settings as _, ShardSettings};

/// The inputs of all checks.
pub(super) struct Site {
    pub(super) gateways: Vec<Endpoint>,
    /// The service on this machine, or the reason why its settings are invalid.
    pub(super) role: Option<Result<CheckedService, String>>,
    ranks: OnceCell<Option<Vec<Rank>>>,
    health: OnceCell<BTreeMap<String, WorkerHealth>>,
}

/// The result of a worker's health check: a finding about its clock, or the reason why it could not be reached.
type WorkerHealth = Result<Option<Finding>, Unreachable>;

/// The service on this machine, running or not.
pub(super) enum CheckedService {
    Gateway(Box<GatewaySettings>, HubArgs),
    Shard(Box<ShardSettings>, HubArgs),
}

/// A rank, as its worker has registered it in etcd.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Rank {
    pub(super) replica: String,
    pub(super) number: u32,
    pub(super) record: RankRecord,
    pub(super) holder: Incarnation,
}

// === impl Site ===

impl Site {
    pub(super) fn new(args: &Check) -> Result<Self> {
        let role = args.service.as_ref().map(|service| match service {
            ServiceArgs::Gateway(args) => serve::gateway_settings(args, None)
                .map(|settings| CheckedService::Gateway(settings.into(), args.hub.clone())),
            ServiceArgs::Shard(args) => serve::shard_settings(args, None)
                .map(|settings| CheckedService::Shard(settings.into(), args.hub.clone())),
        });
        let role = role.map(|role| role.map_err(|error| format!("{error:#}")));
        Ok(Self { gateways: args.gateways().endpoints()?, role, ranks: OnceCell::new(), health: OnceCell::new() })
    }

    /// Returns the service on this machine if its settings are valid.
    pub(super) fn role(&self) -> Option<&CheckedService> {
        self.role.as_ref()?.as_ref().ok()
    }

    /// Returns the registered ranks, ordered by key; None if etcd cannot be read. Reads them once.
    pub(super) async fn ranks(&self) -> Option<&[Rank]> {
        let read = async { ranks(self.role()?.registry()).await.ok() };
        self.ranks.get_or_init(|| read).await.as_deref()
    }

    /// Returns the results of the health checks of all registered workers, by address. Runs the checks once.
    pub(super) async fn health(&self) -> &BTreeMap<String, WorkerHealth> {
        let ask = async {
            let (Some(role), Some(ranks)) = (self.role(), self.ranks().await) else { return BTreeMap::new() };
            let Ok(network) = role.to_workers() else { return BTreeMap::new() }; // the certificates check reports it
            let addresses: BTreeSet<_> = ranks.iter().map(|rank| rank.record.address.clone()).collect();
            let mut asked = JoinSet::new();
            for address in addresses.into_iter().filter(|address| !address.is_empty()) {
                let network = network.clone();
                asked.spawn(async move {
                    let health = request_health(&network, &address).await;
                    // compare the clocks right after the response
                    let clock = |sign: Sign| sign.clock.and_then(|shows| clock(&address, shows, SystemTime::now()));
                    (health.map(clock), address)
                });
            }
            asked.join_all().await.into_iter().map(|(health, address)| (address, health)).collect()
        };
        self.health.get_or_init(|| ask).await
    }
}

async fn ranks(settings: &RegistrySettings) -> Result<Vec<Rank>> {
    let members = registry(settings.options()?).await?.list(&Key::new(REPLICAS)?.below()).await?;
    Ok(members.iter().filter_map(rank).collect())
}

/// Connects to the registry with a short deadline.
pub(super) async fn registry(options: EtcdOptions) -> Result<Registry, discovery::Error> {
    let deadline = options.deadline.min(RESPONSE_TIMEOUT).max(options.attempt);
    Registry::etcd(EtcdOptions { deadline, ..options }).await
}

fn rank(member: &Member) -> Option<Rank> {
    let ReplicaKey::Rank { replica, rank: number } = read(member.key.as_str())? else { return None };
    match RankRecord::decode(&*member.value) {
        Ok(record) => Some(Rank { replica: replica.to_owned(), number, record, holder: member.holder }),
        Err(error) => {
            tracing::warn!(key = %member.key, %error, "ignoring an invalid rank record in etcd");
            None
        }
    }
}

// === impl CheckedService ===

impl CheckedService {
    pub(super) fn registry(&self) -> &RegistrySettings {
        match self {
            Self::Gateway(settings, _) => &settings.registry,
            Self::Shard(settings, _) => &settings.registry,
        }
    }

    /// Checks that the files that the settings name can be used.
    pub(super) fn check_files(&self) -> Result<()> {
        match self {
            Self::Gateway(settings, _) => settings.check_files(),
            Self::Shard(settings, _) => settings.check_files(),
        }
    }

    /// Returns the address that the service listens at.
    pub(super) fn listen(&self) -> &str {
        match self {
            Self::Gateway(settings, _) => &settings.listen,
            Self::Shard(settings, _) => &settings.listen,
        }
    }

    /// Returns the TLS settings of the service's own port.
    pub(super) fn server_tls(&self) -> Option<&ServerTls> {
        match self {
            Self::Gateway(settings, _) => settings.tls.as_ref(),
            Self::Shard(settings, _) => settings.tls.server.as_ref(),
        }
    }

    /// Returns the network with which the service connects to workers.
    pub(super) fn to_workers(&self) -> Result<Network> {
        match self {
            Self::Gateway(settings, _) => settings.inner(),
            Self::Shard(settings, _) => settings.tls.network(),
        }
    }

    /// Returns the TLS settings of connections to workers.
    pub(super) fn workers_tls(&self) -> Option<&ClientTls> {
        match self {
            Self::Gateway(settings, _) => settings.shards.client.as_ref(),
            Self::Shard(settings, _) => settings.tls.client.as_ref(),
        }
    }

    /// Opens the models, by the names that clients use. They are offline, so that a check never downloads one.
    pub(super) fn models(&self) -> impl Iterator<Item = (String, engine::Result<OpenModel>)> {
        let (specs, hub, purpose): (Vec<_>, _, _) = match self {
            Self::Gateway(settings, hub) => {
                (settings.models.iter().map(|served| (served.name(), served.spec())).collect(), hub, Purpose::Encode)
            }
            Self::Shard(settings, hub) => {
                (settings.each().iter().map(|model| (model.name(), model.spec())).collect(), hub, Purpose::Compute)
            }
        };
        let hub = HubOptions { offline: true, ..hub.options() };
        specs.into_iter().map(move |(name, spec)| (name, engine::open(&spec, &hub, purpose)))
    }
}
