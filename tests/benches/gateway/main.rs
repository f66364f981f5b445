//! Measures a gateway's CPU time, latency and memory, with a replica that responds immediately: `make bench`.
//!
//! Only the gateway is measured, a process of the release binary with a real etcd (Linux: /proc). The load comes from
//! `assay bench` in another process, and the fake replica is in this one.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a benchmark prints its results and stops at the first error"
)]

#[allow(dead_code, reason = "the gateway's own tests need more of it")]
#[path = "../../../services/gateway/src/tests/fake.rs"]
mod fake;
mod http;
mod load;
mod memory;
mod process;

use checkpoint::HubOptions;
use discovery::Registry;
use discovery::etcd_cluster::EtcdCluster;
use runtime::Network;
use tests::golden;

use self::fake::{FakeReplica, ReplicaBehavior};
use self::process::GatewayProcess;

/// The model whose tokenizer the gateway uses.
const MODEL: &str = "gemma2-v4";
/// Tokens of the replica's steps; more than are ever in flight, so that credits do not limit the rate.
const STEP_TOKENS: u64 = 1 << 22;

#[tokio::main]
async fn main() {
    let etcd = EtcdCluster::start(1).await;
    let registry = discovery::Registry::etcd(etcd.options()).await.unwrap();
    let replica = start_replica(&registry).await;
    let gateway = GatewayProcess::start(&etcd.endpoint(0), &golden(MODEL)).await;

    println!("\nload of the machine: {}", std::fs::read_to_string("/proc/loadavg").unwrap_or_default().trim());
    load::bench_cpu(&gateway);
    load::bench_latency(&gateway);
    http::bench_cpu(&gateway).await;
    drop(gateway);

    replica.set_behavior(ReplicaBehavior::NoCredit);
    memory::bench(&etcd.endpoint(0), &golden(MODEL)).await;
}

/// Starts a replica that responds immediately.
async fn start_replica(registry: &Registry) -> FakeReplica {
    let checkpoint = checkpoint::locate(golden(MODEL).to_str().unwrap(), &HubOptions::default()).unwrap();
    let config = std::fs::read_to_string(&checkpoint.config).unwrap();
    let config = model::Config::parse(&checkpoint.config, &config).unwrap();

    let mut replica = FakeReplica::start("127.0.0.1:0", registry, &Network::tcp(None, None)).await;
    replica.configure(|settings| {
        settings.model = MODEL.to_owned();
        settings.text_digest = checkpoint.text_digest().unwrap().to_string();
        settings.welcome.vocab = config.vocab as u32;
        settings.welcome.step_tokens = STEP_TOKENS;
    });
    replica.announce().await;
    replica
}
