//! A hub with one model, an empty cache, and clients of hf-hub for them.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use hf_hub::repository::ModelInfo;
use hf_hub::{HFClient, HFClientBuilder, HFRepository, HFResult, RepoTypeModel};
use tempfile::TempDir;

use crate::hub_server::{HubServer, RecordedRequest};

pub const CONFIG: &str = "config.json";
pub const WEIGHTS: &str = "model.safetensors";
/// The end of the path of the weights on the storage host.
pub const STORED_WEIGHTS: &str = "//model.safetensors";
pub const TOKEN: &str = "secret";
pub const MIB: usize = 1 << 20;

/// The variable that is set in the process that [`run_with_environment`] starts.
const IS_CHILD: &str = "HF_HUB_TESTS_IS_CHILD";

pub struct Fixture {
    pub server: HubServer,
    pub cache: TempDir,
    pub commit: String,
    pub weights: Vec<u8>,
}

impl Fixture {
    pub fn new() -> Self {
        let server = HubServer::start();
        let weights: Vec<u8> = (0..3 * MIB).map(|index| (index % 251) as u8).collect();
        let commit = server.publish("owner/name", "main", &[(CONFIG, b"{}"), (WEIGHTS, &weights)]);
        Self { server, cache: tempfile::tempdir().unwrap(), commit, weights }
    }

    /// Returns the settings of a client that retries once.
    pub fn client(&self) -> HFClientBuilder {
        HFClient::builder()
            .endpoint(&self.server.url)
            .cache_dir(self.cache.path())
            .token(TOKEN)
            .retry_max_attempts(1)
            .retry_base_delay(Duration::from_millis(1))
    }

    pub fn model(&self) -> HFRepository<RepoTypeModel> {
        self.client().build().unwrap().model("owner", "name")
    }

    /// Requests the commit of `main` and the names of its files.
    pub async fn info(&self) -> HFResult<ModelInfo> {
        self.model().info().revision("main").send().await
    }

    /// Downloads a file of `main` into the cache.
    pub async fn download(&self, file: &str) -> HFResult<PathBuf> {
        self.model().download_file().filename(file).send().await
    }

    /// Returns the folder of the model in the cache.
    pub fn folder(&self) -> PathBuf {
        self.cache.path().join("models--owner--name")
    }

    /// Returns the requests for the content of the weights.
    pub fn transfers(&self) -> Vec<RecordedRequest> {
        let requests = self.server.requests().into_iter();
        requests.filter(|request| !request.is_head && request.path.ends_with(STORED_WEIGHTS)).collect()
    }
}

/// Runs the current test again in a process that has only these variables, and calls `test` there.
pub fn run_with_environment(variables: &[(&str, &str)], test: impl FnOnce()) {
    if std::env::var_os(IS_CHILD).is_some() {
        return test();
    }

    let thread = std::thread::current();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", thread.name().unwrap()]).env_clear().env(IS_CHILD, "1").envs(variables.iter().copied());
    let output = String::from_utf8(command.output().unwrap().stdout).unwrap();
    assert!(output.contains("1 passed"), "{output}");
}
