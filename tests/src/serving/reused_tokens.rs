//! Tests the places that show reused tokens.

use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::{assay, jsonl};
use crate::support::http::post;
use crate::support::long_conversations::{row, score_at, status};
use crate::support::prefix_pool::metric;
use crate::support::up::{UpServer, get};
use crate::support::workdir::Workdir;

/// Scores the first tokens of one dialogue for a tenant. Returns the computed and the reused tokens of `--stats`.
fn computed_and_reused(server: &UpServer, tenant: &str, tokens: usize) -> Value {
    let stats = score_at(server, &["--tenant", tenant], &jsonl([row(0, tokens)])).stats;
    json!([stats["computed_tokens"], stats["reused_tokens"]])
}

#[test]
fn a_shared_prefix_counts_once_in_the_usage_and_in_the_stats() {
    let work = Workdir::with_rows([
        json!({ "prompt": "What is it? ".repeat(9), "responses": ["It is 8.", "It is 9.", "No."] }),
    ]);
    let server = work.serve("model");
    let computed = |source: &str| {
        work.run(&format!("score {source} --input rows.jsonl --stats stats.json"));
        std::fs::read_to_string(work.path("stats.json")).unwrap().parse::<Value>().unwrap()["computed_tokens"].take()
    };

    let expected = computed("model");
    assert_eq!(computed(&format!("--endpoint {}", server.url())), expected);
    let (_, response) = get(&server.endpoint, "/api/usage", "localhost");
    let month: Value = response.lines().last().unwrap().parse().unwrap();
    assert_eq!(month["usage"][0]["computed_tokens"], expected);
}

#[test]
fn reused_tokens_are_shown_and_charged() {
    let server = UpServer::start(&golden("qwen3"), &[]);
    assert_eq!(computed_and_reused(&server, "a", 140), json!([140, 0]));
    assert_eq!(computed_and_reused(&server, "a", 150), json!([22, 128]));
    assert_eq!(computed_and_reused(&server, "b", 160), json!([160, 0]));

    let over_rest = |tokens| post(&server.endpoint, "/assay/v1/score", &json!({ "items": [row(1, tokens)] })).1;
    assert_eq!(over_rest(70)["items"][0]["results"][0].get("reused_tokens"), None);
    assert_eq!(over_rest(80)["items"][0]["results"][0]["reused_tokens"], json!(64));

    let status = status(&server);
    let sum = |field| status["usage"].as_array().unwrap().iter().map(|row| row[field].as_u64().unwrap()).sum::<u64>();
    assert_eq!(["tokens", "computed_tokens", "reused_tokens"].map(sum), [600, 408, 192]);
    assert_eq!(metric(server.http(), "assay_gateway_tokens_reused_total"), 192);

    let usage = assay(&["usage", "--endpoint", &server.endpoint, "--csv"], b"").stdout;
    let reused = usage.lines().skip(1).map(|line| line.rsplit(',').next().unwrap().parse::<u64>().unwrap());
    assert_eq!(reused.sum::<u64>(), 192, "{usage}");
}

#[test]
fn shared_prefixes_count_for_the_tenant_that_reuses_them() {
    let server = UpServer::start(&golden("qwen3"), &["--share-prefixes"]);
    assert_eq!(computed_and_reused(&server, "a", 140), json!([140, 0]));
    assert_eq!(computed_and_reused(&server, "b", 150), json!([22, 128]));
}
