//! Tests the features of a language model through a cluster: a replica of two processes, and a gateway that does not
//! know the model's head.

use discovery::etcd_cluster::EtcdCluster;

use super::processes::{STEP, ServiceProcess, free_port};
use super::turn;
use crate::assay::{assay, expected, messages, score};
use crate::features::{FEATURES, language_model};

#[tokio::test(flavor = "multi_thread")]
async fn features_from_a_cluster_match_local_features() {
    let _turn = turn().await;
    let (etcd, model, folder) = (EtcdCluster::start(1).await, language_model(), tempfile::tempdir().unwrap());
    let (place, registry, port) = (model.path().display(), etcd.endpoint(0), free_port());
    let shard = |ranks: &str| {
        let line = format!(
            "shard --model {place} --output-kind features --tensor-parallel 2 --ranks {ranks} --threads 1 \
             --max-batch-tokens {STEP} --listen 127.0.0.1:0 --etcd {registry}"
        );
        ServiceProcess::of_line(&format!("ranks-{}", ranks.replace("..", "-")), &line, folder.path())
    };
    let _shards = ["0..1", "1..2"].map(shard);
    let line =
        format!("gateway --model {place} --max-length {STEP} --listen 127.0.0.1:{port} --http none --etcd {registry}");
    let _gateway = ServiceProcess::of_line("gateway", &line, folder.path());
    let input = messages(&expected("llama-sharded"));
    let endpoint = format!("http://127.0.0.1:{port}");
    let flags = ["score", "--endpoint", &endpoint, "--retry-for", "60s", FEATURES[0], FEATURES[1]];
    let there = assay(&flags, input.as_bytes());
    assert_eq!(there.status, Some(0), "{}", there.stderr);
    let here = score(model.path(), &[&FEATURES[..], &["--tensor-parallel", "2"]].concat(), &input).call;
    assert!(there.stdout == here.stdout, "features are others through a cluster");
}
