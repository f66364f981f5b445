//! Tests the clusters of jobs, `assay up --cluster` and `assay wait`, on one host. `make test-slurm` has several.

use std::fs::{self, Permissions};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use discovery::etcd_cluster::{EtcdCluster, free_port};
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::golden;

use super::processes::{MODEL, START_TIMEOUT, ServiceProcess, run_with_key};
use super::promotion::doubled_checkpoint;
use crate::support::assay::{assay, score, wait_until};
use crate::support::http::post;

const ROW: &str = r#"{"prompt": "2 + 2?", "response": "4"}"#;

/// The folder of a job, and the logs of its nodes.
struct Job(TempDir);

/// The output of `assay wait`.
#[derive(Debug, PartialEq, serde::Deserialize)]
struct Access {
    urls: Vec<String>,
    api_key: String,
}

impl Job {
    fn new() -> Self {
        let job = Self(tempfile::tempdir().unwrap());
        fs::write(job.0.path().join("row.jsonl"), ROW).unwrap();
        job
    }

    fn folder(&self) -> PathBuf {
        self.0.path().join("job")
    }

    #[expect(clippy::disallowed_methods, reason = "the node finds etcd as the test would")]
    fn node(&self, name: &str, model: &Path, flags: &str) -> ServiceProcess {
        let settings = self.0.path().join(format!("{name}.toml"));
        fs::write(&settings, "registry = { lease = '3s', attempt = '1s' }").unwrap();
        let line = format!(
            "up {} --name final --cluster {} --config {} --advertise 127.0.0.1 --threads 1 --prefix-cache 16MiB {flags}",
            model.display(),
            self.folder().display(),
            settings.display()
        );
        ServiceProcess::start_with_variables(name, &line, &[("PATH", &std::env::var("PATH").unwrap())], self.0.path())
    }

    fn wait(&self, replicas: usize) -> Access {
        let line = format!("wait {} --replicas {replicas} --timeout 90s --json", self.folder().display());
        serde_json::from_str(&run_with_key("", &line).unwrap()).unwrap()
    }

    fn score(&self, access: &Access) -> Result<f32, String> {
        let line = format!("score --endpoint {} --input {}/row.jsonl", access.urls.join(","), self.0.path().display());
        let row: Value = serde_json::from_str(&run_with_key(&access.api_key, &line)?).unwrap();
        Ok(row["scores"][0].as_f64().unwrap() as f32)
    }

    fn etcd_listens(&self) -> bool {
        let job: Value = serde_json::from_slice(&fs::read(self.folder().join("job.json")).unwrap()).unwrap();
        TcpStream::connect(job["etcd"]["address"].as_str().unwrap()).is_ok()
    }
}

fn score_of_one_process() -> f32 {
    score(&golden(MODEL), &[], ROW).all_scores()[0]
}

#[track_caller]
fn assert_fails(mut node: ServiceProcess, words: &str) {
    wait_until("the node ends", START_TIMEOUT, || node.exit_status().is_some());
    assert_eq!(node.wait(), Some(2));
    assert!(node.log().contains(words), "{}", node.log());
}

#[test]
fn a_job_outlives_its_first_node_and_keeps_its_promotion_when_it_is_requeued() {
    let job = Job::new();
    let mut nodes = ["a", "b"].map(|name| job.node(name, &golden(MODEL), ""));
    let access = job.wait(2);
    let original = score_of_one_process();
    assert_eq!((access.urls.len(), job.score(&access)), (2, Ok(original)));
    assert_eq!(fs::metadata(job.folder()).unwrap().permissions().mode() & 0o777, 0o700);
    assert!(nodes.iter().all(|node| !node.log().contains(&access.api_key)));

    let weights = doubled_checkpoint();
    let promote = format!("models load {} --promote --endpoint {}", weights.path().display(), access.urls[0]);
    run_with_key(&access.api_key, &promote).unwrap();

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let list = format!("models list --endpoint {},{}", silent.local_addr().unwrap(), access.urls[0]);
    assert!(run_with_key(&access.api_key, &list).unwrap().contains("promote"));

    let first = nodes.iter().position(|node| node.log().contains("runs the job's etcd")).unwrap();
    nodes[first].signal("KILL");
    wait_until("etcd ends with its node", START_TIMEOUT, || !job.etcd_listens());
    assert_eq!(job.score(&access), Ok(2.0 * original));

    nodes[1 - first].signal("KILL");
    nodes.iter_mut().for_each(ServiceProcess::restart);
    assert_eq!(job.score(&job.wait(2)), Ok(2.0 * original));

    assert_fails(job.node("other", weights.path(), ""), "the digests of the weights");
    assert_fails(job.node("shorter", &golden(MODEL), "--max-length 64"), "max_length");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_jobs_in_one_etcd_do_not_mix() {
    let etcd = EtcdCluster::start(1).await;
    let weights = doubled_checkpoint();
    let jobs = [Job::new(), Job::new()];
    let port = free_port();
    let _nodes = [
        jobs[0].node("a", &golden(MODEL), &format!("--etcd {} --local-port {port}", etcd.endpoint(0))),
        jobs[1].node("b", weights.path(), &format!("--etcd {}", etcd.endpoint(0))),
    ];

    let [first, second] = jobs.each_ref().map(|job| job.wait(1));
    let original = score_of_one_process();
    assert_eq!((jobs[0].score(&first), jobs[1].score(&second)), (Ok(original), Ok(2.0 * original)));
    let request = json!({ "query": ["2 + 2?4"], "prompts": ["2 + 2?"] });
    assert_eq!(post(first.urls[0].trim_start_matches("http://"), "/get_reward", &request).0, 401);
    assert!(jobs[0].score(&Access { api_key: second.api_key, ..first }).is_err());

    let local = format!("127.0.0.1:{port}");
    assert_eq!(
        post(&local, "/get_reward?policy_format=literal", &request).1["rewards"][0].as_f64().unwrap() as f32,
        original
    );
    assert_eq!(post(&local, "/sleep", &json!({})).0, 403);
    assert_fails(jobs[0].node("c", &golden(MODEL), ""), "was started with --etcd");

    let folder = jobs[1].folder().display().to_string();
    run_with_key("", &format!("keys revoke job --file {folder}/keys.toml")).unwrap();
    let error = run_with_key("", &format!("wait {folder} --replicas 2 --timeout 60s")).unwrap_err();
    assert!(error.contains("refuses the job's key"), "{error}");
}

#[test]
fn a_node_with_another_reward_is_refused_also_in_the_folder_of_an_earlier_release() {
    let job = Job::new();
    let write = |name: &str, text: &str| fs::write(job.0.path().join(name), text).unwrap();
    let node = |name| job.node(name, &golden("language-model"), &format!("--reward {}/r.toml", job.0.path().display()));
    let reward = "model = 'final'\njudge = 'j.toml'\n";
    write("r.toml", reward);
    write("j.toml", "extends = 'default'");
    let _first = node("a");
    job.wait(1);

    let record = job.folder().join("rewards.json");
    fs::remove_file(&record).unwrap();
    let _second = node("b");
    job.wait(2);

    write("r.toml", &format!("{reward}missing = -50"));
    assert_fails(node("option"), "for r, missing is -50 instead of raise");
    write("j.toml", "extends = 'default'\nmin_mass = 0");
    assert_fails(node("judge"), "the digest of the judge is");

    let mut of_gpus: Value = serde_json::from_slice(&fs::read(&record).unwrap()).unwrap();
    of_gpus["numerics"] = json!(["a GPU"]);
    fs::write(record, of_gpus.to_string()).unwrap();
    assert_fails(node("numerics"), r#"instead of ["a GPU"]"#);
}

#[test]
fn a_missing_etcd_is_named_before_the_model_is_opened_and_ends_the_wait() {
    let job = Job::new();
    assert_fails(job.node("a", Path::new("/no/model"), "--etcd-program /no/etcd"), "without root");

    let waited = assay(&["wait", job.folder().to_str().unwrap(), "--timeout", "60s"], b"");
    assert_eq!((waited.status, &*waited.stdout), (Some(2), "false\n"));
    assert!(waited.stderr.contains("needs etcd"), "{}", waited.stderr);
}

#[test]
fn a_folder_that_others_use_gets_no_secrets() {
    let job = Job::new();
    fs::create_dir_all(job.folder().join("data")).unwrap();
    fs::set_permissions(job.folder(), Permissions::from_mode(0o755)).unwrap();

    assert_fails(job.node("a", &golden(MODEL), ""), "other users have access");
    assert_eq!(fs::read_dir(job.folder()).unwrap().count(), 1);
}
