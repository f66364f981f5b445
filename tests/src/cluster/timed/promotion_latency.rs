//! Measures how much a promotion delays requests when replicas have both versions in memory.

use std::time::{Duration, Instant};

use proto::v1::reward_service_client::RewardServiceClient;
use proto::v1::version_service_client::VersionServiceClient;
use proto::v1::{ChangeVersionsRequest, ScoreRequest, VersionAction};
use tonic::transport::{Channel, Endpoint};

use crate::cluster::load::GoldenItems;
use crate::cluster::processes::{ClusterShape, ProcessCluster};
use crate::cluster::promotion::{doubled_checkpoint, models};

/// Number of promotions.
const ROUNDS: usize = 40;
/// Time in which the longest request is looked for, with a promotion at its start or without.
const WINDOW: Duration = Duration::from_millis(250);
/// The accepted delay. The processes share two slow cores with the tests, so single requests may take longer.
const MAX_DELAY: Duration = Duration::from_millis(50);

/// Sends one request after another for a while. Returns the time of the longest.
async fn longest_request(client: &mut RewardServiceClient<Channel>, request: &ScoreRequest) -> Duration {
    let start = Instant::now();
    let mut longest = Duration::ZERO;
    while start.elapsed() < WINDOW {
        let sent = Instant::now();
        let response = client.score(request.clone()).await.unwrap().into_inner();
        assert!(response.items[0].results[0].score.is_some(), "{response:?}");
        longest = longest.max(sent.elapsed());
    }
    longest
}

/// The median and the maximum of some durations.
struct LatencySummary {
    median: Duration,
    max: Duration,
}

fn summarize(mut times: Vec<Duration>) -> LatencySummary {
    times.sort_unstable();
    LatencySummary { median: times[times.len() / 2], max: times[times.len() - 1] }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_delays_requests_by_less_than_50_ms() {
    let shape = ClusterShape { gateways: 1, replicas: 2, tensor_parallel: 1, ranks: vec!["0..1"] };
    let cluster = ProcessCluster::start(1, &shape).await;
    let new_weights = doubled_checkpoint();
    let loaded = models(&cluster, 0, &format!("load {}", new_weights.path().display())).await;
    assert_eq!(loaded.status, Some(0), "{}", loaded.stderr);

    let channel = Endpoint::from_shared(cluster.endpoint(0)).unwrap().connect().await.unwrap();
    let mut scores = RewardServiceClient::new(channel.clone());
    let mut versions = VersionServiceClient::new(channel);
    let (mut request, _) = GoldenItems::new(1).request();
    request.items.truncate(1);

    let mut baseline = Vec::new();
    let mut during_promotion = Vec::new();
    for round in 0..ROUNDS {
        baseline.push(longest_request(&mut scores, &request).await);
        let generation = [2, 1][round % 2];
        let action = VersionAction::Promote.into();
        let promotion = ChangeVersionsRequest { action, generation, ..ChangeVersionsRequest::default() };
        let (longest, promoted) =
            tokio::join!(longest_request(&mut scores, &request), versions.change_versions(promotion));
        promoted.unwrap();
        during_promotion.push(longest);
    }

    let without = summarize(baseline);
    let with = summarize(during_promotion);
    println!("longest request in {WINDOW:?}, median and maximum of {ROUNDS}:");
    println!(
        "{:.1?} and {:.1?} without a promotion, {:.1?} and {:.1?} with one",
        without.median, without.max, with.median, with.max
    );
    assert!(
        with.median < without.median + MAX_DELAY,
        "{:?} with a promotion, {:?} without",
        with.median,
        without.median
    );
}
