//! Tests a judge through a cluster of real processes.

use std::path::Path;

use discovery::etcd_cluster::EtcdCluster;
use serde_json::json;
use tests::golden;

use super::processes::{STEP_TOKENS, ServiceProcess, free_port};
use crate::support::assay::{assay, score};

fn rows() -> String {
    let row = |index: usize| {
        let responses = [format!("It is {index}."), "word ".repeat(index + 1)];
        let rubric = json!(["It is right.", { "text": "It is better.", "type": "pair", "weight": index + 1 }]);
        format!("{}\n", json!({ "prompt": format!("What is {index} + 0?"), "responses": responses, "rubric": rubric }))
    };
    (0..20).map(row).collect()
}

/// Starts a gateway with these further flags. Returns it with its endpoint.
fn start_gateway(common_flags: &str, flags: &str, folder: &Path) -> (ServiceProcess, String) {
    let port = free_port();
    let line =
        format!("gateway {common_flags} --max-length {STEP_TOKENS} --listen 127.0.0.1:{port} --http none {flags}");
    (ServiceProcess::start(&format!("gateway-{port}"), &line, folder), format!("http://127.0.0.1:{port}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn rewards_from_a_cluster_match_local_ones_also_after_a_rank_was_killed() {
    let etcd = EtcdCluster::start(1).await;
    let model = golden("language-model");
    let folder = tempfile::tempdir().unwrap();
    let common_flags = format!("--model {} --etcd {}", model.display(), etcd.endpoint(0));

    let shard = |ranks: &str| {
        let line = format!(
            "shard {common_flags} --output-kind labels --tensor-parallel 2 --ranks {ranks} --threads 1 \
             --max-batch-tokens {STEP_TOKENS} --listen 127.0.0.1:0"
        );
        ServiceProcess::start(&format!("ranks-{}", ranks.replace("..", "-")), &line, folder.path())
    };
    let [_leader, mut follower] = ["0..1", "1..2"].map(shard);

    let input = rows();
    let local = score(&model, &["--judge", "default"], &input).call;
    assert_eq!(local.status, Some(0), "{}", local.stderr);
    let score_at = |endpoint: &str| assay(&["score", "--endpoint", endpoint, "--retry-for", "60s"], input.as_bytes());

    // each gateway has a score cache of its own, so the replica computes all rows twice
    for is_killed in [false, true] {
        let (_gateway, endpoint) = start_gateway(&common_flags, "--judge default", folder.path());
        if is_killed {
            follower.signal("KILL");
            follower.restart();
        }
        let remote = score_at(&endpoint);
        assert_eq!(remote.status, Some(0), "{}", remote.stderr);
        assert!(remote.stdout == local.stdout, "the rewards are others through a cluster");
    }
}
