//! Tests what the usual gRPC tools expect: reflection, health by name, gzip, and watches that end.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use proto::v1;
use runtime::Ended;
use runtime::axum::body::{Body, to_bytes};
use runtime::axum::http::{Request, Response};
use tokio::time::timeout;
use tonic::Code;
use tonic::codec::CompressionEncoding::Gzip;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tower::ServiceExt as _;

use super::cluster::*;
use crate::{ServiceLimits, ServiceOptions};

const NOT_SERVING: &[u8] = &[0, 0, 0, 0, 2, 8, 2];

fn reflection_request(request: MessageRequest) -> ServerReflectionRequest {
    ServerReflectionRequest { host: String::new(), message_request: Some(request) }
}

async fn reflect(cluster: &TestCluster, request: MessageRequest) -> Option<MessageResponse> {
    let mut client = ServerReflectionClient::new(cluster.channel.clone());
    let answers = client.server_reflection_info(tokio_stream::once(reflection_request(request))).await;
    answers.ok()?.into_inner().message().await.ok()??.message_response
}

/// Calls a method of the health service. The message is not compressed, whatever its flag says.
async fn call_health(cluster: &TestCluster, method: &str, service: &str, compression_flag: u8) -> Response<Body> {
    let length = service.len() as u8;
    let message = [&[compression_flag, 0, 0, 0, length + 2, 10, length], service.as_bytes()].concat();
    let request = Request::post(format!("/grpc.health.v1.Health/{method}"))
        .header("content-type", "application/grpc")
        .header("grpc-encoding", "gzip")
        .body(tonic::body::Body::new(Body::from(message)));
    cluster.channel.clone().oneshot(request.unwrap()).await.unwrap().map(Body::new)
}

#[tokio::test]
async fn reflection_and_health_know_exactly_the_services_of_the_port() {
    let (cluster, _fakes) = TestCluster::start(&[]).await;
    let listed = reflect(&cluster, MessageRequest::ListServices(String::new())).await;
    let Some(MessageResponse::ListServicesResponse(listed)) = listed else { panic!("{listed:?}") };
    let names: Vec<_> = listed.service.into_iter().map(|service| service.name).collect();
    assert!(["grpc.health.v1.Health", "assay.v1.RewardService"].iter().all(|name| names.contains(&name.to_string())));

    let paths = super::keys::paths(&cluster.router);
    for name in names {
        let described = reflect(&cluster, MessageRequest::FileContainingSymbol(name.clone())).await;
        assert!(matches!(described, Some(MessageResponse::FileDescriptorResponse(_))), "{name}");
        if !name.starts_with("grpc.") {
            assert!(paths.contains(&format!("/{name}/{{*rest}}")), "{name} is not served");
            let health = call_health(&cluster, "Check", &name, 0).await.into_body();
            assert_eq!(to_bytes(health, 100).await.unwrap(), NOT_SERVING, "{name}");
        }
    }
}

#[tokio::test]
async fn gzip_gives_the_same_scores_within_the_limit_on_messages() {
    let options = ServiceOptions { limits: ServiceLimits { message: 1 << 20, ..limits() }, ..options() };
    let (cluster, _fakes) = TestCluster::with(options, &["a"]).await;
    let mut client = cluster.client.clone().send_compressed(Gzip);
    let expected = Some(cluster.score_of(text("a b c")).await);

    let items = (0..300).map(|id| v1::ScoreStreamRequest { id, item: Some(text("a b c")), options: None });
    let answers = client.score_stream(stream::iter(items)).await.unwrap().into_inner();
    let scores: Vec<_> = answers.map(|answer| answer.unwrap().item.unwrap().results[0].score).collect().await;
    assert_eq!(scores, [expected; 300]);
    client.list_models(v1::ListModelsRequest::default()).await.unwrap();

    let large = v1::ScoreRequest { items: vec![text(&"a".repeat(1 << 20))], options: None };
    let refused = client.score(large).await.unwrap_err();
    assert!(refused.code() == Code::OutOfRange && refused.message().contains("limits.message"), "{refused}");

    let damaged = call_health(&cluster, "Check", "liveness", 1).await;
    assert_eq!(tonic::Status::from_header_map(damaged.headers()).unwrap().code(), Code::InvalidArgument);
}

#[tokio::test]
async fn open_watches_do_not_delay_the_shutdown() {
    let (cluster, _fakes) = TestCluster::start(&[]).await;
    let health = call_health(&cluster, "Watch", "liveness", 0).await.into_body();
    let mut client = ServerReflectionClient::new(cluster.channel.clone());
    let mut reflection = client.server_reflection_info(stream::pending()).await.unwrap().into_inner();

    cluster.shutdown.cancel();

    assert_eq!(timeout(Duration::from_secs(20), cluster.serving).await.unwrap().unwrap().unwrap(), Ended::Finished);
    assert!(to_bytes(health, 100).await.unwrap().ends_with(NOT_SERVING));
    assert_eq!(reflection.message().await.unwrap_err().code(), Code::Unavailable);
}
