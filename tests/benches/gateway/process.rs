//! Runs the gateway as a process and reads its resource usage.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use proto::v1::GetStatusRequest;
use proto::v1::status_service_client::StatusServiceClient;
use tonic::transport::{Channel, Endpoint};

/// A gateway. It is killed when it is dropped.
pub(crate) struct GatewayProcess {
    child: Child,
    pub(crate) address: String,
}

/// The resident memory of a process, in bytes.
pub(crate) struct ResidentMemory {
    pub(crate) current: u64,
    /// The maximum since the last call of [`GatewayProcess::reset_peak`].
    pub(crate) peak: u64,
}

/// Returns the release build of the command, which is in the same target folder.
pub(crate) fn binary() -> PathBuf {
    let bench = std::env::current_exe().expect("a path");
    bench.ancestors().nth(2).expect("the target folder").join("assay")
}

/// Returns the user and system time of a process or a thread from its `stat` file.
pub(crate) fn cpu_time(stat: &str) -> Duration {
    let stat = std::fs::read_to_string(stat).unwrap();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    // utime and stime, in ticks of 10 ms
    let ticks: u64 = fields[11..13].iter().map(|ticks| ticks.parse::<u64>().unwrap()).sum();
    Duration::from_millis(ticks * 10)
}

// === impl GatewayProcess ===

impl GatewayProcess {
    /// Starts a gateway with default limits and waits for the replica.
    pub(crate) async fn start(etcd: &str, model: &Path) -> Self {
        let gateway = Self::launch(etcd, model);
        let start = Instant::now();
        while gateway.linked_replicas().await.is_none_or(|replicas| replicas == 0) {
            assert!(start.elapsed() < Duration::from_secs(30), "the gateway does not become ready");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        gateway
    }

    /// Starts a gateway without waiting for it.
    pub(crate) fn launch(etcd: &str, model: &Path) -> Self {
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let address = format!("127.0.0.1:{port}");
        let mut command = Command::new(binary());
        command.args(["gateway", "--http", "none", "--etcd", etcd, "--listen", &address, "--model"]).arg(model);
        let child = command.stderr(Stdio::null()).spawn().expect("the release binary");
        Self { child, address }
    }

    /// Returns the number of replicas that would accept work, of all versions; None if the gateway does not answer.
    pub(crate) async fn linked_replicas(&self) -> Option<u32> {
        let mut client = StatusServiceClient::new(self.endpoint().connect().await.ok()?);
        let status = client.get_status(GetStatusRequest::default()).await.ok()?.into_inner();
        Some(status.models.iter().map(|model| model.replicas_ready + model.replicas_standby).sum())
    }

    fn endpoint(&self) -> Endpoint {
        Endpoint::from_shared(format!("http://{}", self.address)).unwrap()
    }

    /// Opens a new connection.
    pub(crate) async fn dial(&self) -> Channel {
        self.endpoint().connect().await.unwrap()
    }

    /// Returns the CPU time used so far.
    pub(crate) fn cpu_time(&self) -> Duration {
        cpu_time(&format!("/proc/{}/stat", self.child.id()))
    }

    pub(crate) fn memory(&self) -> ResidentMemory {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let bytes = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
            line.split_whitespace().next().unwrap().parse::<u64>().unwrap() * 1024
        };
        ResidentMemory { current: bytes("VmRSS:"), peak: bytes("VmHWM:") }
    }

    pub(crate) fn reset_peak(&self) {
        std::fs::write(format!("/proc/{}/clear_refs", self.child.id()), "5").unwrap();
    }
}

impl Drop for GatewayProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
