//! Tests of the score cache: a repeated request gets the computed score free of charge, and other tenants do not.

use std::time::Duration;

use proto::Message as _;
use proto::shard::v1::{RankRecord, RankState};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::cluster::*;
use super::fake::{FakeReplica, ReplicaBehavior};
use super::http::{HttpAnswer, JSON, send};
use super::keys::options_with_keys;
use crate::{ServiceLimits, ServiceOptions};

/// Starts a gateway with a score cache and keys for these tenants.
async fn start(tenants: &[(&str, &str)]) -> (TestCluster, FakeReplica, Vec<String>, TempDir) {
    let (options, keys, folder) = options_with_keys(tenants);
    let limits = ServiceLimits { score_cache: 1 << 20, ..limits() };
    let (cluster, mut fakes) = TestCluster::with(ServiceOptions { limits, ..options }, &["a"]).await;
    (cluster, fakes.remove(0), keys.iter().map(|key| format!("Bearer {key}")).collect(), folder)
}

/// Requests the rewards of texts.
fn rewards(cluster: &TestCluster, key: &str, texts: &[&str]) -> JoinHandle<HttpAnswer> {
    let router = cluster.router.clone();
    let key = key.to_owned();
    let body = serde_json::json!({ "query": texts }).to_string();
    tokio::spawn(async move {
        send(router, "/get_reward?template=given", &[JSON, ("authorization", &key)], Some(body)).await
    })
}

/// Returns the number of scores that were computed for another call, from the response's header.
#[track_caller]
fn cached(answer: &HttpAnswer) -> u32 {
    assert_eq!(answer.status, 200, "{}", answer.text);
    answer.headers["x-assay-cached"].to_str().unwrap().parse().unwrap()
}

#[tokio::test]
async fn repeated_conversations_come_from_the_cache_at_no_charge() {
    let (cluster, fake, keys, _folder) = start(&[("lab", "tokens_per_minute = 60"), ("other", "")]).await;
    let remaining_tokens =
        |answer: &HttpAnswer| answer.headers["x-ratelimit-remaining-tokens"].to_str().unwrap().parse::<u32>().unwrap();

    let first = rewards(&cluster, &keys[0], &["a b c"]).await.unwrap();
    let repeated = rewards(&cluster, &keys[0], &["a b c"]).await.unwrap();
    assert_eq!((cached(&first), cached(&repeated), fake.pieces()), (0, 1, 1));

    // the budget refills at one token per second
    assert!(
        first.text == repeated.text && remaining_tokens(&first) <= remaining_tokens(&repeated),
        "{} {}",
        remaining_tokens(&first),
        remaining_tokens(&repeated)
    );

    // only new conversations of a batch are computed, and only once
    let batch = rewards(&cluster, &keys[0], &["x", "a b c", "x", "x"]).await.unwrap();
    assert_eq!((cached(&batch), fake.pieces()), (3, 2));

    let rewards_of = |answer: &HttpAnswer| answer.json()["rewards"].as_array().unwrap().clone();
    let batch_rewards = rewards_of(&batch);
    assert_eq!(
        (&batch_rewards[1], &batch_rewards[2], &batch_rewards[3]),
        (&rewards_of(&first)[0], &batch_rewards[0], &batch_rewards[0])
    );

    let usage = cluster.observer.status().await.usage.remove(0);
    assert_eq!((&*usage.tenant, usage.scores), ("lab", 2));

    // another tenant learns nothing from the response time
    assert_eq!((cached(&rewards(&cluster, &keys[1], &["a b c"]).await.unwrap()), fake.pieces()), (0, 3));
}

#[tokio::test]
async fn a_faulty_replica_empties_the_cache() {
    let (cluster, mut fake, keys, _folder) = start(&[("lab", "")]).await;
    rewards(&cluster, &keys[0], &["a b c"]).await.unwrap();
    let mut healthy = cluster.fake("b").await;
    healthy.announce().await;
    cluster.until(|_, ready| ready == 2).await;

    let state = RankState::Loading.into();
    let record = RankRecord { state, problem: "other bits".to_owned(), is_faulty: true, ..fake.record() };
    fake.write(&record.encode_to_vec()).await;
    fake.disconnect();
    cluster.until_reason("a", "no worker has claimed rank 1").await;

    let again = rewards(&cluster, &keys[0], &["a b c"]).await.unwrap();
    assert_eq!((cached(&again), healthy.pieces()), (0, 1));
}

#[tokio::test]
async fn cached_scores_of_other_weights_are_not_returned() {
    let (cluster, mut fake, keys, _folder) = start(&[("lab", "")]).await;

    assert_eq!(cached(&rewards(&cluster, &keys[0], &["a"]).await.unwrap()), 0);

    fake.configure(|served| served.welcome.generation = 4);
    fake.open_epoch(2).await;
    while cluster.observer.status().await.models[0].generation != 4 {
        sleep(Duration::from_millis(2)).await;
    }
    let answer = rewards(&cluster, &keys[0], &["a"]).await.unwrap();
    assert_eq!((cached(&answer), &answer.headers["x-assay-generation"]), (0, &"4".parse().unwrap()));
}

#[tokio::test]
async fn a_duplicate_request_waits_for_the_computation_in_flight() {
    let (cluster, fake, keys, _folder) = start(&[("lab", "")]).await;
    fake.set_behavior(ReplicaBehavior::Hold);

    let first = rewards(&cluster, &keys[0], &["a"]);
    cluster.until_unanswered(1).await;
    let repeated = rewards(&cluster, &keys[0], &["a"]);
    until_idle().await;
    assert_eq!((cluster.unanswered().await, fake.pieces()), (1, 1));

    fake.set_behavior(ReplicaBehavior::Respond);
    fake.disconnect();
    assert_eq!((cached(&first.await.unwrap()), cached(&repeated.await.unwrap())), (0, 1));
}

#[tokio::test]
async fn a_duplicate_request_is_computed_if_the_original_is_cancelled() {
    let (cluster, fake, keys, _folder) = start(&[("lab", "")]).await;
    fake.set_behavior(ReplicaBehavior::Hold);

    let first = rewards(&cluster, &keys[0], &["a", "b"]);
    cluster.until_unanswered(2).await;

    // a single conversation does not wait for a larger call
    let small = rewards(&cluster, &keys[0], &["a"]);
    cluster.until_unanswered(3).await;
    let repeated = rewards(&cluster, &keys[0], &["a", "b"]);
    until_idle().await;
    assert_eq!(cluster.unanswered().await, 3);

    small.abort();
    first.abort();

    // the two conversations of this call
    until(|| fake.pieces() == 5).await;
    cluster.until_unanswered(2).await;

    fake.set_behavior(ReplicaBehavior::Respond);
    fake.disconnect();
    assert_eq!(cached(&repeated.await.unwrap()), 0);
}
