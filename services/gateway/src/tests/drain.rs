//! Tests of the shutdown: accepted requests are finished, and new ones are refused.

use std::time::Duration;

use proto::v1;
use proto::v1::Status;
use runtime::Ended;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Code;

use super::cluster::*;
use super::fake::{FakeReplica, ReplicaBehavior};
use crate::{ServiceLimits, ServiceOptions};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// An open call and an open stream with one item each, at a replica that does not answer.
struct OpenCalls {
    call: tokio::task::JoinHandle<Result<v1::ScoreResponse, tonic::Status>>,
    requests: mpsc::UnboundedSender<v1::ScoreStreamRequest>,
    answers: tonic::Streaming<v1::ScoreStreamResponse>,
}

async fn open_calls(cluster: &TestCluster, fake: &FakeReplica) -> OpenCalls {
    fake.set_behavior(ReplicaBehavior::Hold);
    let mut client = cluster.client.clone();
    let request = v1::ScoreRequest { items: vec![ids(&[1, 2])], options: None };
    let call = tokio::spawn(async move { client.score(request).await.map(tonic::Response::into_inner) });

    let (requests, outbound) = mpsc::unbounded_channel();
    let outbound = UnboundedReceiverStream::new(outbound);
    let answers = cluster.client.clone().score_stream(outbound).await.unwrap().into_inner();
    requests.send(v1::ScoreStreamRequest { id: 1, item: Some(ids(&[3])), options: None }).unwrap();

    cluster.until_unanswered(2).await;
    OpenCalls { call, requests, answers }
}

#[tokio::test(start_paused = true)]
async fn a_drain_finishes_accepted_requests() {
    let (cluster, fakes) = TestCluster::start(&["a"]).await;
    let OpenCalls { call, requests, mut answers } = open_calls(&cluster, &fakes[0]).await;

    cluster.shutdown.cancel();
    sleep(Duration::from_millis(50)).await;
    requests.send(v1::ScoreStreamRequest { id: 2, item: Some(ids(&[3])), options: None }).unwrap();

    fakes[0].set_behavior(ReplicaBehavior::Respond);
    fakes[0].disconnect();
    assert_eq!(call.await.unwrap().unwrap().items[0].results[0].status(), Status::Ok);

    let answer = answers.message().await.unwrap().unwrap();
    assert_eq!((answer.id, answer.item.unwrap().results[0].status()), (1, Status::Ok));
    assert_eq!(code(answers.message().await).0, Code::Unavailable);

    timeout(SHUTDOWN_TIMEOUT, cluster.serving).await.unwrap().unwrap().unwrap();
    assert!(cluster.client.clone().list_models(v1::ListModelsRequest::default()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn requests_unfinished_at_the_drain_timeout_fail_as_unavailable() {
    let options =
        ServiceOptions { limits: ServiceLimits { drain: Duration::from_millis(100), ..limits() }, ..options() };
    let (cluster, fakes) = TestCluster::with(options, &["a"]).await;
    let OpenCalls { call, mut answers, .. } = open_calls(&cluster, &fakes[0]).await;

    cluster.shutdown.cancel();
    assert_eq!(code(call.await.unwrap()).0, Code::Unavailable);
    assert_eq!(code(answers.message().await).0, Code::Unavailable);
    assert_eq!(timeout(SHUTDOWN_TIMEOUT, cluster.serving).await.unwrap().unwrap().unwrap(), Ended::GaveUp);
}

#[tokio::test(start_paused = true)]
async fn new_calls_are_accepted_during_the_lame_duck_period() {
    let lame_duck = Duration::from_millis(500);
    let options = ServiceOptions { limits: ServiceLimits { lame_duck, ..limits() }, ..options() };
    let (cluster, _fakes) = TestCluster::with(options, &["a"]).await;

    cluster.shutdown.cancel();
    sleep(Duration::from_millis(50)).await;
    assert!(cluster.score(vec![ids(&[1, 2])]).await.is_ok());
    assert_eq!(timeout(SHUTDOWN_TIMEOUT, cluster.serving).await.unwrap().unwrap().unwrap(), Ended::Finished);
    assert!(cluster.client.clone().list_models(v1::ListModelsRequest::default()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_gateway_without_work_ends_at_once_and_lets_go_of_its_replicas() {
    let (cluster, fakes) = TestCluster::start(&["a"]).await;
    assert!(cluster.observer.is_ready());

    cluster.shutdown.cancel();
    timeout(SHUTDOWN_TIMEOUT, cluster.serving).await.unwrap().unwrap().unwrap();
    until(|| fakes[0].state.links.lock().iter().all(|link| link.is_closed())).await;
}
