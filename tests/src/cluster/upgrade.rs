//! Tests that fingerprints and digests stay while a cluster is upgraded, and that no other files get them.
//!
//! `make test-upgrade` starts the first processes from the released program, and gives the trainer the released client.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use tests::{golden, repo_root};

use super::content::{apply, has_other_files, restart, succeed, wait_for_version};
use super::processes::{ClusterShape, ExtraSettings, MODEL, ProcessCluster, START_TIMEOUT, first_binary, run_with_key};
use super::tenants::{KEYS_IN_REGISTRY, create_key};
use crate::support::assay::{binary, command_with_binary};
use crate::support::folder::{ModelFolder, WEIGHTS};
use crate::support::tools::python_with;

/// Starts `trainer.py`; None if Python or its packages are missing.
#[expect(clippy::disallowed_methods, reason = "developers configure the tests with environment variables")]
fn start_trainer(cluster: &ProcessCluster, model: &str) -> Option<Child> {
    let source = std::env::var_os("SOURCE_BEFORE").map_or(repo_root().to_owned(), PathBuf::from);

    let mut python = Command::new(python_with("base")?);
    python
        .arg(repo_root().join("tests/src/cluster/trainer.py"))
        .arg(model)
        .args([cluster.endpoint(0), cluster.endpoint(1)]);
    python.env("PYTHONPATH", source.join("clients/python/src"));
    python.envs(cluster.key.iter().map(|key| ("ASSAY_API_KEY", key)));
    Some(python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
}

async fn start_cluster(gateways: usize) -> ProcessCluster {
    ProcessCluster::start(1, &ClusterShape { gateways, replicas: 2, tensor_parallel: 1, ranks: vec!["0..1"] }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trainer_gets_the_same_rewards_during_a_rolling_restart() {
    let mut cluster = start_cluster(2).await;
    let Some(mut trainer) = start_trainer(&cluster, MODEL) else { return };
    let mut steps = BufReader::new(trainer.stdout.take().unwrap()).lines().map(Result::unwrap);
    let first = steps.next().unwrap();

    // in the second round, no process remembers the first ones
    for index in [0, 1, 0, 1] {
        restart(&mut cluster.replicas[index][0]);
        cluster.wait_until_complete(START_TIMEOUT).await;
        restart(&mut cluster.gateways[index]);
        cluster.wait_until_complete(START_TIMEOUT).await;
    }

    finish_training(trainer, &first, steps);
}

/// Ends a trainer, and checks that all its steps had the same rewards.
fn finish_training(mut trainer: Child, first: &str, steps: impl Iterator<Item = String>) {
    drop(trainer.stdin.take());
    let later: Vec<_> = steps.collect();
    assert!(trainer.wait().unwrap().success());
    assert!(!later.is_empty() && later.iter().all(|rewards| rewards == first), "{first}, then {later:?}");
}

/// Starts a cluster with a reward file. Its first program creates the cluster's key, pinned to the served digest.
async fn start_with_pinned_key() -> ProcessCluster {
    let shape = ClusterShape { gateways: 2, replicas: 2, tensor_parallel: 1, ranks: vec!["0..1"] };
    let mut cluster = ProcessCluster::launch(1, &shape, ExtraSettings::for_gateways(KEYS_IN_REGISTRY)).await;
    let admin = create_key(&cluster, "--tenant admin --sees-all");
    cluster.key = Some(admin.clone());

    let reward = cluster.config("quality");
    fs::write(&reward, format!("model = '{MODEL}'\npolicy = {:?}\nmissing = -50", golden("qwen3"))).unwrap();
    let settings = fs::read_to_string(cluster.config("gateway")).unwrap();
    fs::write(cluster.config("gateway"), format!("rewards = [{reward:?}]\n{settings}")).unwrap();
    for gateway in &mut cluster.gateways {
        gateway.signal("TERM");
        gateway.restart_as(&first_binary());
    }
    cluster.wait_until_complete(START_TIMEOUT).await;

    let status = run_with_key(&admin, &format!("status --json --endpoint {}", cluster.endpoint(0))).unwrap();
    let status: serde_json::Value = status.parse().unwrap();
    let served = status["rewards"].as_array().unwrap().iter().find(|reward| reward["name"] == "quality").unwrap();
    let mut create = command_with_binary(&first_binary(), &["keys", "create", "--tenant", "lab"]);
    create.args(["--etcd", &cluster.etcd.endpoints()[0], "--reward-digest", served["digest"].as_str().unwrap()]);
    let created = create.output().unwrap();
    assert!(created.status.success(), "{created:?}");

    cluster.key = Some(String::from_utf8(created.stdout).unwrap().trim().to_owned());
    cluster.wait_until_complete(START_TIMEOUT).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pinned_key_gets_scores_during_a_rolling_restart_and_a_rollback() {
    let mut cluster = start_with_pinned_key().await;
    let Some(mut trainer) = start_trainer(&cluster, "quality") else { return };
    let mut steps = BufReader::new(trainer.stdout.take().unwrap()).lines().map(Result::unwrap);
    let first = steps.next().unwrap();

    let rows = repo_root().join("docs/model-card.jsonl");
    let score = format!("score --model quality --input {} --retry-for 10s --endpoint", rows.display());
    for program in [binary(), &first_binary()] {
        // the gateways, and then the replicas
        for index in 0..cluster.processes().count() {
            let process = cluster.processes().nth(index).unwrap();
            process.signal("TERM");
            process.restart_as(program);
            cluster.wait_until_complete(START_TIMEOUT).await;

            // the trainer would hide a refusal by waiting for another gateway
            for gateway in 0..2 {
                run_with_key(cluster.key.as_ref().unwrap(), &format!("{score} {}", cluster.endpoint(gateway))).unwrap();
            }
        }
    }
    finish_training(trainer, &first, steps);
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
