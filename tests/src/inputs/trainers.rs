//! Tests the requests of trainers with a real gateway and a real model: golden scores, and the same bits in every
//! dialect.

use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::{golden_rows, token_ids};
use crate::support::http::post;
use crate::support::up::UpServer;

/// Maximum difference from Hugging Face's score in float64.
const TOLERANCE: f64 = 5e-5;

#[test]
fn trainers_get_the_golden_scores() {
    let name = "gemma2-v4";
    let up = UpServer::start(&golden(name), &["--tensor-parallel", "2"]);
    let score = |path: &str, body: Value, pointer: &str| {
        let (status, answer) = post(&up.endpoint, path, &body);
        assert_eq!(status, 200, "{path}: {answer}");
        answer.pointer(pointer).and_then(Value::as_f64).unwrap_or_else(|| panic!("{path}: {answer}"))
    };

    for row in golden_rows(name).iter().take(4) {
        let messages = &row["messages"];
        let (_, shown) = post(&up.endpoint, "/assay/v1/tokenize", &json!({ "items": [{ "messages": messages }] }));
        let shown = &shown["items"][0]["results"][0];
        assert_eq!(shown["ids"], json!(token_ids(row)));

        let text = &shown["text"];
        let stripped = text.as_str().unwrap().trim_start_matches("<bos>");
        let scores = [
            score("/assay/v1/score", json!({ "items": [{ "messages": messages }] }), "/items/0/results/0/score"),
            score("/get_reward", json!({ "query": [text], "prompts": [""], "labels": [null] }), "/rewards/0"),
            score("/get_reward?template=own", json!({ "query": [text] }), "/rewards/0"),
            score("/classify", json!({ "model": name, "input": stripped, "use_activation": false }), "/data/0/probs/0"),
            score("/verl/v1/embeddings", json!({ "model": name, "input": stripped }), "/data/0/embedding/0"),
            score("/classify", json!({ "input_ids": token_ids(row) }), "/embedding/0"),
            score("/vllm/classify", json!({ "messages": messages }), "/data/0/probs/0"),
            score("/v1/score/evaluation", json!({ "model": "model", "messages": [text] }), "/scores/0"),
            score("/ms-swift/v1/chat/completions", json!({ "messages": messages }), "/choices/0/message/content"),
        ];

        assert!(scores.iter().all(|score| *score == scores[0]), "{scores:?}");
        let golden = row["score"].as_f64().unwrap();
        assert!((scores[0] - golden).abs() < TOLERANCE, "{} {golden}", scores[0]);
    }
}

#[test]
fn sleep_and_wake_up_return_the_bodies_of_vllm() {
    let up = UpServer::start(&golden("qwen3"), &[]);
    let call = |path: &str| post(&up.endpoint, path, &json!({}));
    assert_eq!(call("/sleep"), (200, json!({ "status": "sleeping", "level": 1 })));
    assert_eq!(call("/wake_up"), (200, json!({ "status": "awake", "tags": null })));
    assert_eq!(call("/sleep?level=2"), (200, json!({ "status": "sleeping", "level": 2 })));
}
