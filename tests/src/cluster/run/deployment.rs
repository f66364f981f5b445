//! The cluster of a run: two gateways, and three replicas of two hosts each. The settings are the defaults, with API
//! keys in etcd.

use std::fs;
use std::time::{Duration, Instant};

use discovery::etcd_cluster::EtcdCluster;
use tempfile::TempDir;
use tests::golden;
use tokio::time::{sleep, timeout};

use super::network::{BRIDGE_ADDRESS, Host};
use crate::cluster::processes::{MODEL, ServiceProcess, ready_replicas, run_with_key};

/// The processes and their hosts.
pub(super) struct Deployment {
    pub(super) gateways: Vec<HostedProcess>,
    pub(super) shards: Vec<HostedProcess>,
    pub(super) etcd: EtcdCluster,
    pub(super) key: String,
    _folder: TempDir,
}

/// A process on a host of its own.
pub(super) struct HostedProcess {
    pub(super) process: ServiceProcess,
    pub(super) host: Host,
}

const GATEWAYS: usize = 2;
const REPLICAS: usize = 3;
const RANKS: usize = 2;
const PORT: u16 = 7600;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

impl Deployment {
    pub(super) async fn start() -> Self {
        let etcd = EtcdCluster::start_at(BRIDGE_ADDRESS).await;
        let registry = format!("--etcd {}", etcd.endpoint(0));
        let key = run_with_key("", &format!("keys create --tenant run --manages-models {registry}")).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let config = folder.path().join("gateway.toml");
        fs::write(&config, "[keys]\nregistry = true\n").unwrap();

        let start = |number: usize, line: String| {
            let host = Host::new(number);
            let line =
                format!("{line} --model {} {registry} --listen {}:{PORT}", golden(MODEL).display(), host.address);
            let process = ServiceProcess::start_in_namespace(&host.address, &line, folder.path(), host.namespace());
            HostedProcess { process, host }
        };
        let gateways =
            (0..GATEWAYS).map(|index| start(10 + index, format!("gateway --config {}", config.display()))).collect();
        let mut shards = Vec::new();
        for index in 0..REPLICAS * RANKS {
            let rank = index % RANKS;
            let ranks = format!("--replica r{} --tensor-parallel {RANKS} --ranks {rank}..{}", index / RANKS, rank + 1);
            shards.push(start(20 + index, format!("shard {ranks} --threads 1 --max-batch-tokens 512")));
        }

        let deployment = Self { gateways, shards, etcd, key, _folder: folder };
        deployment.wait_until_complete().await;
        deployment
    }

    pub(super) fn urls(&self) -> Vec<String> {
        self.gateways.iter().map(|gateway| format!("http://{}:{PORT}", gateway.host.address)).collect()
    }

    /// Runs `assay models`.
    pub(super) fn models(&self, arguments: &str) {
        run_with_key(&self.key, &format!("models {arguments} --endpoint {}", self.urls().join(","))).unwrap();
    }

    /// Runs `assay settle`, which has to find a loss.
    pub(super) fn settle(&self) {
        let output = run_with_key("", &format!("settle --etcd {}", self.etcd.endpoint(0))).unwrap();
        assert!(output.contains("the state of the running processes"), "{output}");
    }

    /// Waits until every gateway can use every replica.
    pub(super) async fn wait_until_complete(&self) {
        let start = Instant::now();
        for url in self.urls() {
            while timeout(Duration::from_secs(5), ready_replicas(url.clone(), Some(&self.key))).await
                != Ok(Some(REPLICAS as u32))
            {
                assert!(start.elapsed() < RECOVERY_TIMEOUT, "{url} lacks replicas");
                sleep(Duration::from_millis(200)).await;
            }
        }
    }

    /// Returns the anonymous memory of each gateway in MiB, which leaves out the pages of the program.
    pub(super) fn gateway_memory(&self) -> Vec<u64> {
        let anonymous = |gateway: &HostedProcess| {
            let status = fs::read_to_string(format!("/proc/{}/status", gateway.process.id())).unwrap();
            let size = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
            size.trim().trim_end_matches(" kB").parse::<u64>().unwrap() >> 10
        };
        self.gateways.iter().map(anonymous).collect()
    }
}
