//! Tests the features of a language model through a cluster: a replica of two processes, and a gateway that does not
//! know the model's head.

use discovery::etcd_cluster::EtcdCluster;

use super::processes::{STEP_TOKENS, ServiceProcess, free_port};
use crate::support::assay::{assay, golden_rows, messages, score};
use crate::support::features::{FEATURE_FLAGS, language_model};

#[tokio::test(flavor = "multi_thread")]
async fn features_from_a_cluster_match_local_features() {
    let etcd = EtcdCluster::start(1).await;
    let model = language_model();
    let folder = tempfile::tempdir().unwrap();
    let checkpoint = model.path().display();
    let registry = etcd.endpoint(0);
    let port = free_port();

    let shard = |ranks: &str| {
        let line = format!(
            "shard --model {checkpoint} --output-kind features --tensor-parallel 2 --ranks {ranks} --threads 1 \
             --max-batch-tokens {STEP_TOKENS} --listen 127.0.0.1:0 --etcd {registry}"
        );
        ServiceProcess::start(&format!("ranks-{}", ranks.replace("..", "-")), &line, folder.path())
    };
    let _shards = ["0..1", "1..2"].map(shard);

    let line = format!(
        "gateway --model {checkpoint} --max-length {STEP_TOKENS} --listen 127.0.0.1:{port} --http none \
         --etcd {registry}"
    );
    let _gateway = ServiceProcess::start("gateway", &line, folder.path());

    let input = messages(&golden_rows("llama-sharded"));
    let endpoint = format!("http://127.0.0.1:{port}");
    let flags = ["score", "--endpoint", &endpoint, "--retry-for", "60s", FEATURE_FLAGS[0], FEATURE_FLAGS[1]];
    let remote = assay(&flags, input.as_bytes());
    assert_eq!(remote.status, Some(0), "{}", remote.stderr);

    let local = score(model.path(), &[&FEATURE_FLAGS[..], &["--tensor-parallel", "2"]].concat(), &input).call;
    assert!(remote.stdout == local.stdout, "features are others through a cluster");
}
