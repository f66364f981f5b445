//! Tests with replicas that join, leave, misbehave and change. Clients get correct scores, or the reason why there is
//! none.

use std::time::Duration;

use discovery::{Incarnation, Key};
use proto::Message as _;
use proto::shard::v1 as wire;
use proto::v1::{ReplicaState, Status};
use tokio::time::sleep;

use super::cluster::*;
use super::fake::{FakeReplica, ReplicaBehavior, score};
use super::http::post;
use crate::{Gateway, Readiness, ServiceLimits, ServiceOptions};

const SHORT_TIMEOUT: Duration = Duration::from_millis(500);
const LONG_TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::test]
async fn pieces_of_a_dead_replica_are_computed_by_another() {
    let (cluster, fakes) = TestCluster::start(&["a", "b"]).await;
    fakes[1].set_behavior(ReplicaBehavior::Hold);
    let mut client = cluster.client.clone();
    let items = (0..20).map(|id| ids(&[id, 2, 3])).collect();
    let call = tokio::spawn(async move {
        client.score(proto::v1::ScoreRequest { items, options: None }).await.unwrap().into_inner().items
    });

    until(|| fakes[0].pieces() + fakes[1].pieces() == 20).await;
    let held = fakes[1].pieces();
    assert!(held > 0 && cluster.unanswered().await as usize >= held);

    fakes[1].disconnect();
    let items = call.await.unwrap();
    assert!(fakes[0].pieces() >= 20);

    for (id, item) in (0..).zip(items) {
        assert_eq!(item.results[0].score, Some(score(&[id, 2, 3])));
    }
}

#[tokio::test]
async fn a_replica_that_crashes_on_every_piece_loses_no_scores() {
    let (cluster, fakes) = TestCluster::start(&["a", "b"]).await;
    fakes[0].set_behavior(ReplicaBehavior::Die);

    for id in 0..10 {
        assert_eq!(cluster.score(vec![ids(&[id, 2])]).await.unwrap()[0].score, Some(score(&[id, 2])));
    }
    assert!(fakes[0].pieces() > 0);
}

#[tokio::test]
async fn a_broken_link_is_reopened() {
    let (cluster, fakes) = TestCluster::start(&["a"]).await;
    for attached in 2..5 {
        fakes[0].disconnect();
        until(|| fakes[0].attached() == attached).await;
    }
    cluster.until_state("a", ReplicaState::Ready).await;
    assert!(cluster.score(vec![text("a")]).await.unwrap()[0].score.is_some());
}

/// Starts a gateway with this timeout in its settings, and one replica.
async fn start_with_steps(timeout: Duration, has_long_steps: bool) -> (TestCluster, FakeReplica) {
    let mut options = options();
    options.limits.timeout = timeout;
    let (cluster, _) = TestCluster::with(options, &[]).await;

    let mut fake = cluster.fake("a").await;
    fake.configure(|properties| properties.welcome.has_long_steps = has_long_steps);
    fake.announce().await;
    cluster.until(|_, ready| ready == 1).await;
    (cluster, fake)
}

#[tokio::test]
async fn long_steps_lift_only_the_timeouts_that_nobody_has_chosen() {
    let default = ServiceLimits::default().timeout;
    for (timeout, has_long_steps, is_lifted) in
        [(default, true, true), (default, false, false), (default / 2, true, false)]
    {
        let (cluster, fake) = start_with_steps(timeout, has_long_steps).await;

        cluster.score_of(text("a")).await;
        assert_eq!(fake.last_timeout() > default, is_lifted);
        post(&cluster, "/classify", r#"{"input": "b"}"#).await;
        assert_eq!(fake.last_timeout() > default, is_lifted);
        post(&cluster, "/classify?timeout=60", r#"{"input": "c"}"#).await;
        assert!(fake.last_timeout() <= Duration::from_secs(60));
        assert_eq!(fake.pieces(), 3);
    }
}

#[tokio::test]
async fn a_lifted_timeout_still_limits_an_outage() {
    let timeout = ServiceLimits::default().timeout;
    let (cluster, mut fake) = start_with_steps(timeout, true).await;
    fake.deregister().await;
    fake.disconnect();
    cluster.until(|_, ready| ready == 0).await;

    let mut call = Box::pin(post(&cluster, "/classify", r#"{"input": "a"}"#));
    tokio::select! {
        _ = &mut call => panic!("the call has not waited for a replica"),
        () = cluster.until_unanswered(1) => tokio::time::pause(),
    }

    let (status, reason) = tokio::time::timeout(timeout, call).await.unwrap().error();
    assert!(status == 503 && reason.contains("no replica of the model"), "{status}: {reason}");
    cluster.until_unanswered(0).await;
}

#[tokio::test(start_paused = true)]
async fn calls_without_a_ready_replica_fail_with_the_reason() {
    let (cluster, _fakes) = TestCluster::start(&[]).await;
    let (status, reason) = cluster.score_failure(SHORT_TIMEOUT).await;
    assert_eq!(status, Status::Unavailable);
    assert!(reason.ends_with("no replica of the model is registered"), "{reason}");
    assert_eq!(cluster.observer.readiness().await, Readiness::Queueing);

    let mut fakes = Vec::new();
    for name in ["a", "b"] {
        let mut fake = cluster.fake(name).await;
        fake.configure(|properties| properties.text_digest = "other".to_owned());
        fake.announce().await;
        fakes.push(fake);
    }

    cluster.until_reason("a", "refuses this gateway: another tokenizer").await;
    cluster.until_reason("b", "refuses this gateway: another tokenizer").await;
    assert!(!cluster.observer.is_ready());
    assert!(matches!(cluster.observer.readiness().await, Readiness::Refused(_)));

    let (status, reason) = cluster.score_failure(SHORT_TIMEOUT).await;
    assert_eq!(status, Status::Unavailable);
    assert!(reason.contains("no replica of the model is ready: 2 of them"), "{reason}");

    // the suitable replica is used as soon as it joins
    fakes[0].configure(|properties| properties.text_digest = super::fake::DIGEST.to_owned());
    cluster.observer.until(true).await;
    assert!(cluster.score(vec![ids(&[1])]).await.unwrap()[0].score.is_some());
}

#[tokio::test(start_paused = true)]
async fn invalid_replica_results_are_retried_and_never_become_scores() {
    let (cluster, fakes) = TestCluster::start(&["a"]).await;
    for (behavior, attempts, expected) in [
        (ReplicaBehavior::OtherRows, 3, "ranks 0 and 1 computed different rows"),
        (ReplicaBehavior::NotFinite, 2, "the score is not a finite number"),
        (ReplicaBehavior::NoStamp, 3, "the replica failed: rank 1 did not identify its step"),
        (ReplicaBehavior::OneLogit, 3, "the replica failed: 1 partial logits and 2 checksums, for 1 outputs each"),
        (ReplicaBehavior::Fail, 3, "the replica failed: no memory"),
    ] {
        fakes[0].set_behavior(behavior);
        let before = fakes[0].pieces();
        assert_eq!(cluster.score_failure(LONG_TIMEOUT).await, (Status::Internal, expected.to_owned()));
        assert_eq!(fakes[0].pieces() - before, attempts, "{behavior:?}");
    }
    fakes[0].set_behavior(ReplicaBehavior::Respond);
    assert!(cluster.score(vec![ids(&[1])]).await.unwrap()[0].score.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_violates_the_protocol_is_disconnected() {
    let (cluster, fakes) = TestCluster::start(&["a"]).await;
    fakes[0].set_behavior(ReplicaBehavior::EmptyMessage);
    let (status, reason) = cluster.score_failure(LONG_TIMEOUT).await;
    assert_eq!(status, Status::Unavailable, "{reason}");
    assert_eq!((fakes[0].attached() >= 3, fakes[0].pieces()), (true, 3));
}

#[tokio::test(start_paused = true)]
async fn one_version_is_served_at_a_time() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let mut others = Vec::new();
    for name in ["b", "c"] {
        let mut fake = cluster.fake(name).await;
        fake.configure(|properties| {
            properties.welcome.fingerprint = "new".to_owned();
            properties.welcome.generation = 4;
        });
        fake.open_epoch(7).await;
        if name == "b" {
            cluster.until_state("b", ReplicaState::Standby).await;
            let reason = "another version is served, this replica has generation 4 and fingerprint new";
            cluster.until_reason("b", reason).await;
            // a gateway that starts now, without history, serves the same version
            for _ in 0..3 {
                let next = Gateway::start(options(), cluster.memory.registry(), cluster.network.clone()).unwrap();
                next.observer().until(true).await;
                let model = next.observer().status().await.models.remove(0);
                assert_eq!((model.generation, &*model.fingerprint), (3, "fingerprint"));
            }
            let results = cluster.score(vec![ids(&[1]); 10]).await.unwrap();
            assert!(results.iter().all(|result| (&*result.fingerprint, result.generation) == ("fingerprint", 3)));
            assert_eq!(fake.pieces(), 0);
        }
        others.push(fake);
    }

    cluster.until_state("a", ReplicaState::Standby).await;
    let results = cluster.score(vec![ids(&[1]); 10]).await.unwrap();
    assert!(results.iter().all(|result| (&*result.fingerprint, result.generation) == ("new", 4)));

    let model = &cluster.observer.status().await.models[0];
    assert_eq!((model.replicas_ready, model.replicas_standby), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn an_expired_lease_does_not_close_the_link() {
    let (cluster, mut fakes) = TestCluster::start(&["a"]).await;
    fakes[0].deregister().await;
    cluster.until(|replicas, _| replicas[0].ranks.is_empty()).await;
    assert!(cluster.score(vec![ids(&[1])]).await.unwrap()[0].score.is_some());

    cluster.memory.break_watches();
    fakes[0].announce().await;
    cluster.until(|replicas, _| !replicas[0].ranks.is_empty()).await;
    cluster.memory.break_watches();
    sleep(Duration::from_millis(50)).await;
    assert_eq!((fakes[0].attached(), cluster.observer.is_ready()), (1, true));

    // without a record, a broken link is not opened again
    fakes[0].deregister().await;
    cluster.until(|replicas, _| replicas[0].ranks.is_empty()).await;
    fakes[0].disconnect();
    cluster.until(|replicas, ready| replicas[0].state() == ReplicaState::Lost && ready == 0).await;
    sleep(Duration::from_millis(100)).await;
    assert_eq!(fakes[0].attached(), 1);

    fakes[0].announce().await;
    cluster.until_state("a", ReplicaState::Ready).await;
}

#[tokio::test(start_paused = true)]
async fn a_newer_epoch_replaces_the_link_and_an_older_one_does_not() {
    let (cluster, mut fakes) = TestCluster::start(&["a"]).await;
    fakes[0].set_behavior(ReplicaBehavior::Hold);
    let mut client = cluster.client.clone();
    let request = proto::v1::ScoreRequest { items: vec![ids(&[1, 2])], options: None };
    let call = tokio::spawn(async move { client.score(request).await.unwrap().into_inner() });
    until(|| fakes[0].pieces() == 1).await;

    fakes[0].set_behavior(ReplicaBehavior::Respond);
    fakes[0].open_epoch(5).await;
    assert_eq!(call.await.unwrap().items[0].results[0].score, Some(score(&[1, 2])));
    assert_eq!(fakes[0].attached(), 2);

    fakes[0].open_epoch(4).await;
    sleep(Duration::from_millis(50)).await;
    assert_eq!(fakes[0].attached(), 2);
    assert!(cluster.score(vec![ids(&[1])]).await.unwrap()[0].score.is_some());

    // the record says epoch 6 and the leader is in another one
    fakes[0].open_epoch(6).await;
    cluster.until(|replicas, ready| replicas[0].epoch == 6 && ready == 1).await;
    fakes[0].configure(|properties| properties.welcome.epoch = 7);
    fakes[0].disconnect();
    cluster.until_reason("a", "is incompatible: it is in epoch 7, not 6").await;
}

#[tokio::test(start_paused = true)]
async fn draining_and_declining_replicas_get_no_new_pieces() {
    let (cluster, fakes) = TestCluster::start(&["a", "b"]).await;
    fakes[0].broadcast(&wire::attach_response::Message::Draining(wire::Draining {}));
    cluster.until_state("a", ReplicaState::Draining).await;
    let results = cluster.score((0..10).map(|id| ids(&[id])).collect()).await.unwrap();
    assert!(results.iter().all(|result| result.score.is_some()));
    assert_eq!((fakes[0].pieces(), fakes[1].pieces()), (0, 10));

    // a replica that only declines gets no more work either
    fakes[1].set_behavior(ReplicaBehavior::Decline);
    let (status, reason) = cluster.score_failure(SHORT_TIMEOUT).await;
    assert_eq!((status, fakes[1].pieces()), (Status::DeadlineExceeded, 11), "{reason}");
}

#[tokio::test]
async fn only_replicas_with_a_common_protocol_version_are_used() {
    let options = ServiceOptions { protocol: protocol::Versions { lowest: 2, highest: 3 }, ..options() };
    let (cluster, _fakes) = TestCluster::with(options, &[]).await;
    let mut old = cluster.fake("old").await;
    let mut next = cluster.fake("next").await;
    old.configure(|served| served.welcome.protocol = 1);
    old.announce().await;
    next.announce().await;

    cluster.until_state("next", ReplicaState::Ready).await;
    cluster.until_reason("old", "refuses this gateway: no common version").await;
}

#[tokio::test]
async fn records_that_make_no_sense_are_ignored() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let registry = cluster.memory.registry();
    let claim = |key: &str, value: Vec<u8>| {
        let registry = registry.clone();
        let key = Key::new(key).unwrap();
        async move { registry.claim(&[key], Incarnation::random(), &value).await.unwrap() }
    };

    let _claims = [
        claim("replicas/b/ranks/0", b"\xff\xff".to_vec()).await,
        claim("replicas/c/ranks/x", b"\xff".to_vec()).await,
        claim("replicas/a/epoch", wire::EpochRecord { address: "h".to_owned() }.encode_to_vec()).await,
        claim("replicas", Vec::new()).await,
    ];

    let mut other = cluster.fake("d").await;
    let record = wire::RankRecord { model: "x".to_owned(), ..other.record() };
    other.write(&record.encode_to_vec()).await;
    cluster.until_reason("d", "the model \"x\" is not served here").await;
    let names: Vec<_> = cluster.observer.status().await.replicas.into_iter().map(|replica| replica.name).collect();
    assert_eq!((names, other.attached()), (vec!["a".to_owned(), "d".to_owned()], 0));
    assert!(cluster.score(vec![text("a")]).await.unwrap()[0].score.is_some());
}

#[tokio::test]
async fn a_replica_of_an_alias_belongs_to_the_model() {
    let (cluster, _fakes) = TestCluster::start(&[]).await;
    let mut fake = cluster.fake("a").await;
    fake.announce().await;
    cluster.until_state("a", ReplicaState::Ready).await;
    let record = wire::RankRecord { model: "/models/m".to_owned(), ..fake.record() };
    fake.write(&record.encode_to_vec()).await;
    assert!(cluster.score(vec![text("a")]).await.unwrap()[0].score.is_some());
    assert_eq!(cluster.observer.status().await.replicas[0].model, "m");
}

#[tokio::test]
async fn a_replica_with_steps_that_are_too_small_is_not_used() {
    let (cluster, _fakes) = TestCluster::start(&[]).await;
    let mut small = cluster.fake("small").await;
    small.configure(|properties| properties.welcome.step_tokens = 511);
    small.announce().await;
    let reason = "is incompatible: its steps hold 511 tokens, but a conversation may have 512";
    cluster.until_reason("small", reason).await;
}

#[tokio::test]
async fn a_replica_that_cannot_be_reached_is_tried_again() {
    let (cluster, _fakes) = TestCluster::start(&[]).await;
    let mut fake = cluster.fake("a").await;
    let record = wire::RankRecord { address: "nowhere".to_owned(), ..fake.record() };
    fake.write(&record.encode_to_vec()).await;
    cluster.until_reason("a", "cannot be reached").await;
    fake.announce().await;
    cluster.until_state("a", ReplicaState::Ready).await;
}
