//! Starts, signals and stops the processes of a cluster.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use discovery::etcd_cluster::EtcdCluster;
pub(crate) use discovery::etcd_cluster::free_port;
use proto::v1 as wire;
use tempfile::TempDir;
use tests::golden;
use tonic::transport::{Channel, Endpoint};
use wire::reward_service_client::RewardServiceClient;
use wire::status_service_client::StatusServiceClient;

use crate::support::assay::{binary, command_with_binary, previous_binary};

/// The model that the clusters serve.
pub(crate) const MODEL: &str = "gemma2-v4";
/// Maximum number of tokens in a step, and therefore in a conversation.
pub(crate) const STEP_TOKENS: &str = "2048";
/// Timeout for a cluster to become complete.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The lease of claims in etcd.
pub(crate) const LEASE: Duration = Duration::from_secs(4);

/// A process that can be restarted with the same arguments. In tests of an upgrade, the first start uses another build.
pub(crate) struct ServiceProcess {
    pub(crate) name: String,
    arguments: Vec<String>,
    variables: Vec<(&'static str, String)>,
    child: Option<Child>,
    folder: PathBuf,
    /// The working directory; None for that of the test.
    directory: Option<PathBuf>,
    /// The file of its network namespace; None for that of the test.
    namespace: Option<String>,
    starts: usize,
}

/// A cluster of replicas and gateways with etcd.
pub(crate) struct ProcessCluster {
    pub(crate) etcd: EtcdCluster,
    pub(crate) gateways: Vec<ServiceProcess>,
    /// The workers of each replica, by rank.
    pub(crate) replicas: Vec<Vec<ServiceProcess>>,
    pub(crate) ports: Vec<u16>,
    /// The API key for requests to the gateways, if they need one.
    pub(crate) key: Option<String>,
    folder: TempDir,
}

/// The size of a cluster.
#[derive(Debug, Clone)]
pub(crate) struct ClusterShape {
    pub(crate) gateways: usize,
    pub(crate) replicas: usize,
    pub(crate) tensor_parallel: usize,
    /// The ranks of each worker of a replica.
    pub(crate) ranks: Vec<&'static str>,
}

/// Lines of TOML that are added to the settings of a cluster's processes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ExtraSettings<'a> {
    /// Settings for workers and gateways.
    shared: &'a str,
    gateways: &'a str,
    /// Flags of the workers, in place of the default size of a step.
    shard_flags: Option<&'a str>,
}

// === impl ExtraSettings ===

impl<'a> ExtraSettings<'a> {
    pub(crate) fn for_all(settings: &'a str) -> Self {
        Self { shared: settings, ..Self::default() }
    }

    pub(crate) fn for_gateways(settings: &'a str) -> Self {
        Self { gateways: settings, ..Self::default() }
    }

    pub(crate) fn for_shards(flags: &'a str) -> Self {
        Self { shard_flags: Some(flags), ..Self::default() }
    }
}

// === impl ServiceProcess ===

impl ServiceProcess {
    /// Starts the binary with the arguments in a line, separated by blanks. Output goes to a file in the folder.
    pub(crate) fn start(name: &str, line: &str, folder: &Path) -> Self {
        Self::start_with_variables(name, line, &[], folder)
    }

    /// Starts the binary with additional environment variables.
    pub(crate) fn start_with_variables(
        name: &str,
        line: &str,
        variables: &[(&'static str, &str)],
        folder: &Path,
    ) -> Self {
        let mut process = Self::new(name, line, variables, folder);
        process.restart();
        process
    }

    /// Starts the binary with the folder as its working directory, as if it had a machine of its own.
    pub(crate) fn start_in(name: &str, line: &str, folder: &Path) -> Self {
        let mut process = Self::new(name, line, &[], folder);
        process.directory = Some(folder.to_owned());
        process.restart();
        process
    }

    /// Starts the binary in a network namespace.
    #[cfg(target_os = "linux")]
    pub(crate) fn start_in_namespace(name: &str, line: &str, folder: &Path, namespace: String) -> Self {
        let mut process = Self::new(name, line, &[], folder);
        process.namespace = Some(namespace);
        process.restart();
        process
    }

    fn new(name: &str, line: &str, variables: &[(&'static str, &str)], folder: &Path) -> Self {
        let name = name.to_owned();
        let folder = folder.to_owned();
        let arguments = line.split_whitespace().map(str::to_owned).collect();
        let variables = variables.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        Self { name, arguments, variables, child: None, folder, directory: None, namespace: None, starts: 0 }
    }

    /// Waits until the process has ended, and starts it again.
    pub(crate) fn restart(&mut self) {
        let program = if self.starts == 0 { first_binary() } else { binary().to_owned() };
        self.restart_as(&program);
    }

    /// Does the same with this program.
    pub(crate) fn restart_as(&mut self, program: &Path) {
        self.wait();
        self.starts += 1;

        let log = File::create(self.folder.join(format!("{}.{}.log", self.name, self.starts))).unwrap();
        let arguments: Vec<&str> = self.arguments.iter().map(String::as_str).collect();
        let mut command = match &self.namespace {
            Some(file) => {
                command_with_binary(Path::new("nsenter"), &[&format!("--net={file}"), program.to_str().unwrap()])
            }
            None => command_with_binary(program, &[]),
        };
        command.args(arguments);
        command.envs(self.variables.iter().cloned()).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        if let Some(directory) = &self.directory {
            command.current_dir(directory);
        }
        self.child = Some(command.spawn().unwrap());
    }

    /// Returns the process id.
    pub(crate) fn id(&self) -> String {
        self.child.as_ref().unwrap().id().to_string()
    }

    /// Sends a signal; its name is as for `kill`.
    pub(crate) fn signal(&self, signal: &str) {
        let pid = self.id();
        let status = std::process::Command::new("kill").args([&format!("-{signal}"), &pid]).status().unwrap();
        assert!(status.success(), "kill -{signal} {}", self.name);
    }

    /// Waits until the process has ended, and returns its exit status.
    pub(crate) fn wait(&mut self) -> Option<i32> {
        self.child.take().and_then(|mut child| child.wait().unwrap().code())
    }

    /// Returns the exit status if the process has ended.
    pub(crate) fn exit_status(&mut self) -> Option<Option<i32>> {
        let status = self.child.as_mut()?.try_wait().unwrap()?;
        Some(status.code())
    }

    /// Returns the output since the last start.
    pub(crate) fn log(&self) -> String {
        let path = self.folder.join(format!("{}.{}.log", self.name, self.starts));
        std::fs::read_to_string(path).unwrap_or_default()
    }
}

impl Drop for ServiceProcess {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            let log = self.log();
            let tail = log.lines().rev().take(25).collect::<Vec<_>>();
            eprintln!("--- {}, the last of its log, newest first:\n{}", self.name, tail.join("\n"));
        }
    }
}

// === impl ProcessCluster ===

impl ProcessCluster {
    /// Starts etcd, workers and gateways, and waits until every gateway can use every replica.
    pub(crate) async fn start(etcd: usize, shape: &ClusterShape) -> Self {
        Self::with_settings(etcd, shape, ExtraSettings::default()).await
    }

    /// Starts a cluster as [`Self::start`] does, with additional settings.
    pub(crate) async fn with_settings(etcd: usize, shape: &ClusterShape, settings: ExtraSettings<'_>) -> Self {
        let mut cluster = Self::launch(etcd, shape, settings).await;
        let took = cluster.wait_until_complete(START_TIMEOUT).await;
        println!("{} processes are whole after {took:.1?}", cluster.processes().count());
        cluster
    }

    /// Starts all processes, but waits for etcd only.
    pub(crate) async fn launch(etcd: usize, shape: &ClusterShape, settings: ExtraSettings<'_>) -> Self {
        let etcd = EtcdCluster::start(etcd).await;
        let folder = tempfile::tempdir().unwrap();
        let endpoints: Vec<String> = etcd.endpoints().iter().map(|endpoint| format!("{endpoint:?}")).collect();
        let registry = format!(
            "[registry]\nendpoints = [{}]\nlease = \"{LEASE:?}\"\nattempt = \"1s\"\n{}",
            endpoints.join(", "),
            settings.shared
        );
        let model = golden(MODEL).display().to_string();

        let config = folder.path().join("shard.toml");
        let timeouts = "[patience]\nstep = \"3s\"\nforming = \"3s\"\n";
        std::fs::write(&config, format!("{registry}{timeouts}")).unwrap();
        let flags = settings.shard_flags.map_or_else(|| format!("--max-batch-tokens {STEP_TOKENS}"), str::to_owned);
        let start_worker = |replica: usize, ranks: &str| {
            let name = format!("replica-{replica}-ranks-{}", ranks.replace("..", "-"));
            let config = config.display();
            let world_size = shape.tensor_parallel;
            let line = format!(
                "shard --config {config} --model {model} --replica r{replica} --tensor-parallel {world_size} \
                 --ranks {ranks} --threads 1 {flags} --listen 127.0.0.1:0"
            );
            ServiceProcess::start(&name, &line, folder.path())
        };
        let start_replica = |replica| shape.ranks.iter().map(|ranks| start_worker(replica, ranks)).collect();
        let replicas = (0..shape.replicas).map(start_replica).collect();

        let config = folder.path().join("gateway.toml");
        // without the cache, repeated requests are computed again
        let routing = "http = \"none\"\n[limits]\nscore_cache = \"0B\"\n[routing]\nstalled_after = \"5s\"\n";
        std::fs::write(&config, format!("{routing}{registry}{}", settings.gateways)).unwrap();
        let ports: Vec<u16> = (0..shape.gateways).map(|_| free_port()).collect();
        let start_gateway = |(number, port): (usize, &u16)| {
            let config = config.display();
            let line = format!(
                "gateway --config {config} --model {model} --max-length {STEP_TOKENS} --listen 127.0.0.1:{port}"
            );
            ServiceProcess::start(&format!("gateway-{number}"), &line, folder.path())
        };
        let gateways = ports.iter().enumerate().map(start_gateway).collect();

        Self { etcd, gateways, replicas, ports, key: None, folder }
    }

    /// Returns the URL of a gateway.
    pub(crate) fn endpoint(&self, gateway: usize) -> String {
        format!("http://127.0.0.1:{}", self.ports[gateway])
    }

    /// Returns the configuration file of all gateways or of all shards.
    pub(crate) fn config(&self, service: &str) -> PathBuf {
        self.folder.path().join(format!("{service}.toml"))
    }

    /// Returns the gateways, then the workers.
    pub(crate) fn processes(&mut self) -> impl Iterator<Item = &mut ServiceProcess> {
        self.gateways.iter_mut().chain(self.replicas.iter_mut().flatten())
    }

    /// Waits until every gateway can use every replica, and returns the duration.
    pub(crate) async fn wait_until_complete(&mut self, timeout: Duration) -> Duration {
        self.wait_for_usable(self.replicas.len() as u32, timeout).await
    }

    /// Waits until every gateway can use this number of replicas, and returns the duration.
    pub(crate) async fn wait_for_usable(&mut self, replicas: u32, timeout: Duration) -> Duration {
        let key = self.key.clone();
        self.wait_for_count(async |endpoint| ready_replicas(endpoint, key.as_deref()).await, replicas, timeout).await
    }

    /// Waits until every gateway has a link to every replica, whichever version it has. Returns the duration.
    pub(crate) async fn wait_until_linked(&mut self, timeout: Duration) -> Duration {
        self.wait_for_count(linked_replicas, self.replicas.len() as u32, timeout).await
    }

    /// Returns the fingerprint that the first gateway serves.
    pub(crate) async fn fingerprint(&self) -> String {
        let models = dial(self.endpoint(0)).await.unwrap().list_models(wire::ListModelsRequest::default()).await;
        models.unwrap().into_inner().models.remove(0).fingerprint
    }

    /// Waits until `count` returns this number of replicas for every gateway, and returns the duration.
    async fn wait_for_count(
        &mut self,
        count: impl AsyncFn(String) -> Option<u32>,
        replicas: u32,
        timeout: Duration,
    ) -> Duration {
        let start = Instant::now();
        let mut counts = Vec::new();
        while start.elapsed() < timeout {
            counts.clear();
            for gateway in 0..self.ports.len() {
                let answer = tokio::time::timeout(Duration::from_secs(1), count(self.endpoint(gateway))).await;
                counts.push(answer.ok().flatten());
            }
            if counts.iter().all(|count| *count == Some(replicas)) {
                return start.elapsed();
            }

            for process in self.processes() {
                let exit_status = process.exit_status();
                assert_eq!(exit_status, None, "{} has ended: {}", process.name, process.log());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        panic!("after {timeout:?} the replicas that gateways can use are {counts:?}, expected {replicas} for each");
    }
}

/// Returns the program with which a cluster starts: the released one in `make test-upgrade`.
pub(crate) fn first_binary() -> PathBuf {
    previous_binary().unwrap_or_else(|| binary().to_owned())
}

/// Runs the binary with an API key and the arguments in a line. Returns its output, or all that it printed if it failed.
pub(crate) fn run_with_key(key: &str, line: &str) -> Result<String, String> {
    let arguments: Vec<_> = line.split_whitespace().collect();
    let output = command_with_binary(binary(), &arguments).env("ASSAY_API_KEY", key).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    if output.status.success() { Ok(stdout) } else { Err(stdout + &String::from_utf8_lossy(&output.stderr)) }
}

/// Connects to a gateway.
pub(crate) async fn dial(endpoint: String) -> Result<RewardServiceClient<Channel>, tonic::transport::Error> {
    let endpoint = Endpoint::from_shared(endpoint)?.connect_timeout(Duration::from_secs(1));
    Ok(RewardServiceClient::new(endpoint.connect().await?))
}

/// Returns the number of replicas of all versions that a gateway has links to; `None` if it does not respond.
async fn linked_replicas(endpoint: String) -> Option<u32> {
    let status = StatusServiceClient::connect(endpoint).await.ok()?.get_status(wire::GetStatusRequest::default()).await;
    status.ok()?.into_inner().models.first().map(|model| model.replicas_ready + model.replicas_standby)
}

/// Returns the number of replicas that a gateway can use; `None` if it does not respond.
pub(crate) async fn ready_replicas(endpoint: String, key: Option<&str>) -> Option<u32> {
    let mut request = tonic::Request::new(wire::ListModelsRequest::default());
    if let Some(key) = key {
        request.metadata_mut().insert("authorization", format!("Bearer {key}").parse().ok()?);
    }
    let response = dial(endpoint).await.ok()?.list_models(request).await.ok()?;
    response.into_inner().models.first().map(|model| model.replicas_ready)
}
