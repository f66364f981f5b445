//! The subject of a check: the settings of the service on this machine, the gateways of `--endpoint`, and the replicas
//! that etcd lists.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use anyhow::Result;
use client::Endpoint;
use discovery::{EtcdOptions, Incarnation, Key, Member, Registry};
use proto::Message as _;
use proto::shard::v1::{ModelRecord, RankRecord};
use proto::v1::{ReplicaStatus, Warning};
use protocol::registry::{REPLICAS, ReplicaKey, parse_key};
use runtime::health::HealthReport;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;

use super::RESPONSE_TIMEOUT;
use super::args::Check;
use super::finding::Finding;
use super::peer::{Unreachable, judge_clock, request_health};
use super::service::CheckedService;
use crate::args::{EndpointArgs, KeyArgs, TlsArgs};
use crate::settings::RegistrySettings;

/// The inputs of all checks.
pub(super) struct Deployment {
    pub(super) gateways: Vec<Endpoint>,
    key: KeyArgs,
    /// The service on this machine, or the reason why its settings are invalid.
    pub(super) service: Option<Result<CheckedService, String>>,
    replicas: OnceCell<Option<RegisteredReplicas>>,
    health: OnceCell<BTreeMap<String, WorkerHealth>>,
}

/// The result of a worker's health check: a finding about its clock, or the reason why it could not be reached.
type WorkerHealth = Result<Option<Finding>, Unreachable>;

/// The entries of replicas in etcd.
pub(super) struct RegisteredReplicas {
    /// The ranks, ordered by key.
    pub(super) ranks: Vec<Rank>,
    /// The models that `assay models sleep` has unloaded. They have no ranks.
    pub(super) asleep: BTreeSet<String>,
    /// The name, the model and the known answers of each replica.
    pub(super) answers: Vec<ReplicaStatus>,
    /// The warnings that a gateway derives from these entries.
    pub(super) warnings: Vec<Warning>,
}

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
        let gateways = args.gateways();
        Ok(Self {
            gateways: gateways.endpoints()?,
            key: gateways.key,
            service,
            replicas: OnceCell::new(),
            health: OnceCell::new(),
        })
    }

    /// Returns the service on this machine if its settings are valid.
    pub(super) fn service(&self) -> Option<&CheckedService> {
        self.service.as_ref()?.as_ref().ok()
    }

    /// Returns the address of the gateway on this machine, if that is the service.
    pub(super) fn own_gateway(&self) -> Option<Endpoint> {
        let service @ CheckedService::Gateway(..) = self.service()? else { return None };
        let scheme = if service.server_tls().is_some() { "https" } else { "http" };
        let address = service.listen().replace("0.0.0.0:", "127.0.0.1:").replace("[::]:", "[::1]:");

        let endpoint = vec![format!("{scheme}://{address}").parse().ok()?];
        EndpointArgs { endpoint, key: self.key.clone(), tls: TlsArgs::default() }.endpoints().ok()?.pop()
    }

    /// Returns the entries of replicas; None if etcd cannot be read. Reads them once.
    pub(super) async fn replicas(&self) -> Option<&RegisteredReplicas> {
        let read = async { read_replicas(self.service()?.registry()).await.ok() };
        self.replicas.get_or_init(|| read).await.as_ref()
    }

    /// Returns the registered ranks; None if etcd cannot be read.
    pub(super) async fn ranks(&self) -> Option<&[Rank]> {
        Some(&self.replicas().await?.ranks)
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

// === impl Rank ===

impl Rank {
    /// Returns the name of its replica in the worker's settings. All versions that a process holds have the same one.
    pub(super) fn configured_replica(&self) -> &str {
        &self.record.configured_replica
    }
}

async fn read_replicas(settings: &RegistrySettings) -> Result<RegisteredReplicas> {
    let registry = connect_registry(settings.options()?).await?;
    let members = registry.list(&Key::new(REPLICAS)?.below()).await?;
    let ranks = Vec::from_iter(members.iter().filter_map(decode_rank));
    let answers = Vec::from_iter(ranks.iter().filter(|rank| rank.number == 0).map(|leader| ReplicaStatus {
        name: leader.replica.clone(),
        model: leader.record.model.clone(),
        known_answers: leader.record.known_answers.clone(),
        ..ReplicaStatus::default()
    }));

    Ok(RegisteredReplicas {
        ranks,
        asleep: members.iter().filter_map(decode_sleeping_model).collect(),
        warnings: gateway::registry_warnings(&answers, members),
        answers,
    })
}

/// Connects to the registry with a short deadline.
pub(super) async fn connect_registry(options: EtcdOptions) -> Result<Registry, discovery::Error> {
    let deadline = options.deadline.min(RESPONSE_TIMEOUT).max(options.attempt_timeout);
    Registry::etcd(EtcdOptions { deadline, ..options }).await
}

/// Returns the name of a model if this member of the registry says that it sleeps.
fn decode_sleeping_model(member: &Member) -> Option<String> {
    let ReplicaKey::Model = parse_key(member.key.as_str())? else { return None };
    let record = ModelRecord::decode(&*member.value).ok()?;
    record.asleep.then_some(record.model)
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
