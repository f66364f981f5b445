//! Measures what a large fleet costs etcd and the gateways: `make bench-fleet`.
//!
//! etcd and three gateways are real processes. The benchmark starts the replicas, kills and restarts all of them, and loads
//! a second version. It fails if the cost for each replica grows with the fleet.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a benchmark prints its results and stops at the first error"
)]

#[allow(dead_code, reason = "the benchmark of a gateway needs more of it")]
#[path = "../gateway/process.rs"]
mod process;
mod replicas;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use discovery::etcd_cluster::EtcdCluster;
use tests::golden;
use tokio::time::sleep;

use self::process::GatewayProcess;
use self::replicas::{FleetProcess, MODEL};

struct Cluster {
    etcd: String,
    gateways: [GatewayProcess; 3],
    replicas: u32,
}

/// Limit for the growth of etcd's bytes for each replica. They vary by up to a fifth, because a short state such as
/// "loading" is not always written. If each replica read all others, they would grow nearly eightfold.
const MAX_GROWTH: f64 = 1.5;
/// A guard against a hang.
const LINK_TIMEOUT: Duration = Duration::from_secs(600);
const IDLE_TIME: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[tokio::main]
async fn main() {
    if let [_, command, etcd, count] = &Vec::from_iter(std::env::args())[..]
        && command == replicas::COMMAND
    {
        return replicas::run(etcd, count.parse().unwrap()).await;
    }

    let small = measure_fleet(64).await;
    let large = measure_fleet(512).await;
    for (small, large) in small.iter().zip(&large) {
        let growth = large / small;
        assert!(growth <= MAX_GROWTH, "etcd's bytes for each replica grow {growth:.2} times");
    }
}

/// Returns etcd's bytes for each replica at the start, the restart and the load.
async fn measure_fleet(replicas: u32) -> [f64; 3] {
    println!("\n{replicas} replicas");
    let server = EtcdCluster::start(1).await;
    let etcd = server.endpoint(0);
    let cluster = Cluster { gateways: [(); 3].map(|()| GatewayProcess::launch(&etcd, &golden(MODEL))), etcd, replicas };
    cluster.wait_for_links(0).await;

    let start_fleet = || FleetProcess::start(&cluster.etcd, replicas);
    let (fleet, start) = cluster.measure("start", replicas, async { start_fleet() }).await;
    cluster.measure_idle_gateway().await;

    let kill_and_start = async {
        drop(fleet);
        cluster.wait_for_links(0).await;
        start_fleet()
    };
    let (_fleet, restart) = cluster.measure("restart", replicas, kill_and_start).await;
    let ((), load) = cluster.measure("load", 2 * replicas, async { cluster.load_version() }).await;
    [start, restart, load]
}

impl Cluster {
    /// Makes a change, and counts etcd's bytes for each replica until each gateway has this many links.
    async fn measure<T>(&self, name: &str, links: u32, change: impl Future<Output = T>) -> (T, f64) {
        let bytes_before = self.sent_bytes();
        let start = Instant::now();
        let result = change.await;
        self.wait_for_links(links).await;

        let time = start.elapsed();
        let bytes_per_replica = (self.sent_bytes() - bytes_before) / f64::from(self.replicas);
        println!("  {name:8} {time:5.1?}, and {:.1} kB from etcd for each replica", bytes_per_replica / 1e3);
        (result, bytes_per_replica)
    }

    async fn measure_idle_gateway(&self) {
        let gateway = &self.gateways[0];
        let before = gateway.cpu_time();
        sleep(IDLE_TIME).await;
        let percent = 100.0 * (gateway.cpu_time() - before).div_duration_f64(IDLE_TIME);
        println!("  an idle gateway takes {} MiB, and {percent:.1} % of a core", gateway.memory().current >> 20);
    }

    fn load_version(&self) {
        let mut command = Command::new(process::binary());
        command.args(["models", "load", "--endpoint", &self.gateways[0].address]).arg(golden(MODEL));
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    async fn wait_for_links(&self, links: u32) {
        let deadline = Instant::now() + LINK_TIMEOUT;
        for gateway in &self.gateways {
            while gateway.linked_replicas().await != Some(links) {
                assert!(Instant::now() < deadline, "{:?} links instead of {links}", gateway.linked_replicas().await);
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Returns etcd's own count of the bytes that it has sent to clients.
    fn sent_bytes(&self) -> f64 {
        let mut connection = TcpStream::connect(self.etcd.trim_start_matches("http://")).unwrap();
        connection.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        let mut metrics = String::new();
        connection.read_to_string(&mut metrics).unwrap();

        let name = "etcd_network_client_grpc_sent_bytes_total ";
        metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap()
    }
}
