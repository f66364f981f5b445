//! Tests of the score cache: a repeated request gets the computed score free of charge, and other tenants do not.

use std::time::Duration;

use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::cluster::*;
use super::fake::{Conduct, FakeReplica};
use super::keys::keyed;
use super::page::{HttpAnswer, JSON, ask};
use crate::{ServiceLimits, ServiceOptions};

/// Starts a gateway with a score cache and keys for these tenants.
async fn start(tenants: &[(&str, &str)]) -> (TestCluster, FakeReplica, Vec<String>, TempDir) {
    let (options, keys, folder) = keyed(tenants);
    let limits = ServiceLimits { score_cache: 1 << 20, ..limits() };
    let (cluster, mut fakes) = TestCluster::with(ServiceOptions { limits, ..options }, &["a"]).await;
    (cluster, fakes.remove(0), keys.iter().map(|key| format!("Bearer {key}")).collect(), folder)
}

/// Requests the rewards of texts.
fn rewards(cluster: &TestCluster, key: &str, texts: &[&str]) -> JoinHandle<HttpAnswer> {
    let (page, key) = (cluster.page.clone(), key.to_owned());
    let body = serde_json::json!({ "query": texts }).to_string();
    tokio::spawn(async move { ask(page, "/get_reward", &[JSON, ("authorization", &key)], Some(body)).await })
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
    let left =
        |answer: &HttpAnswer| answer.headers["x-ratelimit-remaining-tokens"].to_str().unwrap().parse::<u32>().unwrap();
    let first = rewards(&cluster, &keys[0], &["a b c"]).await.unwrap();
    let again = rewards(&cluster, &keys[0], &["a b c"]).await.unwrap();
    assert_eq!((cached(&first), cached(&again), fake.pieces()), (0, 1, 1));
    // the budget refills at one token per second
    assert!(first.text == again.text && left(&first) <= left(&again), "{} {}", left(&first), left(&again));
    // only new conversations of a batch are computed, and only once
    let batch = rewards(&cluster, &keys[0], &["x", "a b c", "x", "x"]).await.unwrap();
    assert_eq!((cached(&batch), fake.pieces()), (3, 2));
    let rewards_of = |answer: &HttpAnswer| answer.json()["rewards"].as_array().unwrap().clone();
    let of_batch = rewards_of(&batch);
    assert_eq!((&of_batch[1], &of_batch[2], &of_batch[3]), (&rewards_of(&first)[0], &of_batch[0], &of_batch[0]));
    let usage = cluster.observer.status().await.usage.remove(0);
    assert_eq!((&*usage.tenant, usage.scores), ("lab", 2));
    // another tenant learns nothing from the response time
    assert_eq!((cached(&rewards(&cluster, &keys[1], &["a b c"]).await.unwrap()), fake.pieces()), (0, 3));
}

#[tokio::test]
async fn cached_scores_of_other_weights_are_not_returned() {
    let (cluster, mut fake, keys, _folder) = start(&[("lab", "")]).await;
    assert_eq!(cached(&rewards(&cluster, &keys[0], &["a"]).await.unwrap()), 0);
    fake.change(|it| it.welcome.generation = 4);
    fake.open(2).await;
    while cluster.observer.status().await.models[0].generation != 4 {
        sleep(Duration::from_millis(2)).await;
    }
    let answer = rewards(&cluster, &keys[0], &["a"]).await.unwrap();
    assert_eq!((cached(&answer), &answer.headers["x-assay-generation"]), (0, &"4".parse().unwrap()));
}

#[tokio::test]
async fn a_duplicate_request_waits_for_the_computation_in_flight() {
    let (cluster, fake, keys, _folder) = start(&[("lab", "")]).await;
    fake.set(Conduct::Hold);
    let first = rewards(&cluster, &keys[0], &["a"]);
    cluster.until_held(1).await;
    let again = rewards(&cluster, &keys[0], &["a"]);
    sleep(Duration::from_millis(50)).await;
    assert_eq!((cluster.held().await, fake.pieces()), (1, 1));
    fake.set(Conduct::Respond);
    fake.cut();
    assert_eq!((cached(&first.await.unwrap()), cached(&again.await.unwrap())), (0, 1));
}

#[tokio::test]
async fn a_duplicate_request_is_computed_if_the_original_is_cancelled() {
    let (cluster, fake, keys, _folder) = start(&[("lab", "")]).await;
    fake.set(Conduct::Hold);
    let first = rewards(&cluster, &keys[0], &["a", "b"]);
    cluster.until_held(2).await;
    // a single conversation does not wait for a larger call
    let small = rewards(&cluster, &keys[0], &["a"]);
    cluster.until_held(3).await;
    let again = rewards(&cluster, &keys[0], &["a", "b"]);
    sleep(Duration::from_millis(50)).await;
    assert_eq!(cluster.held().await, 3);
    small.abort();
    first.abort();
    // the two conversations of this call
    until(|| fake.pieces() == 5).await;
    cluster.until_held(2).await;
    fake.set(Conduct::Respond);
    fake.cut();
    assert_eq!(cached(&again.await.unwrap()), 0);
}
