//! Tests the clusters of jobs, `assay up --cluster` and `assay wait`, on one host. `make test-slurm` has several.

use std::fs::{self, File, Permissions};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use discovery::etcd_cluster::{EtcdCluster, free_port};
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::golden;

use super::processes::{MODEL, START_TIMEOUT, ServiceProcess, run_with_key};
use super::promotion::doubled_checkpoint;
use crate::support::assay::{assay, score, wait_until};
use crate::support::http::post;
use crate::support::up::get;

const RUNS_ETCD: &str = "runs the job's etcd";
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

    fn node(&self, name: &str, model: &Path, flags: &str) -> ServiceProcess {
        self.slurm_node(0, name, model, &format!("--advertise 127.0.0.1 {flags}"))
    }

    #[expect(clippy::disallowed_methods, reason = "the node finds etcd as the test would")]
    fn slurm_node(&self, id: usize, name: &str, model: &Path, flags: &str) -> ServiceProcess {
        let settings = self.0.path().join(format!("{name}.toml"));
        fs::write(&settings, "registry = { lease = '3s', attempt = '1s' }").unwrap();
        let line = format!(
            "up {} --name final --cluster {} --config {} --threads 1 --prefix-cache 16MiB {flags}",
            model.display(),
            self.folder().display(),
            settings.display()
        );
        let variables = [("PATH", &*std::env::var("PATH").unwrap()), ("SLURM_NODEID", &*id.to_string())];
        ServiceProcess::start_with_variables(name, &line, &variables, self.0.path())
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

    /// Returns the error of a wait, after a check that it fails an `eval`.
    #[track_caller]
    fn failed_wait(&self, flags: &[&str]) -> String {
        let waited = assay(&[&["wait", self.folder().to_str().unwrap(), "--timeout", "60s"], flags].concat(), b"");
        assert_eq!((waited.status, &*waited.stdout), (Some(2), "false\n"));
        waited.stderr
    }

    /// Makes all nodes seem lost until their next heartbeats.
    fn age_heartbeats(&self) {
        for path in glob::glob(&format!("{}/node-*.json", self.folder().display())).unwrap() {
            File::open(path.unwrap()).unwrap().set_modified(SystemTime::now() - Duration::from_secs(20)).unwrap();
        }
    }

    fn etcd_listens(&self) -> bool {
        let job: Value = serde_json::from_slice(&fs::read(self.folder().join("job.json")).unwrap()).unwrap();
        TcpStream::connect(job["etcd"]["address"].as_str().unwrap()).is_ok()
    }
}

/// Signals the first etcd of a node and the shell beside it, as a scheduler does.
fn signal_etcd(node: &ServiceProcess, signal: &str) {
    let log = node.log();
    let (_, pid) = log.lines().find(|line| line.contains(RUNS_ETCD)).unwrap().split_once("pid=").unwrap();
    assert!(Command::new("kill").args(["-s", signal, "--", &format!("-{pid}")]).status().unwrap().success());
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

    let first = nodes.iter().position(|node| node.log().contains(RUNS_ETCD)).unwrap();
    signal_etcd(&nodes[first], "USR1");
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
    for path in ["/api/samples?model=final&tenant=local", "/api/run", "/api/status", "/assay/v1/versions"] {
        assert_eq!(get(&local, path, &local).0, 401, "{path}");
    }
    assert_fails(jobs[0].node("c", &golden(MODEL), ""), "was started with --etcd");

    let keys = jobs[0].folder().join("keys.toml").display().to_string();
    for (tenant, budget, status) in [("job", 1, 429), ("local", 1_000_000, 200)] {
        run_with_key("", &format!("keys update --file {keys} --tenant {tenant} --budget {budget}/day")).unwrap();
        // a cached score is free
        let mut rows = (0..).map(|number| json!({"items": [{"prompt": tenant, "response": number.to_string()}]}));
        wait_until(&format!("the budget of {tenant} applies"), START_TIMEOUT, || {
            post(&local, "/assay/v1/score", &rows.next().unwrap()).0 == status
        });
    }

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

    assert!(job.failed_wait(&[]).contains("needs etcd"));
}

#[test]
fn wrong_flags_and_settings_of_a_node_or_of_the_wait_fail_the_eval() {
    std::thread::scope(|scope| {
        for (flags, cause) in [("--no-such-flag", "--no-such-flag"), ("--advertise 203.0.113.0/24", "a subnet")] {
            scope.spawn(move || {
                let job = Job::new();
                let _node = job.slurm_node(0, "a", &golden(MODEL), flags);
                assert!(job.failed_wait(&[]).contains(cause));
            });
        }
    });
    assert!(Job::new().failed_wait(&["--replicas"]).contains("--replicas"));
    assert!(Job::new().failed_wait(&["--join-timeout", "1s"]).contains("share the folder"));
}

#[test]
fn a_job_that_is_warned_and_preempted_stores_its_usage_without_a_warning() {
    let job = Job::new();
    let later = job.slurm_node(1, "later", &golden(MODEL), "--advertise 127.0.0.0/8");
    wait_until("the later node has started", START_TIMEOUT, || job.folder().exists());
    let mut nodes = [job.node("first", &golden(MODEL), ""), later];
    let access = job.wait(2);

    let keys = format!("--file {}/keys.toml", job.folder().display());
    let api_key = run_with_key("", &format!("keys create {keys} --tenant lab --budget 1000000/month")).unwrap();
    for signal in ["USR1", "USR2"] {
        signal_etcd(&nodes[0], signal);
        nodes.iter().for_each(|node| node.signal(signal));
    }
    for url in &access.urls {
        let lab = Access { urls: vec![url.clone()], api_key: api_key.clone() };
        wait_until("the key scores", START_TIMEOUT, || job.score(&lab).is_ok());
    }

    // Slurm signals twice, and not all nodes at once
    signal_etcd(&nodes[0], "TERM");
    for node in &nodes {
        node.signal("TERM");
        wait_until("it shuts down", START_TIMEOUT, || node.log().contains("shutting down"));
        node.signal("TERM");
        std::thread::sleep(Duration::from_secs(1));
    }
    for node in &mut nodes {
        assert!(node.wait() == Some(0) && !node.log().contains("WARN"), "{}", node.log());
    }

    nodes[0].restart();
    let url = &job.wait(1).urls[0];
    let settled = run_with_key("", &format!("settle {}", job.folder().display())).unwrap();
    assert!(settled.contains("nothing to settle"), "{settled}");

    let row = &score(&golden(MODEL), &[], ROW).lines[0];
    let used = (2 * row["tokens"][0].as_u64().unwrap()).to_string();
    for line in [format!("keys list {keys}"), "usage --month".to_owned()] {
        let table = run_with_key(&access.api_key, &format!("{line} --endpoint {url}")).unwrap();
        let of_lab = table.lines().find(|line| line.starts_with("lab ")).unwrap();
        assert!(of_lab.split_whitespace().any(|cell| cell == used), "{used}: {table}");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
fn a_node_that_only_seems_lost_never_shares_the_files_of_etcd() {
    let job = Job::new();
    // all have the same host name and port
    let port = free_port();
    let start = |ip: &str| job.slurm_node(0, ip, &golden(MODEL), &format!("--advertise {ip} --port {port}"));
    let first = start("127.0.0.1");
    job.wait(1);

    first.signal("STOP");
    job.age_heartbeats();
    let mut second = start("127.0.0.2");
    wait_until("it joins", START_TIMEOUT, || second.log().contains("the gateway serves"));
    assert!(!second.log().contains(RUNS_ETCD));

    let database = File::open(job.folder().join("etcd/member/snap/db")).unwrap();
    signal_etcd(&first, "KILL");
    second.signal("KILL");
    second.restart();
    wait_until("it takes over", START_TIMEOUT, || second.log().contains("the gateway serves"));
    assert_eq!(database.metadata().unwrap().nlink(), 0);

    first.signal("CONT");
    wait_until("the first one gives up", START_TIMEOUT, || first.log().contains("has taken over"));
    assert!(!job.etcd_listens());
}

#[test]
fn a_folder_that_others_use_gets_no_secrets() {
    let job = Job::new();
    fs::create_dir_all(job.folder().join("data")).unwrap();
    fs::set_permissions(job.folder(), Permissions::from_mode(0o755)).unwrap();

    assert_fails(job.node("a", &golden(MODEL), ""), "other users have access");
    assert_eq!(fs::read_dir(job.folder()).unwrap().count(), 1);
}

#[test]
fn a_node_names_the_deleted_data_of_etcd() {
    let job = Job::new();
    let first = job.node("first", &golden(MODEL), "");
    job.wait(1);
    drop(first);
    wait_until("etcd ends", START_TIMEOUT, || !job.etcd_listens());
    job.age_heartbeats();

    fs::remove_dir_all(job.folder().join("etcd")).unwrap();
    assert_fails(job.node("second", &golden(MODEL), ""), "etcd is gone");
}
