//! Tests a cluster whose replicas have two kinds of numerics. Two dtypes stand for two kinds of GPU.

use std::path::Path;

use tests::golden;

use super::content::restart;
use super::processes::{ClusterShape, MODEL, ProcessCluster, START_TIMEOUT, ServiceProcess};
use crate::support::assay::{assay, wait_until};

fn start_in_int16(cluster: &ProcessCluster, name: &str, folder: &Path) -> Vec<ServiceProcess> {
    let flags = format!("--config {} --model {}", cluster.config("shard").display(), golden(MODEL).display());
    let line = format!("shard {flags} --replica {name} --dtype int16 --threads 1 --listen 127.0.0.1:0");
    vec![ServiceProcess::start(name, &line, folder)]
}

#[tokio::test(flavor = "multi_thread")]
async fn three_replicas_take_over_from_an_odd_first_one() {
    let shape = ClusterShape { gateways: 1, replicas: 1, tensor_parallel: 1, ranks: vec!["0..1"] };
    let mut cluster = ProcessCluster::start(1, &shape).await;
    let folder = tempfile::tempdir().unwrap();
    for name in ["r1", "r2", "r3"] {
        cluster.replicas.push(start_in_int16(&cluster, name, folder.path()));
    }

    let status = || assay(&["status", "--endpoint", &cluster.endpoint(0)], b"").stdout;
    wait_until("the first replica is idle", START_TIMEOUT, || status().contains("instead of `cpu int16"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_fingerprint_outlasts_its_majority_and_idle_replicas_are_named() {
    let shape = ClusterShape { gateways: 1, replicas: 1, tensor_parallel: 1, ranks: vec!["0..1"] };
    let mut cluster = ProcessCluster::start(1, &shape).await;
    let fingerprint = cluster.fingerprint().await;

    let folder = tempfile::tempdir().unwrap();
    for name in ["r1", "r2"] {
        cluster.replicas.push(start_in_int16(&cluster, name, folder.path()));
    }
    cluster.wait_until_linked(START_TIMEOUT).await;

    restart(&mut cluster.replicas[0][0]);
    restart(&mut cluster.gateways[0]);
    cluster.wait_until_linked(START_TIMEOUT).await;
    assert_eq!(cluster.fingerprint().await, fingerprint);

    let output = |command| assay(&[command, "--endpoint", &cluster.endpoint(0)], b"").stdout;
    let status = output("status");
    assert_eq!(status.matches("computes with `cpu int16").count(), 2, "{status}");
    let check = output("check");
    assert!(check.contains("ready, but without work: r1, r2: another version is served"), "{check}");

    // the end of a rollout
    cluster.replicas[0][0].signal("TERM");
    cluster.replicas[0][0].wait();
    cluster.replicas[0] = start_in_int16(&cluster, "r0", folder.path());
    cluster.wait_until_complete(START_TIMEOUT).await;
    assert_ne!(cluster.fingerprint().await, fingerprint);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_with_only_a_reward_file_has_the_generation_of_its_flags() {
    let shape = ClusterShape { gateways: 1, replicas: 1, tensor_parallel: 1, ranks: vec!["0..1"] };
    let mut cluster = ProcessCluster::start(1, &shape).await;
    let folder = tempfile::tempdir().unwrap();
    let reward = folder.path().join("quality.toml");
    std::fs::write(&reward, format!("model = {:?}", golden(MODEL))).unwrap();

    let flags = format!("--config {} --reward {}", cluster.config("shard").display(), reward.display());
    let line = format!("shard {flags} --replica r1 --generation 2 --threads 1 --listen 127.0.0.1:0");
    cluster.replicas.push(vec![ServiceProcess::start("r1", &line, folder.path())]);
    cluster.wait_until_linked(START_TIMEOUT).await;

    let check = assay(&["check", "--endpoint", &cluster.endpoint(0)], b"").stdout;
    assert!(check.contains("without work: r1: another version is served, this replica has generation 2"), "{check}");
}
