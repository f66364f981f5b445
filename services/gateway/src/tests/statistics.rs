//! Tests that the statistics describe the scores that clients got, and that a tenant sees only its own.

use serde_json::{Value, json};

use super::cluster::*;
use super::http::{JSON, get, post, send};
use super::keys::options_with_keys;
use crate::{ServiceLimits, ServiceOptions};

const SCORE_PATH: &str = "/assay/v1/score";

#[tokio::test]
async fn cached_scores_count_for_their_tenant_alone_and_stay_free() {
    let (options, keys, _folder) = options_with_keys(&[("lab", ""), ("other", "")]);
    let limits = ServiceLimits { score_cache: 1 << 20, ..limits() };
    let (cluster, _fakes) = TestCluster::with(ServiceOptions { limits, ..options }, &["a"]).await;
    let request = async |key: &str, path: &str, body: Option<Value>| {
        let headers = [JSON, ("authorization", &format!("Bearer {key}"))];
        send(cluster.router.clone(), path, &headers, body.map(|body| body.to_string())).await.json()
    };
    let group = |size: usize| Some(json!({ "items": [{ "prompt": "p", "responses": vec!["x y"; size] }] }));

    request(&keys[0], SCORE_PATH, group(4)).await;
    request(&keys[0], SCORE_PATH, group(4)).await;
    request(&keys[1], SCORE_PATH, group(1)).await;

    for (key, tenant, scores, repeated) in [(&keys[0], "lab", 8, 0.875), (&keys[1], "other", 1, 0.0)] {
        let status = request(key, "/api/status", None).await;
        let [usage] = &status["usage"].as_array().unwrap()[..] else { panic!("{status}") };
        assert_eq!((&usage["tenant"], &usage["scores"]), (&json!(tenant), &json!(1)));
        for spread in [&usage["lately"], &usage["generations"][0]] {
            assert_eq!((&spread["scores"], &spread["repeated"]), (&json!(scores), &json!(repeated)));
        }
    }
}

#[tokio::test]
async fn responses_to_one_prompt_are_a_group_in_every_form() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let messages = json!([{ "content": "p", "role": "user" }, { "role": "assistant", "content": "x" }]);
    let items = json!([
        { "prompt": "p", "responses": ["x", "é y"] },
        { "prompt": "another", "response": "x y z" },
        { "messages": messages },
        { "text": "<|im_start|>user\np<|im_end|>\n<|im_start|>assistant\né y<|im_end|>\n" },
        { "input_ids": [1, 2, 3] },
        { "input_ids": [9999] },
    ]);
    post(&cluster, SCORE_PATH, &json!({ "items": items })).await;

    assert_eq!(get(&cluster, "/api/status").await.json()["usage"][0]["curve"], json!([]));
    let status = json!(cluster.observer.status().await);
    let spread = &status["usage"][0]["curve"][0]["spread"];
    let figures = ["scores", "groups", "repeated", "mean_response_characters"].map(|name| spread[name].as_f64());
    assert_eq!(figures, [6.0, 1.0, 2.0 / 6.0, 13.0 / 5.0].map(Some), "{status}");
}

#[tokio::test]
async fn each_entrance_names_a_run_and_all_runs_share_the_cache_and_the_usage() {
    let limits = ServiceLimits { score_cache: 1 << 20, ..limits() };
    let (cluster, _fakes) = TestCluster::with(ServiceOptions { limits, ..options() }, &["a"]).await;
    let items = json!([{ "prompt": "p", "response": "x" }]);
    let with_header = async |path: &str, run: &str, body: Value| {
        let answer = send(cluster.router.clone(), path, &[JSON, (proto::RUN_KEY, run)], Some(body.to_string())).await;
        assert_eq!(answer.status, 200, "{path}");
    };

    post(&cluster, SCORE_PATH, &json!({ "items": items })).await;
    post(&cluster, SCORE_PATH, &json!({ "items": items, "options": { "run": "body" } })).await;
    with_header(SCORE_PATH, "h%C3%A4der", json!({ "items": items })).await;
    with_header(SCORE_PATH, "100% plain", json!({ "items": items })).await;
    with_header("/slime/reward?run=7", "loses to the URL", json!({ "prompt": "p", "response": "x" })).await;
    let options = Some(proto::v1::Options { run: "grpc".to_owned(), ..Default::default() });
    cluster
        .client
        .clone()
        .score(proto::v1::ScoreRequest { items: vec![conversation("p", "x")], options })
        .await
        .unwrap();

    let status = get(&cluster, "/api/status").await.json();
    let runs = status["named_runs"].as_array().unwrap();
    assert_eq!(Vec::from_iter(runs.iter().map(|run| &run["run_name"])), ["100% plain", "7", "body", "grpc", "häder"]);
    let [usage] = &status["usage"].as_array().unwrap()[..] else { panic!("{status}") };
    assert!(runs.iter().chain([usage]).all(|row| row["run"]["spread"]["scores"] == 1), "{status}");
    assert_eq!(usage["scores"], 1);
}
