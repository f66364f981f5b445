//! A cluster whose processes each have a working directory, an admin port, a lease and etcd nodes of their own. Weights
//! have relative paths, so they can be missing on one machine.

use std::net::TcpStream;
use std::time::Duration;

use discovery::etcd_cluster::EtcdCluster;
use proto::v1::{Options, Status};
use serde_json::Value;
use tempfile::TempDir;
use tests::golden;

use crate::cluster::load::GoldenItems;
use crate::cluster::processes::{MODEL, START_TIMEOUT, STEP_TOKENS, ServiceProcess, dial, free_port};
use crate::cluster::promotion::doubled_checkpoint;
use crate::support::assay::{CommandOutput, assay, wait_until};
use crate::support::up::get;

/// The gateways and the shards of a cluster.
pub(super) struct Machines {
    pub(super) gateways: Vec<MachineProcess>,
    pub(super) shards: Vec<MachineProcess>,
    /// The etcd nodes of the shards.
    etcd: Vec<String>,
}

/// A process with its working directory.
pub(super) struct MachineProcess {
    pub(super) process: ServiceProcess,
    pub(super) address: String,
    admin_address: String,
    folder: TempDir,
}

pub(super) fn until(description: &str, condition: impl FnMut() -> bool) {
    wait_until(description, START_TIMEOUT, condition);
}

#[track_caller]
pub(super) fn assert_prints(output: &CommandOutput, line: &str) {
    assert_eq!((output.status, output.stdout.trim()), (Some(0), line), "{}", output.stderr);
}

#[track_caller]
pub(super) fn assert_fails(output: &CommandOutput, status: i32, part: &str) {
    let CommandOutput { stdout, stderr, .. } = output;
    assert!(output.status == Some(status) && stderr.contains(part), "{:?}: {stdout}{stderr}", output.status);
}

// === impl Machines ===

impl Machines {
    pub(super) fn new(etcd: &[String]) -> Self {
        Self { gateways: Vec::new(), shards: Vec::new(), etcd: etcd.to_vec() }
    }

    /// Starts a cluster, and waits until it is complete.
    pub(super) fn start(etcd: &EtcdCluster, gateways: usize, shards: u64, lease: Duration) -> Self {
        let mut machines = Self::new(&etcd.endpoints());
        (0..shards).for_each(|_| machines.add_shard(lease));
        (0..gateways).for_each(|_| machines.add_gateway(&etcd.endpoints(), lease));
        for gateway in &machines.gateways {
            until("all replicas are ready", || gateway.status()["models"][0]["replicas_ready"] == shards);
        }
        machines
    }

    pub(super) fn add_shard(&mut self, lease: Duration) {
        self.add_named_shard(&format!("r{}", self.shards.len()), lease);
    }

    pub(super) fn add_named_shard(&mut self, name: &str, lease: Duration) {
        self.add_shard_with(name, lease, "");
    }

    pub(super) fn add_shard_with(&mut self, name: &str, lease: Duration, flags: &str) {
        let command = format!("shard --replica {name} --threads 1 --max-batch-tokens {STEP_TOKENS} {flags}");
        self.shards.push(MachineProcess::start(name, command.trim_end(), &registry_settings(&self.etcd, lease)));
    }

    /// Starts a replica with two ranks, each in a process of its own.
    pub(super) fn add_split_replica(&mut self, name: &str, lease: Duration) {
        for ranks in ["0..1", "1..2"] {
            let flags = format!("--tensor-parallel 2 --ranks {ranks} --threads 1 --max-batch-tokens {STEP_TOKENS}");
            let command = format!("shard --replica {name} {flags}");
            self.shards.push(MachineProcess::start(name, &command, &registry_settings(&self.etcd, lease)));
        }
    }

    /// Starts a gateway, and waits until it listens.
    pub(super) fn add_gateway(&mut self, etcd: &[String], lease: Duration) {
        self.start_gateway("", &format!("[limits]\nscore_cache = \"0B\"\n{}", registry_settings(etcd, lease)));
    }

    /// Starts a gateway with these flags, and with the cache of scores.
    pub(super) fn add_gateway_with(&mut self, etcd: &[String], lease: Duration, flags: &str) {
        self.start_gateway(flags, &registry_settings(etcd, lease));
    }

    fn start_gateway(&mut self, flags: &str, settings: &str) {
        let command = format!("gateway --max-length {STEP_TOKENS} {flags}");
        let gateway = MachineProcess::start("gateway", command.trim_end(), settings);
        gateway.until_listens();
        self.gateways.push(gateway);
    }

    /// Puts new weights on the machines of all shards.
    pub(super) fn add_weights(&self, name: &str) {
        self.shards.iter().for_each(|shard| shard.add_weights(name));
    }

    /// Runs `assay models` with the endpoints of all gateways.
    pub(super) fn models(&self, arguments: &str) -> CommandOutput {
        let endpoints: Vec<_> = self.gateways.iter().map(|gateway| gateway.address.as_str()).collect();
        let line = format!("models {arguments} --endpoint {}", endpoints.join(","));
        assay(&line.split_whitespace().collect::<Vec<_>>(), b"")
    }

    /// Runs `assay models apply` with this table for the model.
    pub(super) fn apply(&self, table: &str) -> CommandOutput {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("[{MODEL}]\n{table}\n")).unwrap();
        self.models(&format!("apply {}", file.path().display()))
    }

    /// Waits until each of these generations has this number of ready replicas.
    pub(super) fn until_held(&self, expected: &[(u64, u64)]) {
        until(&format!("generations and their replicas are {expected:?}"), || {
            let listed: Value = serde_json::from_str(&self.models("list --json").stdout).unwrap_or_default();
            let Some(versions) = listed["versions"].as_array() else { return false };
            expected.iter().all(|(generation, ready)| {
                let version = versions.iter().find(|version| version["generation"] == *generation);
                version.map_or(*ready == 0, |version| version["replicas_ready"] == *ready)
            })
        });
    }

    /// Scores at a gateway with a generation, or with the served one if it is 0. Returns the generation of the score.
    pub(super) fn score(&self, gateway: usize, generation: u64) -> impl Future<Output = Result<u64, Status>> + use<> {
        let endpoint = format!("http://{}", self.gateways[gateway].address);
        let (mut request, _) = GoldenItems::new(1).request();
        request.options = Some(Options { generation, ..request.options.unwrap_or_default() });
        async move {
            let response = dial(endpoint).await.unwrap().score(request).await.unwrap().into_inner();
            let result = &response.items[0].results[0];
            if result.status() == Status::Ok { Ok(result.generation) } else { Err(result.status()) }
        }
    }
}

fn registry_settings(etcd: &[String], lease: Duration) -> String {
    format!("[registry]\nendpoints = {etcd:?}\nlease = \"{lease:?}\"\nattempt = \"1s\"\n")
}

// === impl MachineProcess ===

impl MachineProcess {
    fn start(name: &str, command: &str, settings: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let address = format!("127.0.0.1:{}", free_port());
        let admin_address = format!("127.0.0.1:{}", free_port());
        std::fs::write(folder.path().join("settings.toml"), format!("http = {admin_address:?}\n{settings}")).unwrap();

        let line = format!("{command} --config settings.toml --model {} --listen {address}", golden(MODEL).display());
        Self { process: ServiceProcess::start_in(name, &line, folder.path()), address, admin_address, folder }
    }

    pub(super) fn add_weights(&self, name: &str) {
        std::fs::rename(doubled_checkpoint().keep(), self.folder.path().join(name)).unwrap();
    }

    pub(super) fn until_listens(&self) {
        until("the process listens", || TcpStream::connect(&self.address).is_ok());
    }

    pub(super) fn remove_weights(&self, name: &str) {
        std::fs::remove_dir_all(self.folder.path().join(name)).unwrap();
    }

    pub(super) fn get_public(&self, path: &str) -> (u16, String) {
        get(&self.address, path, "localhost")
    }

    pub(super) fn get_admin(&self, path: &str) -> (u16, String) {
        until("the admin port is open", || TcpStream::connect(&self.admin_address).is_ok());
        get(&self.admin_address, path, "localhost")
    }

    pub(super) fn is_ready(&self) -> bool {
        self.get_admin("/readyz").0 == 200
    }

    /// Returns the status of a gateway.
    pub(super) fn status(&self) -> Value {
        let printed = assay(&["status", "--json", "--endpoint", &self.address], b"");
        serde_json::from_str(&printed.stdout).unwrap_or_default()
    }

    /// Returns the tokens in a gateway's queue, from its metrics.
    pub(super) fn waiting_tokens(&self) -> f64 {
        let (_, metrics) = self.get_admin("/metrics");
        let series = format!("assay_gateway_waiting_tokens{{model={MODEL:?},");
        metrics
            .lines()
            .find_map(|line| line.strip_prefix(&series)?.rsplit(' ').next()?.parse().ok())
            .unwrap_or_default()
    }
}
