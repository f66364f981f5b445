//! Tests of streams: answers arrive as they are done, reading is bounded, and each way to end works.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::v1;
use proto::v1::Status;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Request, Streaming};

use super::cluster::*;
use super::fake::{ReplicaBehavior, score};
use crate::{ServiceLimits, ServiceOptions};

type RequestSender = mpsc::UnboundedSender<v1::ScoreStreamRequest>;

async fn open_stream(cluster: &TestCluster) -> (RequestSender, Streaming<v1::ScoreStreamResponse>) {
    let (requests, outbound) = mpsc::unbounded_channel();
    let outbound = UnboundedReceiverStream::new(outbound);
    (requests, cluster.client.clone().score_stream(outbound).await.unwrap().into_inner())
}

fn request(id: u64, item: v1::Item) -> v1::ScoreStreamRequest {
    v1::ScoreStreamRequest { id, item: Some(item), options: None }
}

fn truncating_request(id: u64, item: v1::Item, max_length: u32) -> v1::ScoreStreamRequest {
    let truncation = v1::Truncation::Right.into();
    let options = Some(v1::Options { max_length, truncation, ..Default::default() });
    v1::ScoreStreamRequest { options, ..request(id, item) }
}

async fn collect_answers(mut answers: Streaming<v1::ScoreStreamResponse>) -> BTreeMap<u64, v1::ScoreStreamResponse> {
    let mut by_id = BTreeMap::new();
    while let Some(answer) = answers.message().await.unwrap() {
        assert!(by_id.insert(answer.id, answer).is_none());
    }
    by_id
}

fn statuses(answer: &v1::ScoreStreamResponse) -> Vec<Status> {
    answer.item.as_ref().unwrap().results.iter().map(v1::Result::status).collect()
}

#[tokio::test]
async fn every_item_is_answered_under_its_id() {
    let (cluster, _fakes) = TestCluster::start(&["a", "b"]).await;
    let (requests, answers) = open_stream(&cluster).await;

    for id in 0..500_u32 {
        requests.send(request(id.into(), ids(&[id, 1, 2]))).unwrap();
    }
    requests.send(request(500, group("p", &["a", "b", "c"]))).unwrap();
    drop(requests);

    let answers = collect_answers(answers).await;
    assert_eq!(answers.len(), 501);

    for id in 0..500 {
        let answer = &answers[&id.into()];
        assert_eq!(answer.item.as_ref().unwrap().results[0].score, Some(score(&[id, 1, 2])));
        assert!(answer.timing.unwrap().queue_seconds > 0.0);
    }
    assert_eq!(statuses(&answers[&500]), [Status::Ok; 3]);
}

#[tokio::test]
async fn stream_options_persist_until_replaced_and_a_bad_item_fails_alone() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let (requests, answers) = open_stream(&cluster).await;
    let unknown = Some(v1::Options { model: "x".to_owned(), ..Default::default() });

    requests.send(request(0, ids(&[1; 9]))).unwrap();
    requests.send(truncating_request(1, ids(&[1; 9]), 4)).unwrap();
    requests.send(request(2, ids(&[1; 9]))).unwrap();
    requests.send(truncating_request(3, group("p", &["a", "b"]), 9999)).unwrap();
    requests.send(v1::ScoreStreamRequest { options: unknown, ..request(4, ids(&[1])) }).unwrap();
    requests.send(v1::ScoreStreamRequest { item: None, ..truncating_request(5, ids(&[1]), 0) }).unwrap();
    requests.send(request(6, ids(&[1; 9]))).unwrap();
    drop(requests);

    let answers = collect_answers(answers).await;
    let actual: Vec<_> = answers.values().map(statuses).collect();
    let ok = Status::Ok;
    let truncated = Status::Truncated;
    let invalid = Status::Invalid;
    assert_eq!(
        actual,
        [vec![ok], vec![truncated], vec![truncated], vec![invalid; 2], vec![invalid], vec![invalid], vec![ok]]
    );

    let error = |id| answers[&id].item.as_ref().unwrap().results[0].error.clone();
    assert_eq!(error(3), "options.max_length: 9999 exceeds the model's limit of 512 tokens");
    assert_eq!(error(4), "the model \"x\" is not served; served models: m");
    assert_eq!(error(5), "item: the item is empty");
}

#[tokio::test]
async fn a_stream_is_not_read_beyond_its_limit_of_open_items() {
    let options =
        ServiceOptions { limits: ServiceLimits { stream_items: 3.try_into().unwrap(), ..limits() }, ..options() };
    let (cluster, fakes) = TestCluster::with(options, &["a"]).await;
    fakes[0].set_behavior(ReplicaBehavior::Hold);

    let (requests, answers) = open_stream(&cluster).await;
    for id in 0..10 {
        requests.send(request(id, ids(&[1, 2]))).unwrap();
    }
    cluster.until_unanswered(3).await;
    until_idle().await;
    assert_eq!((cluster.unanswered().await, fakes[0].pieces()), (3, 3));

    fakes[0].set_behavior(ReplicaBehavior::Respond);
    fakes[0].disconnect();
    drop(requests);
    assert_eq!(collect_answers(answers).await.len(), 10);
}

#[tokio::test]
async fn a_stream_waits_while_the_queue_is_full() {
    let mut options = options();
    options.limits.queue_conversations = 4;
    let (cluster, _fakes) = TestCluster::with(options, &["a"]).await;

    let (requests, answers) = open_stream(&cluster).await;
    for id in 0..30 {
        requests.send(request(id, ids(&[1, 2]))).unwrap();
    }
    drop(requests);

    let answers = collect_answers(answers).await;
    assert!(answers.values().all(|answer| statuses(answer) == [Status::Ok]), "{answers:?}");
    assert_eq!(answers.len(), 30);
}

#[tokio::test]
async fn reusing_the_id_of_an_unanswered_item_ends_the_stream() {
    let (cluster, fakes) = TestCluster::start(&["a"]).await;
    fakes[0].set_behavior(ReplicaBehavior::Hold);

    let (requests, mut answers) = open_stream(&cluster).await;
    requests.send(request(7, ids(&[1]))).unwrap();
    cluster.until_unanswered(1).await;
    requests.send(request(7, ids(&[1]))).unwrap();
    let actual = code(answers.message().await);
    assert_eq!(actual, (Code::InvalidArgument, "id: an item with id 7 is still pending".to_owned()));

    cluster.until_unanswered(0).await;

    // an id may be used again after its answer
    fakes[0].set_behavior(ReplicaBehavior::Respond);
    let (requests, mut answers) = open_stream(&cluster).await;
    for _ in 0..2 {
        requests.send(request(7, ids(&[1]))).unwrap();
        assert_eq!(answers.message().await.unwrap().unwrap().id, 7);
    }
}

#[tokio::test]
async fn items_of_a_disconnected_client_are_withdrawn() {
    let (cluster, fakes) = TestCluster::start(&["a"]).await;
    fakes[0].set_behavior(ReplicaBehavior::Hold);
    let (requests, answers) = open_stream(&cluster).await;
    for id in 0..5 {
        requests.send(request(id, ids(&[1, 2]))).unwrap();
    }
    cluster.until_unanswered(5).await;

    drop((answers, requests));
    cluster.until_unanswered(0).await;
    until(|| fakes[0].state.withdrawn.load(std::sync::atomic::Ordering::SeqCst) == 5).await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_ends_at_its_deadline_with_answers_to_all() {
    let (cluster, fakes) = TestCluster::start(&["a"]).await;
    fakes[0].set_behavior(ReplicaBehavior::Hold);
    let (requests, outbound) = mpsc::unbounded_channel();
    let mut stream_request = Request::new(UnboundedReceiverStream::new(outbound));
    stream_request.set_timeout(Duration::from_millis(600));
    let mut answers = cluster.client.clone().score_stream(stream_request).await.unwrap().into_inner();

    requests.send(request(1, ids(&[1]))).unwrap();
    let answer = answers.message().await.unwrap().unwrap();
    assert_eq!(statuses(&answer), [Status::DeadlineExceeded]);

    let end = timeout(Duration::from_secs(5), answers.message()).await.unwrap();
    assert_eq!(code(end).0, Code::DeadlineExceeded);
}

#[tokio::test]
async fn rows_wait_for_the_memory_of_their_answers_while_other_tenants_pass() {
    // each conversation counts as 100 MiB
    let models = vec![crate::ServedModel { features: 25 << 20, ..model("m") }];
    let (cluster, mut fakes) = TestCluster::with(ServiceOptions { models, ..options() }, &["a"]).await;
    fakes[0].configure(|served| {
        served.welcome.generation = 4;
        served.welcome.readout_kinds = vec![proto::shard::v1::ReadoutKind::Features.into()];
    });
    fakes[0].open_epoch(2).await;
    while cluster.observer.status().await.models[0].generation != 4 {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    cluster.until_state("a", v1::ReplicaState::Ready).await;
    fakes[0].set_behavior(ReplicaBehavior::Hold);

    let features = Some(v1::Options { output: v1::Output::Features.into(), ..Default::default() });
    let (requests, answers) = open_stream(&cluster).await;
    for id in 0..6 {
        let item = if id == 0 { group("p", &["a", "b"]) } else { ids(&[id, 1]) };
        requests.send(v1::ScoreStreamRequest { options: features.clone(), ..request(id.into(), item) }).unwrap();
    }
    cluster.until_unanswered(2).await;

    let mut call = tonic::Request::new(v1::ScoreRequest { items: vec![ids(&[9])], options: features });
    call.metadata_mut().insert(proto::TENANT_KEY, "other".parse().unwrap());
    let mut client = cluster.client.clone();
    let other = tokio::spawn(async move { client.score(call).await });
    cluster.until_unanswered(3).await;
    until_idle().await;
    assert_eq!(cluster.unanswered().await, 3);

    fakes[0].set_behavior(ReplicaBehavior::Respond);
    fakes[0].disconnect();
    drop(requests);
    other.await.unwrap().unwrap();
    let answers: Vec<_> = collect_answers(answers).await.values().flat_map(statuses).collect();
    assert_eq!(answers, [vec![Status::Invalid; 2], vec![Status::Ok; 5]].concat());
}
