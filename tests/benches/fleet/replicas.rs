//! Runs many replicas in one process. Each has a shard's own code, a port, a connection to etcd, and a tiny model.

use std::process::{Child, Command};
use std::time::Duration;

use assembly::{ModelSpec, PermittedSources, ReplicaSpec, WeightsMemory, WeightsOptions};
use checkpoint::HubOptions;
use discovery::{EtcdOptions, Registry};
use model::Compute;
use runtime::Network;
use runtime::server::ConnectionLimits;
use shard::pool::{FreeMemory, MemoryGauge, MemoryPlace, PoolLedger, PrefixCacheOptions, PrefixCacheSize};
use shard::{Host, Patience};
use tests::golden;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

/// The process of all replicas. Dropping it is a `kill -9`.
pub(crate) struct FleetProcess(Child);

/// The memory of one replica. With a common ledger, each would wait for the loads of all others.
struct OwnMachine;

pub(crate) const MODEL: &str = "gemma2-v4";
/// The first argument with which this program runs replicas.
pub(crate) const COMMAND: &str = "replicas";
const RANKS: usize = 2;
const STEP_TOKENS: usize = 8192;

impl FleetProcess {
    pub(crate) fn start(etcd: &str, replicas: u32) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        Self(command.args([COMMAND, etcd, &replicas.to_string()]).spawn().unwrap())
    }
}

impl Drop for FleetProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl MemoryGauge for OwnMachine {
    fn measure(&self, _: MemoryPlace) -> Option<FreeMemory> {
        None
    }
}

/// Runs the replicas until one fails.
pub(crate) async fn run(etcd: &str, replicas: u32) {
    let hub = HubOptions::default();
    let spec = ModelSpec { source: golden(MODEL).display().to_string(), ..ModelSpec::default() };
    let network = Network::tcp(None, None);

    let mut hosts = Vec::new();
    for number in 0..replicas {
        let registry = Registry::etcd(etcd_options(etcd)).await.unwrap();
        let record = shard::read_record(&registry, MODEL).await;
        let model = assembly::host_in_cluster(&spec, &hub, &replica_spec(number), &record).unwrap();
        let listener = network.listen("127.0.0.1:0").await.unwrap();
        let host = Host::new(model, registry, network.clone());
        hosts.push(Host::run(vec![host], listener, Routes::default(), CancellationToken::new()));
    }

    // all at the same moment, which is the worst case for etcd
    let ended = JoinSet::from_iter(hosts).join_next().await;
    panic!("a replica has ended: {ended:?}");
}

/// Returns options with longer timeouts than a shard's. Hundreds of replicas share their cores with etcd here, so calls
/// would time out by chance. Repeated calls, reopened watches and lost leases would count as the cost of the fleet.
fn etcd_options(etcd: &str) -> EtcdOptions {
    let lease = Duration::from_secs(60);
    EtcdOptions { lease, attempt_timeout: lease / 3, deadline: lease, ..EtcdOptions::new([etcd]) }
}

fn replica_spec(number: u32) -> ReplicaSpec {
    ReplicaSpec {
        model: MODEL.to_owned(),
        name: format!("r{number:03}"),
        generation: 1,
        ranks: 0..RANKS,
        world_size: RANKS,
        computes: vec![Compute { step_tokens: STEP_TOKENS, ..Compute::default() }; RANKS],
        threads: RANKS,
        step_tokens: STEP_TOKENS,
        weights: WeightsOptions { memory: WeightsMemory::All, replicas: 1 },
        prefix_cache: PrefixCacheOptions {
            ledger: PoolLedger::new(OwnMachine).into(),
            ..assembly::memory::prefix_cache(PrefixCacheSize::Bytes(0))
        },
        known_answers: None,
        rewards: Vec::new(),
        advertise: None,
        connections: ConnectionLimits::default(),
        timeouts: Patience::default(),
        permitted_sources: PermittedSources::default(),
    }
}
