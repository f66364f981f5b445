//! Tests that weights keep their fingerprint while a cluster is upgraded, and that no other files get it.
//!
//! `make test-upgrade` starts the first processes from the released program, and gives the trainer the released client.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use tests::repo_root;

use super::content::{apply, has_other_files, restart, succeed, wait_for_version};
use super::processes::{ClusterShape, MODEL, ProcessCluster, START_TIMEOUT};
use crate::support::folder::{ModelFolder, WEIGHTS};
use crate::support::tools::install_packages;

/// Starts `trainer.py`; None if Python or its packages are missing.
#[expect(clippy::disallowed_methods, reason = "developers configure the tests with environment variables")]
fn start_trainer(cluster: &ProcessCluster) -> Option<Child> {
    let packages = install_packages("httpx2", &["httpx2>=2.0,<3"])?;
    let source = std::env::var_os("SOURCE_BEFORE").map_or(repo_root().to_owned(), PathBuf::from);

    let mut python = Command::new("python3");
    python.arg(repo_root().join("tests/src/cluster/trainer.py")).args([cluster.endpoint(0), cluster.endpoint(1)]);
    python.env("PYTHONPATH", std::env::join_paths([source.join("clients/python/src"), packages]).unwrap());
    Some(python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
}

async fn start_cluster(gateways: usize) -> ProcessCluster {
    ProcessCluster::start(1, &ClusterShape { gateways, replicas: 2, tensor_parallel: 1, ranks: vec!["0..1"] }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trainer_gets_the_same_rewards_during_a_rolling_restart() {
    let mut cluster = start_cluster(2).await;
    let Some(mut trainer) = start_trainer(&cluster) else { return };
    let mut steps = BufReader::new(trainer.stdout.take().unwrap()).lines().map(Result::unwrap);
    let first = steps.next().unwrap();

    // in the second round, no process remembers the first ones
    for index in [0, 1, 0, 1] {
        restart(&mut cluster.replicas[index][0]);
        cluster.wait_until_complete(START_TIMEOUT).await;
        restart(&mut cluster.gateways[index]);
        cluster.wait_until_complete(START_TIMEOUT).await;
    }

    drop(trainer.stdin.take());
    let later: Vec<_> = steps.collect();
    assert!(trainer.wait().unwrap().success());
    assert!(!later.is_empty() && later.iter().all(|rewards| *rewards == first), "{first}, then {later:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_with_one_other_bit_is_refused_during_a_rolling_restart() {
    let weights =
        ModelFolder::copy_golden(MODEL).set("config.json", &serde_json::json!({"transformers_version": "4.99"}));
    let mut cluster = start_cluster(1).await;
    restart(&mut cluster.replicas[0][0]);
    cluster.wait_until_complete(START_TIMEOUT).await;

    // replicas of both releases load it
    assert!(apply(&cluster, weights.path()).await.contains("generation 2 is served now"));
    cluster.wait_until_complete(START_TIMEOUT).await;
    let fingerprint = cluster.fingerprint().await;

    let weights = weights.flip_unsampled_bit();
    restart(&mut cluster.replicas[1][0]);
    let version = wait_for_version(&cluster, 2, has_other_files).await;
    let odd_file = format!("{}/{WEIGHTS} differs from the copy of r0", weights.path_str());
    assert!(version["problems"].to_string().contains(&odd_file), "{version}");
    assert_eq!(version["replicas_ready"], 1);

    assert!(apply(&cluster, weights.path()).await.contains("generation 3 is served now"));
    assert_ne!(cluster.fingerprint().await, fingerprint);

    // the digest of every byte renews the fingerprint
    let repaired = weights.flip_unsampled_bit();
    let described = repaired.inspect(&[]);
    let digest = described["digest"].as_str().unwrap();
    succeed(&cluster, &format!("load {} --digest {digest} --promote", repaired.path_str())).await;
    assert_eq!(described["fingerprint"], cluster.fingerprint().await);
}
