//! The subject of a check: the settings of the service on this machine, the gateways of `--endpoint`, and the ranks
//! that etcd lists.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use anyhow::Result;
use client::Endpoint;
use discovery::{EtcdOptions, Incarnation, Key, Member, Registry};
use proto::Message as _;
use proto::shard::v1::RankRecord;
use protocol::registry::{REPLICAS, ReplicaKey, parse_key};
use runtime::health::HealthReport;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;

use super::RESPONSE_TIMEOUT;
use super::args::Check;
use super::finding::Finding;
use super::peer::{Unreachable, judge_clock, request_health};
use super::service::CheckedService;
use crate::settings::RegistrySettings;

/// The inputs of all checks.
pub(super) struct Deployment {
    pub(super) gateways: Vec<Endpoint>,
    /// The service on this machine, or the reason why its settings are invalid.
    pub(super) service: Option<Result<CheckedService, String>>,
    ranks: OnceCell<Option<Vec<Rank>>>,
    health: OnceCell<BTreeMap<String, WorkerHealth>>,
}

/// The result of a worker's health check: a finding about its clock, or the reason why it could not be reached.
type WorkerHealth = Result<Option<Finding>, Unreachable>;

/// A rank, as its worker has registered it in etcd.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Rank {
    pub(super) replica: String,
    pub(super) number: u32,
    pub(super) record: RankRecord,
    pub(super) holder: Incarnation,
}

// === impl Deployment ===

impl Deployment {
    pub(super) fn new(args: &Check) -> Result<Self> {
        let service =
            args.service.as_ref().map(|args| CheckedService::from_args(args).map_err(|error| format!("{error:#}")));
        Ok(Self { gateways: args.gateways().endpoints()?, service, ranks: OnceCell::new(), health: OnceCell::new() })
    }

    /// Returns the service on this machine if its settings are valid.
    pub(super) fn service(&self) -> Option<&CheckedService> {
        self.service.as_ref()?.as_ref().ok()
    }

    /// Returns the registered ranks, ordered by key; None if etcd cannot be read. Reads them once.
    pub(super) async fn ranks(&self) -> Option<&[Rank]> {
        let read = async { read_ranks(self.service()?.registry()).await.ok() };
        self.ranks.get_or_init(|| read).await.as_deref()
    }

    /// Returns the results of the health checks of all registered workers, by address. Runs the checks once.
    pub(super) async fn health(&self) -> &BTreeMap<String, WorkerHealth> {
        self.health.get_or_init(|| self.check_workers()).await
    }

    /// Checks the health of all registered workers at the same time.
    async fn check_workers(&self) -> BTreeMap<String, WorkerHealth> {
        let (Some(service), Some(ranks)) = (self.service(), self.ranks().await) else { return BTreeMap::new() };
        let Ok(network) = service.worker_network() else { return BTreeMap::new() }; // the certificates check reports it
        let addresses: BTreeSet<_> = ranks.iter().map(|rank| rank.record.address.clone()).collect();

        let mut checks = JoinSet::new();
        for address in addresses.into_iter().filter(|address| !address.is_empty()) {
            let network = network.clone();
            checks.spawn(async move {
                let response = request_health(&network, &address).await;
                // The clocks are compared right after the response, before slower workers have answered.
                let health = response.map(|sign: HealthReport| judge_clock(&address, sign.clock?, SystemTime::now()));
                (address, health)
            });
        }
        checks.join_all().await.into_iter().collect()
    }
}

async fn read_ranks(settings: &RegistrySettings) -> Result<Vec<Rank>> {
    let registry = connect_registry(settings.options()?).await?;
    let members = registry.list(&Key::new(REPLICAS)?.below()).await?;
    Ok(members.iter().filter_map(decode_rank).collect())
}

/// Connects to the registry with a short deadline.
pub(super) async fn connect_registry(options: EtcdOptions) -> Result<Registry, discovery::Error> {
    let deadline = options.deadline.min(RESPONSE_TIMEOUT).max(options.attempt_timeout);
    Registry::etcd(EtcdOptions { deadline, ..options }).await
}

/// Decodes a member of the registry; None if it is not a rank.
fn decode_rank(member: &Member) -> Option<Rank> {
    let ReplicaKey::Rank { replica, rank: number } = parse_key(member.key.as_str())? else { return None };
    match RankRecord::decode(&*member.value) {
        Ok(record) => Some(Rank { replica: replica.to_owned(), number, record, holder: member.holder }),
        Err(error) => {
            tracing::warn!(key = %member.key, %error, "ignoring an invalid rank record in etcd");
            None
        }
    }
}
