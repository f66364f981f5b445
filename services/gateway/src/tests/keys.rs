//! Tests of keys: without a valid key no path answers, and each key gets only what it permits, from the weights it is
//! for.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use proto::v1;
use proto::v1::reward_service_client::RewardServiceClient;
use proto::v1::status_service_client::StatusServiceClient;
use runtime::Health;
use runtime::axum::Router;
use runtime::axum::body::Body;
use runtime::axum::http::{Method, Request, StatusCode};
use tempfile::TempDir;
use tonic::Code;
use tonic::service::Routes;
use tonic_types::StatusExt as _;
use tower::ServiceExt as _;

use super::cluster::*;
use super::fake::ReplicaBehavior;
use crate::tenants::KeyOptions;
use crate::tenants::tests::key_file;
use crate::{Gateway, ServiceLimits, ServiceOptions};

/// Creates options with a key for each of these tenants and its additional terms. Returns the keys as well.
pub(super) fn options_with_keys(tenants: &[(&str, &str)]) -> (ServiceOptions, Vec<String>, TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let path: PathBuf = folder.path().join("keys.toml");
    let (text, keys) = key_file(tenants);
    std::fs::write(&path, text).unwrap();
    let options = ServiceOptions { keys: KeyOptions { file: Some(path), ..KeyOptions::default() }, ..options() };
    (options, keys, folder)
}

pub(super) fn with_key<T>(message: T, key: &str) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {key}").parse().unwrap());
    request
}

fn score_request(model: &str) -> v1::ScoreRequest {
    let options = v1::Options { model: model.to_owned(), ..v1::Options::default() };
    v1::ScoreRequest { items: vec![text("a b c")], options: Some(options) }
}

/// Returns all paths that are served, as the router lists them.
pub(super) fn paths(routes: &Router) -> BTreeSet<String> {
    format!("{routes:?}").split('"').filter(|text| text.starts_with('/')).map(str::to_owned).collect()
}

/// Returns true if a path rejects the request, sent both as HTTP and as gRPC.
async fn is_closed(routes: &Router, method: &Method, path: &str, key: Option<&str>) -> bool {
    let mut closed = BTreeSet::new();
    for content_type in ["application/json", "application/grpc"] {
        let mut request = Request::builder().uri(path).method(method).header("content-type", content_type);
        if let Some(key) = key {
            request = request.header("authorization", format!("Bearer {key}"));
        }
        let response = routes.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        let code = response.headers().get("grpc-status").map(|code| code.to_str().unwrap().to_owned());
        let unauthenticated = code.is_some_and(|code| code == (Code::Unauthenticated as i32).to_string());
        closed.insert(unauthenticated || response.status() == StatusCode::UNAUTHORIZED);
    }
    assert_eq!(closed.len(), 1, "{method} {path}");

    closed.contains(&true)
}

#[tokio::test]
async fn every_route_is_closed_but_health_and_the_empty_page() {
    let (options, keys, _folder) = options_with_keys(&[("lab", "")]);
    let gateway = Gateway::start(options, discovery::Registry::memory(), runtime::Network::memory()).unwrap();
    let routes = gateway.routes(Routes::new(Health::new().await.service()), "gateway").unwrap();
    let paths = paths(&routes);

    for known in
        ["/", "/assay/v1/score", "/api/status", "/assay.v1.RewardService/{*rest}", "/grpc.health.v1.Health/{*rest}"]
    {
        assert!(paths.contains(known), "{known} is not among {paths:?}");
    }
    assert!(is_closed(&routes, &Method::GET, "/nothing", None).await);

    for path in &paths {
        let concrete_path = path.replace("{*rest}", "ComputedScore").replace(['{', '}', '*'], "");
        let is_health =
            path.starts_with("/grpc.health.v1.Health/") || path.contains("/health") || path.ends_with("/ping");
        for method in [Method::GET, Method::POST, Method::PUT, Method::DELETE] {
            let may_be_open = is_health || (path == "/" && method == Method::GET);
            assert!(may_be_open || is_closed(&routes, &method, &concrete_path, None).await, "{method} {path} is open");
            assert!(!is_closed(&routes, &method, &concrete_path, Some(&keys[0])).await, "{method} {path} is closed");
        }
    }
    assert!(!is_closed(&routes, &Method::GET, "/", None).await);
    assert!(!is_closed(&routes, &Method::POST, "/grpc.health.v1.Health/Check", None).await);
}

#[tokio::test]
async fn calls_need_a_key_that_allows_the_model() {
    let (options, keys, _folder) = options_with_keys(&[("lab", "models = [\"m\"]")]);
    let options = ServiceOptions { models: vec![model("m"), model("n")], ..options };
    let (cluster, _fakes) = TestCluster::with(options, &["a"]).await;
    let mut client = cluster.client.clone();

    assert_eq!(client.score(score_request("m")).await.unwrap_err().code(), Code::Unauthenticated);
    assert_eq!(client.list_models(v1::ListModelsRequest::default()).await.unwrap_err().code(), Code::Unauthenticated);

    let none = tokio_stream::empty::<v1::ScoreStreamRequest>();
    assert_eq!(client.score_stream(none).await.unwrap_err().code(), Code::Unauthenticated);

    let mut status = StatusServiceClient::new(cluster.channel.clone());
    assert_eq!(status.get_status(v1::GetStatusRequest {}).await.unwrap_err().code(), Code::Unauthenticated);

    let answer = client.score(with_key(score_request("m"), &keys[0])).await.unwrap().into_inner();
    assert_eq!(answer.items[0].results[0].status(), v1::Status::Ok);

    let refused = code(client.score(with_key(score_request("n"), &keys[0])).await);
    assert_eq!(refused, (Code::PermissionDenied, "the key lab may not use the model n".to_owned()));

    let tokenize = v1::TokenizeRequest { items: vec![text("a")], options: score_request("n").options };
    assert_eq!(client.tokenize(with_key(tokenize, &keys[0])).await.unwrap_err().code(), Code::PermissionDenied);
    assert!(status.get_status(with_key(v1::GetStatusRequest {}, &keys[0])).await.is_ok());
}

#[tokio::test]
async fn a_key_pinned_to_other_weights_gets_no_score() {
    let terms = [("this", "generation = 3"), ("next", "generation = 4"), ("other", "fingerprint = \"0123456789ab\"")];
    let (options, keys, _folder) = options_with_keys(&terms);
    let (cluster, fakes) = TestCluster::with(options, &["a"]).await;
    let client: RewardServiceClient<_> = cluster.client.clone();
    let score_with = async |key: &str| client.clone().score(with_key(score_request("m"), key)).await;

    assert_eq!(score_with(&keys[0]).await.unwrap().into_inner().items[0].results[0].generation, 3);

    let (code, message) = code(score_with(&keys[1]).await);
    let expected = "the key next is pinned to weights of generation 4, but the served weights have generation 3 and \
        fingerprint fingerprint";
    assert_eq!((code, &*message), (Code::Unavailable, expected));
    assert_eq!(score_with(&keys[2]).await.unwrap_err().code(), Code::Unavailable);

    // nothing was computed for these calls
    assert_eq!(fakes[0].pieces(), 1);
}

#[tokio::test]
async fn a_pinned_key_accepts_the_same_weights_with_newer_kernels() {
    let old_fingerprint = "0123456789abcdef";
    let new_fingerprint = "fedcba9876543210";
    let terms = [old_fingerprint, new_fingerprint].map(|fingerprint| format!("fingerprint = \"{fingerprint}\""));
    let (options, keys, _folder) = options_with_keys(&[("early", &terms[0]), ("late", &terms[1])]);
    let (cluster, mut fakes) = TestCluster::with(options, &["a"]).await;

    let mut new = cluster.fake("b").await;
    fakes[0].configure(|properties| properties.welcome.fingerprint = old_fingerprint.to_owned());
    fakes[0].disconnect();
    fakes[0].open_epoch(2).await;
    let upgrade = |properties: &mut super::fake::ReplicaProperties| {
        properties.welcome.fingerprint = new_fingerprint.to_owned();
        properties.welcome.model_fingerprint = new_fingerprint.to_owned();
        properties.welcome.earlier_fingerprints = vec!["0000".to_owned(), old_fingerprint.to_owned()];
    };
    new.configure(upgrade);
    new.open_epoch(7).await;
    cluster.until_state("b", v1::ReplicaState::Standby).await;
    cluster.until_state("a", v1::ReplicaState::Ready).await;

    let score_with = async |key: &str| {
        let request = v1::ScoreRequest { items: vec![text("a b"), text("c")], options: None };
        let answer = cluster.client.clone().score(with_key(request, key)).await;
        let items = answer.map_err(|status| status.code())?.into_inner().items;
        Ok(items.into_iter().map(|item| item.results[0].fingerprint.clone()).collect::<Vec<_>>())
    };
    assert_eq!(score_with(&keys[0]).await, Ok(vec![old_fingerprint.to_owned(); 2]));
    assert_eq!(score_with(&keys[1]).await, Err(Code::Unavailable));

    // the rollout reaches the last replica
    fakes[0].configure(upgrade);
    fakes[0].disconnect();
    fakes[0].open_epoch(8).await;
    cluster.until_state("b", v1::ReplicaState::Ready).await;
    for key in &keys {
        assert_eq!(score_with(key).await, Ok(vec![new_fingerprint.to_owned(); 2]));
    }
}

#[tokio::test(start_paused = true)]
async fn requests_over_a_limit_get_a_retry_delay() {
    let terms = [("slow", "tokens_per_minute = 60\nbudget = \"1000/month\""), ("free", "")];
    let (options, keys, _folder) = options_with_keys(&terms);
    let (cluster, fakes) = TestCluster::with(options, &["a"]).await;
    let mut client = cluster.client.clone();
    let request_of =
        |count: u32| v1::ScoreRequest { items: vec![ids(&(10..10 + count).collect::<Vec<_>>())], options: None };

    let answer = client.score(with_key(request_of(45), &keys[0])).await.unwrap();
    let header = |name: &str| answer.metadata().get(name).unwrap().to_str().unwrap().to_owned();
    assert_eq!(["x-ratelimit-limit-tokens", "x-ratelimit-remaining-tokens"].map(header), ["60", "15"]);
    assert!(header("x-ratelimit-reset-tokens").ends_with('s'));
    assert!(answer.metadata().get("x-ratelimit-limit-requests").is_none());

    let refused = client.score(with_key(request_of(45), &keys[0])).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted);

    let delay = refused.get_details_retry_info().unwrap().retry_delay.unwrap();
    assert!((20.0..=30.0).contains(&delay.as_secs_f64()), "{delay:?}");
    assert_eq!(
        refused.metadata().get("retry-after").unwrap().to_str().unwrap(),
        delay.as_secs_f64().ceil().to_string()
    );

    // a call that can never succeed gets no retry delay
    let refused = client.score(with_key(request_of(61), &keys[0])).await.unwrap_err();
    assert!(refused.code() == Code::ResourceExhausted && refused.get_details_retry_info().is_none());
    assert!(
        refused.message().contains("exceed the limit of 60 tokens a minute for the key slow"),
        "{}",
        refused.message()
    );

    // the same over HTTP
    let body = serde_json::json!({ "items": [{ "input_ids": vec![5; 45] }] }).to_string();
    let request = Request::builder().uri("/assay/v1/score").method("POST").header("content-type", "application/json");
    let request = request.header("authorization", format!("Bearer {}", keys[0])).body(Body::from(body)).unwrap();
    let response = cluster.router.clone().oneshot(request).await.unwrap();
    assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
    assert!(
        response.headers().contains_key("retry-after") && response.headers().contains_key("x-ratelimit-limit-tokens")
    );

    // other tenants are not affected, and nothing was computed for refused calls
    assert!(client.score(with_key(request_of(100), &keys[1])).await.is_ok());
    assert_eq!(fakes[0].pieces(), 2);
}

#[tokio::test(start_paused = true)]
async fn stream_items_wait_for_rate_limits_beyond_the_request_timeout() {
    let (options, keys, _folder) = options_with_keys(&[("slow", "tokens_per_minute = 600")]);
    let limits = ServiceLimits { timeout: Duration::from_millis(400), ..limits() };
    let (cluster, _fakes) = TestCluster::with(ServiceOptions { limits, ..options }, &["a"]).await;

    // the last ten tokens take a second
    let items = [500, 50, 60].into_iter().zip(0..).map(|(length, id)| {
        let item = Some(ids(&vec![5; length]));
        v1::ScoreStreamRequest { id, item, options: None }
    });

    let keyed_request = with_key(tokio_stream::iter(items.collect::<Vec<_>>()), &keys[0]);
    let mut answers = cluster.client.clone().score_stream(keyed_request).await.unwrap().into_inner();
    for _ in 0..3 {
        let answer = answers.message().await.unwrap().unwrap();
        let result = &answer.item.unwrap().results[0];
        assert_eq!(result.status(), v1::Status::Ok, "{}", result.error);
    }

    let request = with_key(v1::ListModelsRequest::default(), &keys[0]);
    let waits = cluster.client.clone().list_models(request).await.unwrap().into_inner().waits;
    assert_eq!((&*waits[0].tenant, waits[0].reason()), ("slow", v1::WaitReason::KeyRate));
}

#[tokio::test]
async fn tokens_of_a_cancelled_call_are_refunded() {
    let (options, keys, _folder) = options_with_keys(&[("slow", "tokens_per_minute = 20")]);
    let (cluster, fakes) = TestCluster::with(options, &["a"]).await;
    fakes[0].set_behavior(ReplicaBehavior::Hold);
    let request = || v1::ScoreRequest { items: vec![ids(&[5; 20])], options: None };

    let mut client = cluster.client.clone();
    let keyed_request = with_key(request(), &keys[0]);
    let call = tokio::spawn(async move { client.score(keyed_request).await });
    until(|| fakes[0].pieces() == 1).await;

    let refused = cluster.client.clone().score(with_key(request(), &keys[0])).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted);
    call.abort();
    cluster.until_unanswered(0).await;
    fakes[0].set_behavior(ReplicaBehavior::Respond);
    assert!(cluster.client.clone().score(with_key(request(), &keys[0])).await.is_ok());
}

#[tokio::test]
async fn shadow_mode_does_not_enforce_limits() {
    let (mut options, keys, _folder) = options_with_keys(&[("slow", "tokens_per_minute = 2")]);
    options.keys.shadow = true;
    let (cluster, _fakes) = TestCluster::with(options, &["a"]).await;

    for _ in 0..3 {
        assert!(cluster.client.clone().score(with_key(score_request("m"), &keys[0])).await.is_ok());
    }
}

#[tokio::test]
async fn a_key_sees_only_its_own_waiting_calls_unless_it_sees_all() {
    let (options, keys, _folder) = options_with_keys(&[("lab", ""), ("other", ""), ("operator", "sees_all = true")]);
    let (cluster, _fakes) = TestCluster::with(options, &[]).await;
    let mut client = cluster.client.clone();
    let keyed_request = with_key(score_request("m"), &keys[0]);
    let call = tokio::spawn(async move { client.score(keyed_request).await });
    cluster.until_unanswered(1).await;

    let mut status = StatusServiceClient::new(cluster.channel.clone());
    let mut visible_tenants = Vec::new();
    for key in &keys {
        let response = status.get_status(with_key(v1::GetStatusRequest {}, key)).await.unwrap().into_inner();
        assert!(response.models[0].waiting_tokens > 0);
        visible_tenants
            .push(response.models[0].waiting.iter().map(|backlog| backlog.tenant.clone()).collect::<Vec<_>>());
    }
    assert_eq!(visible_tenants, [vec!["lab"], vec![], vec!["lab"]]);
    call.abort();
}

#[tokio::test]
async fn a_key_sees_only_the_totals_of_its_tenant_unless_it_sees_all() {
    let (options, keys, _folder) = options_with_keys(&[("lab", ""), ("other", ""), ("operator", "sees_all = true")]);
    let (cluster, _fakes) = TestCluster::with(options, &["a"]).await;
    for key in [&keys[0], &keys[2]] {
        cluster.client.clone().score(with_key(score_request("m"), key)).await.unwrap();
    }

    let mut status = StatusServiceClient::new(cluster.channel.clone());
    for (key, (tenant, scores)) in keys.iter().zip([("lab", 1), ("other", 0), ("", 2)]) {
        let response = status.get_status(with_key(v1::GetStatusRequest {}, key)).await.unwrap().into_inner();
        let tokens: u64 = response.usage.iter().map(|usage| usage.tokens).sum();
        let model = &response.models[0];
        assert_eq!((&*response.tenant, model.scores, model.scored_tokens), (tenant, scores, tokens));
    }
}

#[tokio::test]
async fn cors_allows_configured_origins_and_still_requires_a_key() {
    let (mut options, keys, _folder) = options_with_keys(&[("lab", "")]);
    options.dialects.origins = vec!["https://lab.example".to_owned()];
    let (cluster, _fakes) = TestCluster::with(options, &["a"]).await;
    let send = async |method: Method, origin: &str, headers: &[(&str, &str)]| {
        let request = Request::builder().uri("/v1/models").method(method).header("origin", origin);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let response = cluster.router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        let header = |name: &str| response.headers().get(name).map(|value| value.to_str().unwrap().to_owned());
        let allowed = header("access-control-allow-origin");
        (response.status().as_u16(), allowed, header("access-control-allow-headers"))
    };
    let preflight = [("access-control-request-method", "GET"), ("access-control-request-headers", "authorization")];
    let allowed_origin = Some("https://lab.example".to_owned());
    let key = format!("Bearer {}", keys[0]);
    let allowed_headers = Some("authorization".to_owned());

    assert_eq!(
        send(Method::OPTIONS, "https://lab.example", &preflight).await,
        (204, allowed_origin.clone(), allowed_headers)
    );
    assert_eq!(send(Method::OPTIONS, "https://other.example", &preflight).await, (401, None, None));

    // a web page can read why it is rejected
    assert_eq!(send(Method::GET, "https://lab.example", &[]).await, (401, allowed_origin.clone(), None));
    assert_eq!(send(Method::OPTIONS, "https://lab.example", &[]).await, (401, allowed_origin.clone(), None));
    assert_eq!(send(Method::GET, "https://lab.example", &[("authorization", &key)]).await, (200, allowed_origin, None));
    assert_eq!(send(Method::GET, "https://other.example", &[("authorization", &key)]).await, (200, None, None));
}
