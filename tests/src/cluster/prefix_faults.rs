//! Tests killed workers of a replica of two processes, whose prefix cache is too small for its load. Prefixes return,
//! conversations take several steps, and every score has the bits that it has without a cache.

use std::sync::Arc;

use proto::v1 as wire;
use tokio::task::block_in_place;

use super::load::{GoldenItems, LoadClients};
use super::processes::{ClusterShape, ExtraSettings, ProcessCluster, START_TIMEOUT, dial};
use crate::support::assay::wait_until;
use crate::support::prefix_pool::{EVICTIONS, REUSED, WAIT_TIMEOUT, dialogue, episodes, metric};

/// Each of two ranks has 36 pages: little more than the gateway's longest conversation.
const SHARD_FLAGS: &str = "--max-batch-tokens 128 --prefix-cache 9MiB --http 127.0.0.1:0";
const COMPUTED: &str = "assay_shard_tokens_computed_total";
const LONG_TOKENS: usize = 2000;

/// Returns the address of the leader's admin port.
fn leader_http(cluster: &ProcessCluster) -> String {
    let log = cluster.replicas[0][0].log();
    let address = log.lines().find_map(|line| line.split_once("http address="));
    address.unwrap().1.trim_matches('"').to_owned()
}

/// Waits until a metric of the leader has grown by this much.
fn wait_for_growth(cluster: &ProcessCluster, name: &str, growth: usize) {
    let http = leader_http(cluster);
    let before = metric(&http, name);
    block_in_place(|| wait_until(name, WAIT_TIMEOUT, || metric(&http, name) >= before + growth));
}

fn kill_and_restart(cluster: &mut ProcessCluster, rank: usize) {
    let process = &mut cluster.replicas[0][rank];
    process.signal("KILL");
    process.restart();
}

/// Kills a worker in the middle of a long conversation, and checks its score. Returns false if it was answered before.
async fn kill_in_long_conversation(cluster: &mut ProcessCluster, rank: usize, number: usize) -> bool {
    let (request, expected) = GoldenItems::of_sequences(&[dialogue(number, LONG_TOKENS)]).request();
    let mut client = dial(cluster.endpoint(0)).await.unwrap();
    let http = leader_http(cluster);
    let before = metric(&http, COMPUTED);
    let call = tokio::spawn(async move { client.score(request).await });

    block_in_place(|| wait_until("the third step", WAIT_TIMEOUT, || metric(&http, COMPUTED) > before + 256));
    kill_and_restart(cluster, rank);
    let was_interrupted = !call.is_finished();

    let response: wire::ScoreResponse = call.await.unwrap().unwrap().into_inner();
    assert_eq!(response.items[0].results[0].score, Some(expected[0]), "{response:?}");
    cluster.wait_until_complete(START_TIMEOUT).await;
    was_interrupted
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_workers_with_a_small_pool_change_no_bit() {
    let shape = ClusterShape { gateways: 1, replicas: 1, tensor_parallel: 2, ranks: vec!["0..1", "1..2"] };
    let mut cluster = ProcessCluster::with_settings(1, &shape, ExtraSettings::for_shards(SHARD_FLAGS)).await;
    let items = Arc::new(GoldenItems::of_sequences(&episodes(9, 5)));

    for rank in [1, 0] {
        let load = LoadClients::start(&[cluster.endpoint(0)], Arc::clone(&items), 3);
        wait_for_growth(&cluster, EVICTIONS, 10);
        wait_for_growth(&cluster, REUSED, 500);

        kill_and_restart(&mut cluster, rank);
        block_in_place(|| wait_until("the new pool", START_TIMEOUT, || has_pool(&cluster, rank)));
        wait_for_growth(&cluster, REUSED, 500);
        let stats = load.stop().await;
        assert!(stats.violations.is_empty() && stats.correct > 0, "{stats:?}");

        let mut number = 100 * (rank + 1);
        while !kill_in_long_conversation(&mut cluster, rank, number).await {
            number += 1;
        }
    }
}

/// Returns true if the process of a rank has planned its pool since its last start.
fn has_pool(cluster: &ProcessCluster, rank: usize) -> bool {
    cluster.replicas[0][rank].log().contains("the prefix cache holds 2304 tokens")
}
