//! Tests of the web page's routes and of `StatusService`, and that the page gets the same scores as the RPC.

use std::io::read_to_string;

use flate2::read::GzDecoder;
use proto::v1;
use proto::v1::status_service_client::StatusServiceClient;
use proto::v1::status_service_server::StatusService;
use runtime::axum::body::{Body, to_bytes};
use runtime::axum::http::{Request, StatusCode};
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::transport::Channel;
use tower::{Service as _, ServiceExt};

use super::cluster::*;
use super::fake::{ReplicaBehavior, score};
use super::http::{HttpAnswer, JSON, get, post, send};
use crate::runs::SampleOptions;
use crate::{ServiceLimits, ServiceOptions, TENANT_KEY};

/// The path that the page gets scores from.
const SCORE_PATH: &str = "/assay/v1/score";

/// Builds the request that the page sends.
fn score_body(prompt: &str, responses: &[&str]) -> Value {
    json!({ "items": [{ "prompt": prompt, "responses": responses }], "options": { "model": "m" } })
}

async fn scores(cluster: &TestCluster, body: Value) -> HttpAnswer {
    post(cluster, SCORE_PATH, &body).await
}

async fn status(cluster: &TestCluster) -> Value {
    let answer = get(cluster, "/api/status").await;
    assert_eq!(answer.status, StatusCode::OK);

    answer.json()
}

#[tokio::test]
async fn responses_carry_security_headers() {
    let (cluster, _fakes) = TestCluster::start(&[]).await;
    for path in ["/", "/api/status", "/api/usage", "/api/gateways", "/api/run", "/api/samples"] {
        let answer = get(&cluster, path).await;
        let header = |name: &str| answer.headers[name].to_str().unwrap();
        assert!(header("content-security-policy").starts_with("default-src 'none'; script-src 'sha256-"), "{path}");
        let others = ["x-content-type-options", "referrer-policy", "cache-control"].map(header);
        assert_eq!(others, ["nosniff", "no-referrer", "no-store"], "{path}");
        let kind = if path == "/" { "text/html; charset=utf-8" } else { "application/json" };
        assert_eq!(header("content-type"), kind);
    }
}

#[tokio::test]
async fn the_page_and_its_data_are_compressed_on_request() {
    let samples = SampleOptions { keep: true, ..SampleOptions::default() };
    let (cluster, _fakes) = TestCluster::with(ServiceOptions { samples, ..options() }, &["a"]).await;
    scores(&cluster, score_body("p", &["a", "b"])).await;

    for path in ["/", "/api/run", "/api/samples"] {
        let request = Request::get(path).header("accept-encoding", "gzip").body(Body::empty()).unwrap();
        let response = cluster.router.clone().oneshot(request).await.unwrap();
        assert_eq!(response.headers()["content-encoding"], "gzip", "{path}");
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        assert_eq!(read_to_string(GzDecoder::new(&*body)).unwrap(), get(&cluster, path).await.text, "{path}");
    }
}

#[tokio::test]
async fn http_and_grpc_report_the_same_status() {
    let options = ServiceOptions { name: "here".to_owned(), models: vec![model("n"), model("m")], ..options() };
    let (cluster, _fakes) = TestCluster::with(options, &["a", "b"]).await;
    let options = Some(v1::Options { model: "m".to_owned(), ..v1::Options::default() });
    let items = vec![group("a prompt of some length", &["x", "y y"]), ids(&[1, 2, 3]), ids(&[9999])];
    let results = cluster.client.clone().score(v1::ScoreRequest { items, options }).await.unwrap().into_inner().items;
    let tokens: u32 = results[..2].iter().flat_map(|item| &item.results).map(|result| result.tokens).sum();

    let mut client = StatusServiceClient::new(cluster.channel.clone());
    let over_grpc = client.get_status(v1::GetStatusRequest {}).await.unwrap().into_inner();
    let over_http = status(&cluster).await;

    assert_eq!((&*over_grpc.gateway, &over_http["gateway"]), ("here", &json!("here")));

    let models = over_http["models"].as_array().unwrap();
    let replicas = over_http["replicas"].as_array().unwrap();
    assert_eq!((over_grpc.models.len(), models.len(), over_grpc.replicas.len(), replicas.len()), (2, 2, 2, 2));

    let model = &over_grpc.models[0];
    let http_model = &models[0];
    assert_eq!((&*model.name, model.generation, &*model.fingerprint), ("m", 3, "fingerprint"));
    assert_eq!((model.scores, model.scored_tokens, model.max_length), (3, tokens.into(), MAX_LENGTH as u32));
    assert_eq!((model.replicas_ready, model.conversations, model.waiting.len()), (2, 0, 0));

    let expected = json!({
        "name": "m", "max_length": MAX_LENGTH, "generation": 3, "fingerprint": "fingerprint", "replicas_ready": 2,
        "replicas_standby": 0, "conversations": 0, "waiting_tokens": 0, "sent_tokens": 0,
        "tokens_per_second": http_model["tokens_per_second"], "retried": 0, "waiting": [],
        "scored_tokens": tokens, "scores": 3, "max_accepted_length": MAX_LENGTH, "is_asleep": false, "dtype": "",
    });
    assert_eq!(*http_model, expected);
    assert_eq!(
        (over_grpc.models[1].generation, over_grpc.models[1].scores, &*over_grpc.models[1].fingerprint),
        (0, 0, "")
    );

    let replica = &over_grpc.replicas[0];
    assert_eq!((&*replica.name, replica.state(), replica.epoch), ("a", v1::ReplicaState::Ready, 1));
    assert_eq!(replica.ranks, [v1::RankStatus { rank: 0, progress: v1::RankProgress::Serving.into() }]);

    let expected = json!({
        "name": "a", "model": "m", "address": "a", "epoch": 1, "world_size": 2,
        "ranks": [{ "rank": 0, "progress": "serving" }], "state": "ready", "reason": "",
        "tokens_per_second": 0, "slowdown": null, "duplicates": [], "kind": "shards", "known_answer_error": null,
        "known_answers": null,
        "is_idle": false,
    });
    assert_eq!(replicas[0], expected);
}

#[tokio::test]
async fn the_status_shows_why_a_replica_is_refused() {
    let (cluster, _fakes) = TestCluster::start(&[]).await;
    let mut other = cluster.fake("other").await;
    other.configure(|properties| properties.text_digest = "another".to_owned());
    other.announce().await;

    cluster
        .until(|replicas, _| replicas.first().is_some_and(|replica| replica.state() == v1::ReplicaState::Refused))
        .await;
    let replica = &status(&cluster).await["replicas"][0];
    assert_eq!(replica["state"], "refused");
    assert!(replica["reason"].as_str().unwrap().contains("another tokenizer"), "{replica}");
}

#[tokio::test]
async fn http_scores_match_grpc_scores() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let expected = cluster.score(vec![group("p", &["a", "b b", "c"])]).await.unwrap();

    let answer = scores(&cluster, score_body("p", &["a", "b b", "c"])).await;
    assert_eq!(answer.status, StatusCode::OK, "{}", answer.text);

    let results = answer.json()["items"][0]["results"].take();
    let result = |result: &Value| (result["status"].clone(), result["score"].as_f64(), result["tokens"].as_u64());
    let grpc_result = |result: &v1::Result| (json!("ok"), result.score.map(f64::from), Some(result.tokens.into()));
    let results: Vec<_> = results.as_array().unwrap().iter().map(result).collect();
    assert_eq!(results, expected.iter().map(grpc_result).collect::<Vec<_>>());

    // an invalid response does not affect the others
    let answer = scores(&cluster, score_body("p", &["a", &"b ".repeat(MAX_LENGTH)])).await.json();
    let results = &answer["items"][0]["results"];
    assert_eq!((&results[0]["status"], &results[1]["status"]), (&json!("ok"), &json!("too_long")));
    assert_eq!((&results[0]["score"], &results[1]["score"]), (&json!(expected[0].score), &json!(null)));
    assert_eq!(results[1]["problem"]["path"], "responses[1]");
    assert_ne!(expected[0].score, Some(score(&[])));
}

#[tokio::test]
async fn invalid_requests_are_refused_with_the_right_http_status() {
    let options = ServiceOptions { models: vec![model("m"), model("n")], ..options() };
    let (cluster, _fakes) = TestCluster::with(options, &[]).await;
    let items = json!([{ "prompt": "p", "responses": ["a"] }]);
    let cases = [
        (json!({ "items": items }), 400, "name one of m, n"),
        (
            json!({ "items": items, "options": { "model": "<x>" } }),
            404,
            "the model \"<x>\" is not served; served models: m, n",
        ),
        (json!({ "item": items }), 400, "unknown field `item`"),
    ];

    for (body, status, problem) in cases {
        let (actual, error) = scores(&cluster, body).await.error();
        assert!(actual == status && error.contains(problem), "{status} {problem}: {actual} {error}");
    }
    let body = Some(score_body("p", &["a"]).to_string());
    let answer = send(cluster.router.clone(), SCORE_PATH, &[JSON, (TENANT_KEY, "")], body).await;
    assert_eq!((answer.status.as_u16(), &answer.json()["error"]["path"]), (400, &json!(TENANT_KEY)));
}

#[tokio::test]
async fn a_full_queue_returns_429_with_retry_after() {
    let limits = ServiceLimits { queue_conversations: 2, ..limits() };
    let (cluster, _fakes) = TestCluster::with(ServiceOptions { limits, ..options() }, &[]).await;
    let score = || {
        let router = cluster.router.clone();
        let body = score_body("p", &["a"]).to_string();
        async move { send(router, SCORE_PATH, &[JSON, (TENANT_KEY, "lab")], Some(body)).await }
    };

    let call = tokio::spawn(score());
    cluster.until_unanswered(1).await;

    // the call waits as the tenant that it names
    let waiting = &status(&cluster).await["models"][0]["waiting"];
    assert_eq!((waiting.as_array().unwrap().len(), &waiting[0]["tenant"]), (1, &json!("lab")), "{waiting}");
    assert!(
        waiting[0]["tokens"].as_u64().unwrap() > 0
            && waiting[0]["oldest_seconds"].as_f64().unwrap() < TEST_TIMEOUT.as_secs_f64()
    );

    let answer = score().await;
    assert_eq!(answer.error().0, 429, "{}", answer.text);
    assert!(answer.headers["retry-after"].to_str().unwrap().parse::<u64>().unwrap() > 0);

    // a client that leaves frees its place
    call.abort();
    cluster.until_unanswered(0).await;
}

/// Sends a request over the connection of a client.
async fn post_over(mut channel: Channel, body: Value) -> HttpAnswer {
    let request = Request::builder().uri(SCORE_PATH).method("POST").header(JSON.0, JSON.1);
    let request = request.body(tonic::body::Body::new(Body::from(body.to_string()))).unwrap();
    let response = channel.ready().await.unwrap().call(request).await.unwrap();
    HttpAnswer::read(response.map(Body::new)).await
}

#[tokio::test]
async fn a_gateway_that_drains_finishes_what_the_page_asked_and_can_be_watched() {
    let (cluster, fakes) = TestCluster::start(&["a"]).await;
    fakes[0].set_behavior(ReplicaBehavior::Hold);
    let body = score_body("p", &["a"]);
    let held = tokio::spawn(post_over(cluster.channel.clone(), body.clone()));
    cluster.until_unanswered(1).await;

    cluster.shutdown.cancel();
    until_idle().await;
    assert!(!cluster.serving.is_finished());

    let (status_code, error) = scores(&cluster, body).await.error();
    assert_eq!((status_code, &*error), (503, "the gateway is shutting down"));
    assert_eq!(status(&cluster).await["models"][0]["conversations"], 1);

    // the status service answers too, on any connection
    let response =
        cluster.observer.get_status(tonic::Request::new(v1::GetStatusRequest {})).await.unwrap().into_inner();
    assert_eq!(response.models[0].conversations, 1);

    fakes[0].set_behavior(ReplicaBehavior::Respond);
    fakes[0].disconnect();
    assert_eq!(held.await.unwrap().json()["items"][0]["results"][0]["status"], "ok");

    timeout(TEST_TIMEOUT, cluster.serving).await.unwrap().unwrap().unwrap();
}

#[tokio::test]
async fn one_port_serves_http_and_grpc_with_request_ids() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let answer = post_over(cluster.channel.clone(), score_body("p", &["a"])).await;
    assert_eq!((answer.status, answer.headers["x-request-id"].len()), (StatusCode::OK, 32));

    let mut request = tonic::Request::new(v1::ScoreRequest { items: vec![text("a")], options: None });
    request.metadata_mut().insert("x-request-id", "mine".parse().unwrap());
    let response = cluster.client.clone().score(request).await.unwrap();
    assert_eq!(response.metadata().get("x-request-id").unwrap(), "mine");

    let nothing = get(&cluster, "/nothing").await;
    assert!(matches!(nothing.error(), (404, error) if error.starts_with("nothing is served at /nothing: ")));
}
