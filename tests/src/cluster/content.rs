//! Tests restarts of replicas and gateways after the folders of their weights were overwritten or deleted, and that a rolling upgrade
//! keeps promoted weights.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use serde_json::{Value, json};
use tests::golden;

use super::load::{GoldenItems, LoadClients};
use super::processes::{ClusterShape, MODEL, ProcessCluster, START_TIMEOUT, STEP_TOKENS, ServiceProcess};
use super::promotion::{doubled_checkpoint, models};
use crate::support::assay::{assay, wait_until};
use crate::support::folder::{ModelFolder, WEIGHTS};

async fn start_two_replicas() -> ProcessCluster {
    ProcessCluster::start(1, &ClusterShape { gateways: 1, replicas: 2, tensor_parallel: 1, ranks: vec!["0..1"] }).await
}

/// Starts the only replica of a cluster, with settings that name this folder.
fn start_replica(cluster: &ProcessCluster, folder: &ModelFolder) -> ServiceProcess {
    let config = cluster.config("shard");
    let line = format!(
        "shard --config {} --model {} --name {MODEL} --threads 1 --max-batch-tokens {STEP_TOKENS} --listen 127.0.0.1:0",
        config.display(),
        folder.path_str()
    );
    ServiceProcess::start("replica", &line, config.parent().unwrap())
}

/// Starts the only gateway of a cluster, with settings that name this folder.
fn start_gateway(cluster: &ProcessCluster, folder: &Path) -> ServiceProcess {
    let config = cluster.config("gateway");
    let line = format!(
        "gateway --config {} --model {} --name {MODEL} --max-length {STEP_TOKENS} --listen 127.0.0.1:{}",
        config.display(),
        folder.display(),
        cluster.ports[0]
    );
    ServiceProcess::start(
        &format!("gateway-{}", folder.file_name().unwrap().display()),
        &line,
        config.parent().unwrap(),
    )
}

pub(super) fn restart(process: &mut ServiceProcess) {
    process.signal("TERM");
    assert_eq!(process.wait(), Some(0), "{}", process.log());
    process.restart();
}

pub(super) async fn succeed(cluster: &ProcessCluster, arguments: &str) -> String {
    let output = models(cluster, 0, arguments).await;
    assert_eq!(output.status, Some(0), "{arguments}: {}", output.stderr);
    output.stdout
}

/// Waits until the listed version of a generation meets a condition, and returns it.
pub(super) async fn wait_for_version(
    cluster: &ProcessCluster,
    generation: u64,
    condition: impl Fn(&Value) -> bool,
) -> Value {
    let start = Instant::now();
    loop {
        let listed: Value = serde_json::from_str(&models(cluster, 0, "list --json").await.stdout).unwrap_or_default();
        let mut versions = listed["versions"].as_array().into_iter().flatten();
        if let Some(version) = versions.find(|version| version["generation"] == generation && condition(version)) {
            return version.clone();
        }
        assert!(start.elapsed() < START_TIMEOUT, "{listed}");
    }
}

pub(super) fn has_other_files(version: &Value) -> bool {
    version["problems"].to_string().contains("stands for weights with the digest")
}

/// Runs `apply` for a folder.
pub(super) async fn apply(cluster: &ProcessCluster, folder: &Path) -> String {
    let file = cluster.config("weights");
    fs::write(&file, format!("[{MODEL}]\nsource = {folder:?}\n")).unwrap();
    succeed(cluster, &format!("apply {}", file.display())).await
}

/// Copies the golden checkpoint as a trainer saves it at a step: with doubled scores, and other bytes in its config.
fn saved_again(step: u32) -> ModelFolder {
    let folder = ModelFolder::copy_golden(MODEL).copy(doubled_checkpoint().path(), &[WEIGHTS]);
    folder.set("config.json", &json!({ "transformers_version": format!("4.99.{step}") }))
}

/// Starts clients that check every score.
fn start_load(cluster: &ProcessCluster) -> LoadClients {
    LoadClients::start(&[cluster.endpoint(0)], Arc::new(GoldenItems::new(1)), 2)
}

/// Checks that clients get further scores, and that all were right and of these generations.
async fn assert_scores(load: LoadClients, generations: &[u64]) {
    let wanted = load.stats().correct + 20;
    tokio::task::block_in_place(|| wait_until("clients get scores", START_TIMEOUT, || load.stats().correct >= wanted));
    let stats = load.stop().await;
    assert!(stats.violations.is_empty(), "{:?}", stats.violations);
    assert_eq!(stats.generations.into_iter().collect::<Vec<_>>(), generations);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_finds_other_files_does_not_serve_them() {
    let latest = doubled_checkpoint();
    let mut cluster = start_two_replicas().await;
    assert!(apply(&cluster, latest.path()).await.contains("generation 2 is served now"));
    let load = start_load(&cluster);

    fs::copy(golden(MODEL).join(WEIGHTS), latest.path().join(WEIGHTS)).unwrap();
    restart(&mut cluster.replicas[0][0]);
    let version = wait_for_version(&cluster, 2, has_other_files).await;
    assert_eq!((&version["replicas"], &version["replicas_ready"]), (&json!(2), &json!(1)));
    let status = assay(&["status", "--json", "--endpoint", &cluster.endpoint(0)], b"").stdout;
    assert!(status.contains("is out of service: generation 2 stands for"), "{status}");
    assert_scores(load, &[2]).await;

    assert!(apply(&cluster, latest.path()).await.contains("generation 3 is served now"));
    assert_ne!(
        wait_for_version(&cluster, 3, |version| version["replicas_ready"] == 2).await["digest"],
        version["digest"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_folder_of_the_settings_may_be_overwritten_and_deleted() {
    let first = ModelFolder::copy_golden(MODEL);
    let next = saved_again(3);
    let incompatible = saved_again(4).write("chat_template.jinja", "{{ messages }}");
    let shape = ClusterShape { gateways: 1, replicas: 0, tensor_parallel: 1, ranks: Vec::new() };
    let cluster = ProcessCluster::start(1, &shape).await;
    let mut replica = start_replica(&cluster, &first);
    wait_for_version(&cluster, 1, |version| version["digest"] != "").await;

    let first = first.copy(saved_again(2).path(), &[WEIGHTS, "config.json"]);
    restart(&mut replica);
    assert_eq!(wait_for_version(&cluster, 1, has_other_files).await["replicas_ready"], 0);
    assert!(apply(&cluster, first.path()).await.contains("generation 2 is served now"));

    // generation 2 stays in the record for a rollback, and generation 1 is unloaded
    assert!(apply(&cluster, next.path()).await.contains("generation 3 is served now"));
    drop(first);
    restart(&mut replica);
    wait_for_version(&cluster, 2, |version| version["problems"] != json!([])).await;
    wait_for_version(&cluster, 3, |version| version["is_served"] == true).await;
    assert_scores(start_load(&cluster), &[3]).await;

    let refused = models(&cluster, 0, &format!("load {}", incompatible.path_str())).await;
    assert!(refused.stderr.contains("other rules than the served model (") && refused.stderr.contains("template"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_folder_of_a_gateway_may_be_overwritten_and_deleted_if_other_files_encode_alike() {
    let first = ModelFolder::copy_golden(MODEL);
    let [second, third] = [2, 3].map(saved_again);
    let shape = ClusterShape { gateways: 1, replicas: 0, tensor_parallel: 1, ranks: Vec::new() };
    let mut cluster = ProcessCluster::start(1, &shape).await;
    let _replica = start_replica(&cluster, &first);
    cluster.gateways.clear();
    cluster.gateways.push(start_gateway(&cluster, first.path()));
    wait_for_version(&cluster, 1, |version| version["digest"] != "").await;
    apply(&cluster, second.path()).await;
    apply(&cluster, third.path()).await;
    let fingerprint = cluster.fingerprint().await;

    let first = first.copy(saved_again(4).path(), &[WEIGHTS, "config.json"]);
    for deleted in [None, Some(first)] {
        drop(deleted);
        restart(&mut cluster.gateways[0]);
        wait_for_version(&cluster, 3, |version| version["is_served"] == true).await;
        assert_eq!(cluster.fingerprint().await, fingerprint);
        assert_scores(start_load(&cluster), &[3]).await;
    }
    // the files of generation 2 have other bytes than those that the gateway has read
    succeed(&cluster, "rollback").await;
    assert_scores(start_load(&cluster), &[2]).await;

    let mut mistyped = start_gateway(&cluster, &third.path().join("typo"));
    assert_ne!(mistyped.wait(), Some(0));
    assert!(mistyped.log().contains("neither a directory"), "{}", mistyped.log());

    let _second = second.write("chat_template.jinja", "{{ messages }}");
    restart(&mut cluster.gateways[0]);
    assert_ne!(cluster.gateways[0].wait(), Some(0));
    let log = cluster.gateways[0].log();
    assert!(log.contains("generation 2 cannot take its place: it is read by other rules ("), "{log}");
    assert!(log.contains("template"), "{log}");
}

/// `make test-upgrade` runs this with first processes of another build.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_keeps_promoted_weights_and_their_digest() {
    let weights = doubled_checkpoint();
    let mut cluster = start_two_replicas().await;
    let has_other_kernels = GoldenItems::new(1).accept_scores_of(cluster.endpoint(0)).await.has_earlier_scores();
    succeed(&cluster, &format!("load {} --promote", weights.path().display())).await;
    let fingerprint = cluster.fingerprint().await;

    let is_complete = |version: &Value| version["replicas_ready"] == 2;
    for replica in 0..2 {
        let load = (!has_other_kernels).then(|| start_load(&cluster));
        restart(&mut cluster.replicas[replica][0]);
        wait_for_version(&cluster, 2, is_complete).await;
        wait_for_version(&cluster, 1, is_complete).await;
        succeed(&cluster, "promote 2").await;
        if let Some(load) = load {
            assert_scores(load, &[2]).await;
        }
    }

    restart(&mut cluster.gateways[0]);
    wait_for_version(&cluster, 2, |version| is_complete(version) && version["digest"] != "").await;
    assert_eq!(cluster.fingerprint().await != fingerprint, has_other_kernels);
    assert!(apply(&cluster, weights.path()).await.contains("generation 2 is already served"));
    assert_scores(start_load(&cluster), &[2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rank_with_one_other_bit_is_refused_and_its_leader_stays_healthy() {
    let shape = ClusterShape { gateways: 1, replicas: 1, tensor_parallel: 2, ranks: vec!["0..1", "1..2"] };
    let mut cluster = ProcessCluster::start(1, &shape).await;
    cluster.replicas[0][1].signal("TERM");
    cluster.replicas[0][1].wait();

    let damaged = ModelFolder::copy_golden(MODEL).flip_unsampled_bit();
    let line = format!(
        "shard --config {} --model {} --name {MODEL} --replica r0 --tensor-parallel 2 --ranks 1..2 --listen 127.0.0.1:0",
        cluster.config("shard").display(),
        damaged.path_str()
    );
    let follower = ServiceProcess::start("damaged", &line, damaged.path());
    let refusal = format!("{WEIGHTS} differs from the leader's");
    tokio::task::block_in_place(|| wait_until(&refusal, START_TIMEOUT, || follower.log().contains(&refusal)));

    follower.signal("TERM");
    cluster.replicas[0][1].restart();
    cluster.wait_until_complete(START_TIMEOUT).await;
    assert_scores(start_load(&cluster), &[1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_with_a_damaged_copy_under_another_path_is_refused() {
    let shape = ClusterShape { gateways: 1, replicas: 1, tensor_parallel: 1, ranks: vec!["0..1"] };
    let cluster = ProcessCluster::start(1, &shape).await;

    let damaged = ModelFolder::copy_golden(MODEL).flip_unsampled_bit();
    let line = format!(
        "shard --config {} --model {} --name {MODEL} --replica r1 --listen 127.0.0.1:0",
        cluster.config("shard").display(),
        damaged.path_str()
    );
    let _replica = ServiceProcess::start("damaged", &line, damaged.path());

    let version =
        wait_for_version(&cluster, 1, |version| version["problems"].to_string().contains("damaged copy")).await;
    let odd_file = format!("{}/{WEIGHTS} differs from the copy of r0", damaged.path_str());
    assert!(version["problems"].to_string().contains(&odd_file), "{version}");
    assert_eq!(version["replicas_ready"], 1);
}
