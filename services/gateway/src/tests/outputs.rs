//! Tests that a model served for its features returns no scores, and one served for its scores no features.

use proto::inference as oip;
use proto::inference::grpc_inference_service_client::GrpcInferenceServiceClient;
use proto::tei::v1 as tei;
use proto::tei::v1::predict_client::PredictClient;
use proto::tei::v1::rerank_client::RerankClient;
use proto::v1::{self, Output, ProblemCode, Status};
use tonic::Code;

use super::cluster::*;
use super::dialects::{CALLS_WITH_TEXT, CALLS_WITH_TURNS};
use super::fake::FakeReplica;
use super::http::{JSON, post, send};
use crate::{ServiceLimits, ServiceOptions};

const REFUSED: &str = "the model is served for its features, not its scores";

/// Starts a gateway with a score cache and a replica with this number of outputs. Several are features.
async fn start(outputs: u32) -> (TestCluster, FakeReplica) {
    let limits = ServiceLimits { score_cache: 1 << 20, ..limits() };
    let (cluster, _) = TestCluster::with(ServiceOptions { limits, ..options() }, &[]).await;
    let mut fake = cluster.fake("a").await;
    if outputs > 1 {
        offer_features(&fake, outputs);
    }
    fake.announce().await;
    cluster.observer.until(true).await;
    (cluster, fake)
}

fn offer_features(fake: &FakeReplica, count: u32) {
    fake.configure(|properties| {
        properties.welcome.outputs = count;
        properties.welcome.readout_kinds = vec![proto::shard::v1::ReadoutKind::Features.into()];
    });
}

async fn results(cluster: &TestCluster, output: Output) -> Result<Vec<v1::Result>, tonic::Status> {
    let options = Some(v1::Options { output: output.into(), ..v1::Options::default() });
    let answer = cluster.client.clone().score(v1::ScoreRequest { items: vec![text("a")], options }).await?;
    Ok(answer.into_inner().items.into_iter().flat_map(|item| item.results).collect())
}

#[tokio::test]
async fn no_dialect_takes_a_feature_for_a_reward() {
    let (cluster, fake) = start(3).await;
    let nim = r#"{"messages":[{"role":"user","content":"p"},{"role":"assistant","content":"r"}]}"#;
    let calls = CALLS_WITH_TEXT.iter().chain(CALLS_WITH_TURNS).map(|(path, body, _)| (*path, *body));
    for (path, body) in calls.chain([("/nim/v1/chat/completions", nim)]) {
        let answer = post(&cluster, path, body).await;
        assert!(answer.status == 400 && answer.text.contains(REFUSED), "{path}: {} {}", answer.status, answer.text);
    }
    let assert_refused = |error: (Code, String)| {
        let (code, message) = error;
        assert!(code == Code::InvalidArgument && message.contains(REFUSED), "{code:?} {message}");
    };
    assert_refused(code(cluster.score(vec![text("a")]).await));
    assert_refused(code(results(&cluster, Output::Score).await));

    let mut client = PredictClient::new(cluster.channel.clone());
    let inputs = "a".to_owned();
    assert_refused(code(client.predict(tei::PredictRequest { inputs, ..tei::PredictRequest::default() }).await));

    let query = "a".to_owned();
    let texts = vec!["b".to_owned()];
    let request = tei::RerankRequest { query, texts, ..tei::RerankRequest::default() };
    assert_refused(code(RerankClient::new(cluster.channel.clone()).rerank(request).await));

    let contents = Some(oip::InferTensorContents { bytes_contents: vec![b"a".into()], ..Default::default() });
    let name = "text".to_owned();
    let datatype = "BYTES".to_owned();
    let shape = vec![1];
    let tensor = oip::model_infer_request::InferInputTensor { name, datatype, shape, contents, ..Default::default() };
    let request = oip::ModelInferRequest { model_name: "m".to_owned(), inputs: vec![tensor], ..Default::default() };
    assert_refused(code(GrpcInferenceServiceClient::new(cluster.channel.clone()).model_infer(request).await));

    let request = v1::ScoreStreamRequest { id: 1, item: Some(group("p", &["a", "b"])), options: None };
    let mut answers = cluster.client.clone().score_stream(tokio_stream::iter([request])).await.unwrap().into_inner();
    for result in answers.message().await.unwrap().unwrap().item.unwrap().results {
        let code = result.problem.as_ref().map(v1::Problem::code);
        assert_eq!((result.status(), result.score, code), (Status::Invalid, None, Some(ProblemCode::OtherOutput)));
    }
    assert_eq!(fake.pieces(), 0);
}

#[tokio::test]
async fn features_are_returned_only_on_request() {
    let (cluster, fake) = start(3).await;
    for _ in 0..2 {
        let result = results(&cluster, Output::Features).await.unwrap().remove(0);
        assert_eq!((result.status(), result.score, &result.outputs[1..]), (Status::Ok, None, &[1.0, 2.0][..]));
    }

    // the cached result is not returned as a score either
    assert_eq!((fake.pieces(), code(results(&cluster, Output::Score).await).0), (1, Code::InvalidArgument));

    let (cluster, fake) = start(1).await;
    let (actual, message) = code(results(&cluster, Output::Features).await);
    assert!(
        actual == Code::InvalidArgument && message.contains("for its scores, not its features"),
        "{actual:?} {message}"
    );
    assert_eq!(fake.pieces(), 0);
    let result = results(&cluster, Output::Unspecified).await.unwrap().remove(0);
    assert!(result.score.is_some() && result.outputs.is_empty(), "{result:?}");
}

#[tokio::test]
async fn a_reward_request_queued_before_a_features_replica_joins_is_refused() {
    let (cluster, _) = TestCluster::start(&[]).await;
    let router = cluster.router.clone();
    let body = Some(r#"{"query": ["a"]}"#.to_owned());
    let call = tokio::spawn(async move { send(router, "/get_reward?template=given", &[JSON], body).await });
    cluster.until_unanswered(1).await;

    let mut fake = cluster.fake("a").await;
    offer_features(&fake, 3);
    fake.announce().await;
    let answer = call.await.unwrap();
    assert!(answer.status == 400 && answer.text.contains(REFUSED), "{} {}", answer.status, answer.text);
}

#[tokio::test]
async fn the_kind_that_a_replica_announces_counts_and_not_its_number_of_outputs() {
    let (cluster, _) = TestCluster::start(&[]).await;
    let mut fake = cluster.fake("a").await;
    let features = i32::from(proto::shard::v1::ReadoutKind::Features);

    // one output, and a kind of a later release
    fake.configure(|properties| properties.welcome.readout_kinds = vec![99, features]);
    fake.announce().await;
    cluster.observer.until(true).await;

    let result = results(&cluster, Output::Features).await.unwrap().remove(0);
    assert_eq!((result.score, result.outputs.len()), (None, 1));
    assert_eq!(fake.state.pieces.lock()[0].tails[0].readout_kind, features);
    assert!(code(results(&cluster, Output::Score).await).1.contains(REFUSED));
}
