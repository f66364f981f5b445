//! Tests of all HTTP dialects with the literal bytes that their clients send. They return the same scores as the RPC,
//! and no number where there is no score.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use proptest::prelude::{Just, Strategy, prop_oneof};
use proptest::test_runner::{Config, TestRunner};
use runtime::Network;
use runtime::axum::body::Body;
use runtime::server::ConnectionLimits;
use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::cluster::*;
use super::fake::ReplicaBehavior;
use super::http::{JSON, get, post, send};
use crate::{Dialects, ServiceLimits, ServiceOptions};

/// A rendered text. The calls below contain it as Python's json writes it.
const TEXT: &str = "<bos>hé 😀";

/// Calls with `TEXT`: the path, the body, and a JSON pointer to the score in the response.
pub(super) const CALLS_WITH_TEXT: &[(&str, &str, &str)] = &[
    (
        "/get_reward?template=given",
        r#"{"query": ["<bos>h\u00e9 \ud83d\ude00"], "prompts": ["h"], "labels": [null]}"#,
        "/rewards/0",
    ),
    ("/openrlhf/get_reward?template=given", r#"{"query": ["<bos>h\u00e9 \ud83d\ude00"]}"#, "/scores/0"),
    // a missing label in a table, as Python's json writes it
    (
        "/get_reward?template=given",
        r#"{"query": ["<bos>h\u00e9 \ud83d\ude00"], "prompts": [NaN], "labels": [NaN]}"#,
        "/rewards/0",
    ),
    ("/classify", r#"{"text": "h\u00e9 \ud83d\ude00", "rid": -Infinity, "user": "\"NaN"}"#, "/embedding/0"),
    (
        "/classify",
        r#"{"model": "/models/m", "input": "h\u00e9 \ud83d\ude00", "use_activation": false}"#,
        "/data/0/probs/0",
    ),
    ("/verl/classify", r#"{"model": "m", "input": "h\u00e9 \ud83d\ude00", "activation": false}"#, "/data/0/probs/0"),
    ("/v1/embeddings", r#"{"model": "/models/m", "input": "h\u00e9 \ud83d\ude00"}"#, "/data/0/embedding/0"),
    ("/pooling", r#"{"model": "m", "input": ["h\u00e9 \ud83d\ude00"]}"#, "/data/0/data/0"),
    ("/polar/pooling", r#"{"model": "m", "input": ["h\u00e9 \ud83d\ude00"]}"#, "/data/0/data/0/0"),
    ("/classify", r#"{"model": "m", "text": ["h\u00e9 \ud83d\ude00"]}"#, "/0/embedding/0"),
    ("/sglang/classify", r#"{"text":"<bos>hé 😀"}"#, "/embedding/0"),
    ("/v1/score", r#"{"query": "h\u00e9 ", "items": ["\ud83d\ude00"], "label_token_ids": null}"#, "/scores/0/0"),
    ("/sglang/v1/score", r#"{"query": "\ud83d\ude00", "items": "h\u00e9 ", "item_first": true}"#, "/scores/0/0"),
    ("/lmdeploy/pooling", r#"{"input": ["h\u00e9 \ud83d\ude00"]}"#, "/data/0/data"),
    (
        "/v1/score/evaluation?template=given",
        r#"{"model": "model", "messages": ["<bos>h\u00e9 \ud83d\ude00"]}"#,
        "/scores/0",
    ),
    ("/predict", r#"{"inputs":"hé 😀","truncate":false}"#, "/0/score"),
    ("/predict", r#"{"inputs":[["hé 😀"]],"raw_scores":true}"#, "/0/0/score"),
    ("/tei/predict", r#"{"inputs": "h\u00e9 \ud83d\ude00", "parameters": {}}"#, "/0/score"),
    (
        "/v2/models/m/infer",
        r#"{"inputs":[{"name":"text","shape":[1],"datatype":"BYTES","data":["hé 😀"]}]}"#,
        "/outputs/0/data/0",
    ),
    (
        "/v2/models/%2Fmodels%2Fm/infer",
        r#"{"model_name":"/models/m","inputs":[{"name":"text","shape":[1],"datatype":"BYTES","data":["hé 😀"]}]}"#,
        "/outputs/0/data/0",
    ),
    ("/assay/v1/score", r#"{"items":[{"text":"<bos>hé 😀"}]}"#, "/items/0/results/0/score"),
];

/// Calls with a user message "p" and an assistant message "r".
pub(super) const CALLS_WITH_TURNS: &[(&str, &str, &str)] = &[
    (
        "/classify",
        r#"{"messages": [{"role": "user", "content": "p"}, {"role": "assistant", "content": "r"}]}"#,
        "/data/0/probs/0",
    ),
    (
        "/reward-hub/pooling",
        r#"{"model": "m", "messages": [{"role": "user", "content": "p"}, {"role": "assistant", "content": "r"}]}"#,
        "/data/0/data/0/0",
    ),
    ("/slime/reward", r#"{"prompt": [{"role": "user", "content": "p"}], "response": "r", "label": "8"}"#, ""),
    ("/slime/reward", r#"{"prompt": "p", "response": "r", "label": NaN}"#, ""),
    ("/get_reward", r#"{"query": ["pr"], "prompts": ["p"]}"#, "/rewards/0"),
    (
        "/v1/score/evaluation",
        r#"{"messages": ["<start_of_turn>user\np<end_of_turn>\n<start_of_turn>model\nr"]}"#,
        "/scores/0",
    ),
    (
        "/ms-swift/v1/chat/completions",
        r#"{"model":"m","messages":[{"role":"user","content":"p"},{"role":"assistant","content":"r"}],"temperature":0}"#,
        "/choices/0/message/content",
    ),
    (
        "/verify",
        r#"{"responses_create_params":{"input":[{"role":"user","content":"p"}]},"response":{"output":[{"type":"message","role":"assistant","content":[{"type":"output_text","text":"r"}]}]},"row":7}"#,
        "/reward",
    ),
    ("/rerank", r#"{"model":"m","query":"p","documents":["r"]}"#, "/results/0/relevance_score"),
    ("/v2/rerank", r#"{"model":"m","query":"p","documents":["r"],"top_n":1}"#, "/results/0/relevance_score"),
    (
        "/rerank",
        r#"{"query":"p","documents":[{"text":"r","id":NaN}],"rank_fields":null}"#,
        "/results/0/relevance_score",
    ),
    ("/v1/rerank", r#"{"query":{"text":"p"},"documents":{"text":"r","id":"t"}}"#, "/results/0/relevance_score"),
    ("/rerank", r#"{"query":"p","texts":["r"]}"#, "/0/score"),
    ("/rerank", r#"{"model":"m","query":"p","texts":["r"],"normalize":null}"#, "/0/score"),
    ("/v1/ranking", r#"{"model":"m","query":{"text":"p"},"passages":[{"text":"r"}]}"#, "/rankings/0/logit"),
    (
        "/v1/retrieval/%2Fmodels/m/reranking",
        r#"{"model":"other","query":{"text":"p"},"passages":[{"text":"r"}],"truncate":"NONE"}"#,
        "/rankings/0/logit",
    ),
    ("/predict", r#"{"inputs":["p","r"]}"#, "/0/score"),
    ("/score", r#"{"model": "m", "text_1": "p", "text_2": ["r", "s"]}"#, "/data/0/score"),
    ("/v1/score", r#"{"model": "m", "queries": ["x", "p"], "documents": ["y", "r"]}"#, "/data/1/score"),
    ("/assay/v1/score", r#"{"items":[{"prompt":"p","responses":["x","r"]}]}"#, "/items/0/results/1/score"),
];

#[tokio::test]
async fn every_dialect_returns_the_same_score_as_grpc() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let text_score = cluster.score_of(text(TEXT)).await;
    let turns_score = cluster.score_of(conversation("p", "r")).await;

    let calls = CALLS_WITH_TEXT.iter().map(|call| (call, text_score));
    for ((path, body, pointer), score) in calls.chain(CALLS_WITH_TURNS.iter().map(|call| (call, turns_score))) {
        let answer = post(&cluster, path, body).await;
        assert_eq!(answer.status, 200, "{path} {body}: {}", answer.text);
        let actual = answer.json().pointer(pointer).and_then(Value::as_f64);
        assert_eq!(actual, Some(f64::from(score)), "{path} {body}: {}", answer.text);
        let header = |name: &str| answer.headers[name].to_str().unwrap().to_owned();
        assert_eq!([header("x-assay-generation"), header("x-assay-fingerprint")], ["3", "fingerprint"], "{path}");
        assert!(header("server-timing").starts_with("queue;dur="), "{path}");
    }
    let nim = r#"{"model":"m","messages":[{"role":"user","content":"p"},{"role":"assistant","content":"r"}]}"#;
    let json = post(&cluster, "/v1/chat/completions", nim).await.json();
    assert_eq!(json["choices"][0]["message"]["content"], format!("reward:{turns_score}"));

    let token = json!({ "token": "reward", "bytes": null, "logprob": turns_score, "top_logprobs": [] });
    assert_eq!(json["choices"][0]["logprobs"]["content"], json!([token]));
}

#[tokio::test]
async fn a_body_of_any_dialect_is_explained() {
    let (cluster, fakes) = TestCluster::start(&["a"]).await;
    let turns = r#"{"items":[{"prompt":"p","responses":["r"]}]}"#;
    let expected_text = post(&cluster, "/assay/v1/tokenize", turns).await.json()["items"][0]["results"][0].take();
    assert_eq!(expected_text["status"], "ok");

    for (path, body, _) in CALLS_WITH_TURNS.iter().filter(|(path, ..)| !path.starts_with("/assay")) {
        let answer = post(&cluster, &format!("/assay/v1/explain{path}"), body).await;
        let items = answer.json()["items"].take();
        let mut results = items.as_array().into_iter().flatten().flat_map(|item| item["results"].as_array().unwrap());
        assert!(results.any(|result| *result == expected_text), "{path}: {}", answer.text);
    }
    let rendered = "<|im_start|>user\np<|im_end|>\n<|im_start|>assistant\nr<|im_end|>\n";
    let tensor = json!({ "name": "text", "shape": [1], "datatype": "BYTES", "data": [rendered] });
    for (path, body) in
        [("/get_reward", json!({ "query": [rendered] })), ("/v2/models/m/infer", json!({ "inputs": [tensor] }))]
    {
        let path = format!("/assay/v1/explain{path}?policy_format=chatml");
        assert_eq!(
            post(&cluster, &path, &body.to_string()).await.json()["items"][0]["results"][0],
            expected_text,
            "{path}"
        );
    }
    assert_eq!(fakes[0].pieces(), 0);
}

#[tokio::test]
async fn empty_lists_of_openrlhf_have_empty_answers() {
    let (cluster, _fakes) = TestCluster::start(&[]).await;
    let answer = post(&cluster, "/get_reward", r#"{"query": [], "prompts": [], "labels": []}"#).await;
    assert_eq!((answer.status.as_u16(), &*answer.text), (200, r#"{"rewards":[],"scores":[],"extra_logs":{}}"#));
}

#[tokio::test]
async fn rollouts_are_summed_up_for_all_tasks_and_for_each() {
    let (cluster, _fakes) = TestCluster::start(&[]).await;
    let rollouts = json!([
        {
            "_ng_task_index": 7, "_ng_rollout_index": 0, "reward": 1.5, "is_right": true,
            "response": { "usage": { "total_tokens": 10 } },
        },
        { "_ng_task_index": 7, "_ng_rollout_index": 1, "reward": -2.5, "is_right": false, "text": "3", "response": {} },
        { "_ng_task_index": 2, "_ng_rollout_index": 0, "reward": 4, "agent_ref": { "name": "a" } },
    ]);
    let body = json!({ "verify_responses": rollouts }).to_string();

    let json = post(&cluster, "/nemo-gym/aggregate_metrics", &body).await.json();
    let summary = |task: &Value, name: &str| {
        let value = |statistic: &str| task[format!("{statistic}/{name}")].as_f64().unwrap();
        ["mean", "max", "min", "median", "std"].map(value)
    };

    // computed with Python's statistics.stdev
    let deviation = 3.278719262151;

    let actual = summary(&json["agent_metrics"], "reward");
    assert!((actual[4] - deviation).abs() < 1e-9, "{actual:?}");
    assert_eq!(actual[..4], [1.0, 4.0, -2.5, 1.5]);
    assert_eq!(json["key_metrics"], json!({ "mean/is_right": 0.5, "mean/reward": 1.0, "mean/total_tokens": 10.0 }));

    let tasks = json["group_level_metrics"].as_array().unwrap();
    assert_eq!(tasks.iter().map(|task| task["_ng_task_index"].as_u64()).collect::<Vec<_>>(), [Some(2), Some(7)]);
    assert_eq!(summary(&tasks[0], "reward"), [4.0, 4.0, 4.0, 4.0, 0.0]);
    assert_eq!(summary(&tasks[1], "reward"), [-0.5, 1.5, -2.5, -0.5, 8.0_f64.sqrt()]);

    let none = post(&cluster, "/aggregate_metrics", r#"{"verify_responses": []}"#).await.json();
    assert_eq!(none, json!({ "group_level_metrics": [], "agent_metrics": {}, "key_metrics": {} }));
}

#[tokio::test]
async fn classify_accepts_put_requests() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let request = runtime::axum::http::Request::put("/classify").header(JSON.0, JSON.1);
    let request = request.body(Body::from(r#"{"text": "a"}"#)).unwrap();
    assert_eq!(tower::ServiceExt::oneshot(cluster.router.clone(), request).await.unwrap().status(), 200);
}

#[tokio::test]
async fn tensors_come_and_go_as_bytes() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let header = r#"{"parameters":{"binary_data_output":true},"inputs":[{"name":"text","shape":[2],"datatype":"BYTES","parameters":{"binary_data_size":10}}]}"#;
    let body = format!("{header}\u{1}\0\0\0a\u{1}\0\0\0b");

    let request = runtime::axum::http::Request::builder().method("POST").uri("/v2/models/m/infer");
    let request = request.header("inference-header-content-length", header.len());

    let answer =
        tower::ServiceExt::oneshot(cluster.router.clone(), request.body(Body::from(body)).unwrap()).await.unwrap();
    assert_eq!(answer.status(), 200);

    let length: usize = answer.headers()["inference-header-content-length"].to_str().unwrap().parse().unwrap();
    let body = runtime::axum::body::to_bytes(answer.into_body(), usize::MAX).await.unwrap();
    let (json, bytes) = body.split_at(length);
    let json: Value = serde_json::from_slice(json).unwrap();
    assert_eq!(json["outputs"][0]["parameters"]["binary_data_size"], 8);

    let scores: Vec<_> = bytes.as_chunks::<4>().0.iter().map(|bytes| f32::from_le_bytes(*bytes)).collect();
    assert_eq!(scores, [cluster.score_of(text("a")).await, cluster.score_of(text("b")).await]);
}

#[tokio::test]
async fn unsupported_and_invalid_dialect_fields_are_refused_by_name() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let cases = [
        ("/classify", json!({ "input": "a", "chat_template": "x" }), 400, "chat_template: not supported"),
        ("/classify", json!({ "input": "a", "add_generation_prompt": true }), 400, "add_generation_prompt: only false"),
        ("/classify", json!({ "input": "a", "guess": 1 }), 400, "unknown field `guess`"),
        ("/classify", json!({ "input": ["a", ["b"]] }), 400, "input: expected a text"),
        ("/classify", json!({ "input": ["a", ""] }), 400, "input[1]: text is empty"),
        ("/classify", json!({ "input": [[1], [2, 9999]] }), 400, "input[1][1]: token id 9999"),
        ("/classify", json!({ "input": "a", "truncate_prompt_tokens": 5 }), 400, "also set truncation_side"),
        ("/classify", json!({ "input": "a", "model": "x" }), 404, "the model \"x\" is not served"),
        ("/classify?truncation=top", json!({ "input": "a" }), 400, "address: "),
        ("/get_reward", json!({ "query": "a", "normalize": true }), 400, "normalize: not supported"),
        ("/get_reward", json!({ "query": "a", "guess": true }), 400, "unknown field `guess`"),
        ("/classify", json!({ "input": "a", "embed_dtype": "float16" }), 400, "embed_dtype: not supported"),
        (
            "/rerank",
            json!({ "query": "a", "documents": ["b"], "rank_fields": ["c"] }),
            400,
            "rank_fields: not supported",
        ),
        ("/rerank", json!({ "query": "a", "documents": [{ "image": "b" }] }), 400, "documents: expected a text"),
        (
            "/v1/score",
            json!({ "query": "a", "items": "b", "apply_softmax": true }),
            400,
            "apply_softmax: the softmax of a single",
        ),
        ("/v1/score", json!({ "query": "a", "items": [[1]] }), 400, "items: expected the same type as the query"),
        ("/get_reward", json!({ "query": 7 }), 400, "query: expected a string, or a list of strings"),
        ("/rerank", json!({ "query": "a", "documents": [] }), 400, "documents: the list is empty"),
        ("/v1/score", json!({ "text_1": ["a", "b"], "text_2": ["c"] }), 400, "text_1: expected one text, or as many"),
        ("/v1/chat/completions", json!({ "messages": [], "stream": true }), 400, "stream: only false"),
        ("/verify", json!({ "responses_create_params": { "input": "p" }, "response": {} }), 400, "response.output"),
        ("/v2/models/m/infer", json!({ "inputs": [] }), 400, "expected one tensor"),
        ("/assay/v1/score", json!({ "items": [] }), 400, "the list is empty"),
        ("/assay/v1/score", json!({ "items": [{}], "options": { "max_length": 9999 } }), 400, "options.max_length"),
    ];

    for (path, body, status, message) in cases {
        let answer = post(&cluster, path, &body.to_string()).await;
        let is_expected =
            answer.status.as_u16() == status && answer.json().to_string().replace("\\\"", "\"").contains(message);
        assert!(is_expected, "{path} {body}: {} {}", answer.status, answer.text);
    }
    for body in ["", "{", "[]", "null", r#"{"input": "\ud800"}"#, "{} {}"] {
        for (path, ..) in CALLS_WITH_TEXT.iter().chain(CALLS_WITH_TURNS) {
            let answer = post(&cluster, path, body).await;
            assert!(answer.status.is_client_error(), "{path} {body}: {} {}", answer.status, answer.text);
        }
    }

    // a body with one changed character is accepted or refused, and does not harm the gateway
    for (path, body, _) in CALLS_WITH_TEXT.iter().chain(CALLS_WITH_TURNS) {
        for (index, (offset, character)) in body.char_indices().enumerate().step_by(4) {
            let replacement = ["\"", "[", "}", "0", "-", "\0", ""][index % 7];
            let body = format!("{}{replacement}{}", &body[..offset], &body[offset + character.len_utf8()..]);
            let answer = post(&cluster, path, &body).await;
            assert!(!answer.status.is_server_error(), "{path} {body}: {} {}", answer.status, answer.text);
        }
    }

    // a form of another website can send this, so it is not accepted
    let form = [("content-type", "text/plain")];
    let answer = send(cluster.router.clone(), "/classify", &form, Some(r#"{"input": "a"}"#.to_owned())).await;
    assert_eq!(answer.status, 400);
}

#[tokio::test]
async fn pooling_returns_rows_for_the_task_token_classify_and_for_models_that_have_no_other() {
    for pools_tokens in [false, true] {
        let models = vec![crate::ServedModel { pools_tokens, ..model("m") }];
        let (cluster, _fakes) = TestCluster::with(ServiceOptions { models, ..options() }, &["a"]).await;
        let score = cluster.score_of(text("a")).await;

        for (task, has_rows) in [(None, pools_tokens), (Some("token_classify"), true), (Some("classify"), false)] {
            let answer = post(&cluster, "/pooling", &json!({ "input": "a", "task": task }).to_string()).await;
            let data = if has_rows { json!([[score]]) } else { json!([score]) };
            assert_eq!(answer.json()["data"][0]["data"], data, "{task:?}");
        }
    }
}

#[tokio::test]
async fn probabilities_are_returned_only_on_request() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let score = f64::from(cluster.score_of(text("a")).await);
    let answer = post(&cluster, "/classify", r#"{"input": "a", "use_activation": true}"#).await;
    let actual = answer.json()["data"][0]["probs"][0].as_f64().unwrap();
    assert!((actual - 1.0 / (1.0 + (-score).exp())).abs() < 1e-6, "{score} {actual}");
    assert_eq!(answer.headers["x-assay-activation"], "sigmoid");

    let answer = post(&cluster, "/predict", r#"{"inputs":"a"}"#).await;
    assert_eq!(answer.headers["x-assay-activation"], "none");
}

#[tokio::test]
async fn query_parameters_set_model_and_truncation() {
    let options = ServiceOptions { models: vec![model("m"), model("n")], ..options() };
    let (cluster, _fakes) = TestCluster::with(options, &["a"]).await;
    let body = r#"{"query": ["a b c d e f"], "prompts": ["a"]}"#;
    let long = json!({ "query": ["word ".repeat(1000)], "prompts": ["word"] }).to_string();

    assert_eq!(post(&cluster, "/get_reward", body).await.status, 400);
    assert_eq!(post(&cluster, "/get_reward?model=m", body).await.status, 200);
    assert_eq!(post(&cluster, "/get_reward?model=m", &long).await.status, 400);
    assert_eq!(post(&cluster, "/get_reward?model=m&truncation=left", &long).await.status, 200);
    assert_eq!(post(&cluster, "/get_reward?model=m&max_length=3&truncation=right", body).await.status, 200);

    // truncation on the default side
    let long = "word ".repeat(1000);
    let vllm = json!({ "model": "m", "input": long, "truncate_prompt_tokens": -1 }).to_string();
    let tei = json!({ "model": "m", "inputs": long, "truncate": true }).to_string();
    for (path, body) in [("/classify", vllm), ("/tei/predict", tei)] {
        assert_eq!(post(&cluster, path, &body).await.status, 400);
        let answer = post(&cluster, &format!("{path}?truncation=left"), &body).await;
        assert_eq!(answer.status, 200, "{path}: {}", answer.text);
    }
}

/// Returns an object with the fields of both.
fn merged(base: &Value, extra: Value) -> Value {
    let mut fields = base.as_object().unwrap().clone();
    fields.extend(extra.as_object().unwrap().clone());
    Value::Object(fields)
}

#[tokio::test]
async fn bodies_that_write_out_the_defaults_of_their_server_are_read() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let vllm = json!({
        "model": "m", "user": null, "truncate_prompt_tokens": null, "truncation_side": null, "padding": null,
        "request_id": "1", "priority": 0, "mm_processor_kwargs": null, "cache_salt": null, "use_activation": null,
        "add_special_tokens": true,
    });
    let pairs = json!({
        "max_tokens_per_query": 0, "max_tokens_per_doc": 0, "instruction": null, "chat_template_kwargs": null,
    });
    let vllm_body = |extra| merged(&vllm, extra).to_string();
    let pairs_body = |extra| vllm_body(merged(&pairs, extra));
    let encoding = json!({
        "encoding_format": "float", "embed_dtype": "float32", "endianness": "native", "dimensions": null, "input": "a",
    });
    let turns = json!({
        "messages": [{ "role": "user", "content": "p" }, { "role": "assistant", "content": "r" }],
        "add_generation_prompt": false, "continue_final_message": false, "chat_template": null,
        "chat_template_kwargs": null, "media_io_kwargs": null,
    });
    let tokenize = json!({
        "messages": turns["messages"], "add_generation_prompt": true, "continue_final_message": false,
        "return_token_strs": false, "tools": null, "media_io_kwargs": null,
    });
    let sglang = json!({
        "rid": null, "text": "a", "input_ids": null, "input_embeds": null, "image_data": null, "sampling_params": null,
        "log_metrics": true, "modalities": null, "is_cross_encoder_request": false, "lora_path": null,
        "background": false, "dimensions": null, "return_pooled_hidden_states": false,
    });

    let calls = [
        ("/classify", vllm_body(json!({ "input": "a" }))),
        ("/classify", vllm_body(turns)),
        ("/pooling", vllm_body(encoding.clone())),
        ("/v1/embeddings", vllm_body(encoding)),
        ("/score", pairs_body(json!({ "text_1": "p", "text_2": "r" }))),
        ("/rerank", pairs_body(json!({ "query": "p", "documents": ["r"], "top_n": 0 }))),
        ("/tokenize", tokenize.to_string()),
        ("/sglang/classify", sglang.to_string()),
    ];

    for (path, body) in calls {
        let answer = post(&cluster, path, &body).await;
        assert_eq!(answer.status, 200, "{path} {body}: {}", answer.text);
    }
}

#[tokio::test]
async fn questions_and_documents_are_cut_as_vllm_cuts_them() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let query = "What is two and two?";
    let document = "It is four, and not five.";
    let encoder = encoder();
    let [short_query, short_document] = [query, document].map(|text| encoder.keep_first_tokens(text, 3).unwrap());
    assert!(short_document.len() < document.len() && document.starts_with(short_document), "{short_document}");

    let score = cluster.score_of(conversation(short_query, short_document)).await;
    let limits = json!({ "max_tokens_per_query": 3, "max_tokens_per_doc": 3 });
    let body = |extra| merged(&limits, extra);

    let rerank = post(&cluster, "/rerank", &body(json!({ "query": query, "documents": [document] }))).await.json();
    assert_eq!(rerank["results"][0]["relevance_score"].as_f64(), Some(score.into()), "{rerank}");

    let pairs = json!({ "text_1": [query, "x"], "text_2": [document, "y"] });
    let pairs = post(&cluster, "/score", &body(pairs)).await.json();
    assert_eq!(pairs["data"][0]["score"].as_f64(), Some(score.into()), "{pairs}");

    // the template refuses a system message, so this query is read as one text
    let turns = "<|im_start|>system\na<|im_end|>\n<|im_start|>user\nb<|im_end|>\n<|im_start|>assistant\n";
    let both = json!({ "text_1": turns, "text_2": [document, short_document], "max_tokens_per_doc": 3 });
    let both = post(&cluster, "/score", &both.to_string()).await.json();
    assert_eq!(both["data"][0]["score"].as_f64().unwrap(), both["data"][1]["score"], "{both}");

    let long = json!({ "query": "p", "documents": ["word ".repeat(1000)], "truncate_prompt_tokens": 20 });
    assert!(post(&cluster, "/rerank", &long.to_string()).await.text.contains("also set truncation_side"));
    assert_eq!(post(&cluster, "/rerank?truncation=left", &long.to_string()).await.status, 200);
}

#[tokio::test]
async fn kserve_and_sglang_metadata_routes_describe_the_model() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let get_json = async |path: &str| {
        let answer = get(&cluster, path).await;
        (answer.status.as_u16(), answer.json())
    };

    assert_eq!(get_json("/v2/health/live").await, (200, json!({ "live": true })));
    assert_eq!(get_json("/v2/health/ready").await, (200, json!({ "live": true, "ready": true })));

    for path in ["/v2/models/m/ready", "/v2/models/m/versions/1/ready", "/kserve/v2/models/%2Fmodels%2fm/ready"] {
        assert_eq!(get_json(path).await, (200, json!({ "name": "m", "ready": true })), "{path}");
    }
    assert_eq!((get_json("/v2/models/x/ready").await.0, get_json("/v2/models/%ff/ready").await.0), (404, 400));
    assert_eq!(get_json("/v2/models/m/versions/1").await.1["name"], "m");

    let info = get_json("/model_info").await.1;
    assert_eq!(info, get_json("/sglang/get_model_info").await.1);

    let actual = ["served_model_name", "weight_version", "model_type"].map(|field| info[field].as_str().unwrap());
    assert_eq!((actual, &info["architectures"]), (["m", "3", "gemma2"], &json!(["Gemma2ForSequenceClassification"])));
}

#[tokio::test]
async fn texts_of_another_template_are_rerendered_if_configured() {
    let dialects = Dialects { own_template: vec!["openrlhf".to_owned()], ..Dialects::default() };
    let (cluster, _fakes) = TestCluster::with(ServiceOptions { dialects, ..options() }, &["a"]).await;
    let rendered = "<|im_start|>user\np<|im_end|>\n<|im_start|>assistant\nr<|im_end|>\n";
    let text_score = cluster.score_of(text(rendered)).await;
    let turns_score = cluster.score_of(conversation("p", "r")).await;
    assert_ne!(text_score, turns_score);

    let body = json!({ "query": [rendered] }).to_string();
    for (path, score, template) in
        [("/get_reward", turns_score, "own"), ("/get_reward?template=given", text_score, "given")]
    {
        let answer = post(&cluster, path, &body).await;
        assert_eq!(
            (answer.json()["rewards"][0].as_f64(), &answer.headers["x-assay-template"]),
            (Some(score.into()), &template.parse().unwrap())
        );
    }
    let unknown = post(&cluster, "/get_reward", r#"{"query": ["a"]}"#).await;
    assert!(
        unknown.status == 400 && unknown.text.contains("query[0]: the text cannot be parsed into messages"),
        "{}",
        unknown.text
    );
}

/// A function that builds the body of a request for the scores of texts.
type MakeBody = fn(&[String]) -> Value;
/// Placeholder for a text that is too long.
const LONG: &str = "long";

#[test]
fn no_number_is_given_for_a_conversation_without_a_score() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (cluster, fakes) = runtime.block_on(TestCluster::start(&["a"]));
    let texts = proptest::collection::vec(prop_oneof![3 => Just("fine"), 1 => Just(""), 1 => Just(LONG)], 1..5);
    let behavior = prop_oneof![3 => Just(ReplicaBehavior::Respond), 1 => Just(ReplicaBehavior::NotFinite), 1 => Just(ReplicaBehavior::Fail)];

    let bodies: [(&str, MakeBody); 8] = [
        ("/get_reward?template=given", |texts| json!({ "query": texts })),
        ("/classify", |texts| json!({ "input": texts })),
        ("/v1/embeddings", |texts| json!({ "input": texts, "encoding_format": "base64" })),
        ("/sglang/classify", |texts| json!({ "text": texts })),
        ("/lmdeploy/pooling", |texts| json!({ "input": texts })),
        ("/v1/score/evaluation?template=given", |texts| json!({ "messages": texts })),
        ("/predict", |texts| json!({ "inputs": texts.iter().map(|text| [text]).collect::<Vec<_>>() })),
        (
            "/v2/models/m/infer",
            |texts| json!({ "inputs": [{ "name": "t", "datatype": "BYTES", "shape": [texts.len()], "data": texts }] }),
        ),
    ];

    let mut runner = TestRunner::new(Config { cases: 24, ..Config::default() });
    let mixture = (texts, behavior).prop_map(|(texts, behavior)| {
        let text = |text: &str| if text == LONG { "word ".repeat(1000) } else { text.to_owned() };
        (texts.into_iter().map(text).collect::<Vec<_>>(), behavior)
    });

    let tested = runner.run(&mixture, |(texts, behavior)| {
        fakes[0].set_behavior(behavior);
        let all_scored = behavior == ReplicaBehavior::Respond && texts.iter().all(|text| text == "fine");
        for (path, body) in bodies {
            let answer = runtime.block_on(post(&cluster, path, &body(&texts).to_string()));
            proptest::prop_assert_eq!(answer.status == 200, all_scored, "{} {}", path, answer.text);
        }

        let items: Vec<_> = texts.iter().map(|text| json!({ "text": text })).collect();
        let answer = runtime.block_on(post(&cluster, "/assay/v1/score", &json!({ "items": items }).to_string())).json();
        for (index, text) in texts.iter().enumerate() {
            let result = &answer["items"][index]["results"][0];
            let is_scored = behavior == ReplicaBehavior::Respond && text == "fine";
            proptest::prop_assert_eq!(result["score"].is_number(), is_scored, "{}", result);
            proptest::prop_assert_eq!(result["problem"].is_object(), !is_scored, "{}", result);
        }
        Ok(())
    });
    tested.unwrap();
}

#[tokio::test]
async fn trainers_wait_for_a_full_queue_and_other_clients_get_429() {
    let limits = ServiceLimits { queue_conversations: 2, ..limits() };
    let (cluster, fakes) = TestCluster::with(ServiceOptions { limits, ..options() }, &["a"]).await;
    fakes[0].set_behavior(ReplicaBehavior::Hold);
    let call = |path: &'static str, body: &'static str| {
        let router = cluster.router.clone();
        tokio::spawn(async move { send(router, path, &[JSON], Some(body.to_owned())).await })
    };
    let reward = r#"{"query": ["ab"], "prompts": ["a"]}"#;

    let held = call("/get_reward", reward);
    cluster.until_unanswered(1).await;
    let refused = call("/rerank", r#"{"query": "a", "documents": ["b"]}"#).await.unwrap();
    assert!(refused.status == 429 && refused.headers.contains_key("retry-after"), "{}", refused.text);

    // a client that does not retry gets the error only when its timeout ends
    let late = call("/get_reward?timeout=0.2", reward).await.unwrap();
    assert_eq!(late.status, 503, "{}", late.text);

    let waiting = call("/get_reward", reward);
    sleep(Duration::from_millis(50)).await;
    assert!(!waiting.is_finished());

    // a client that leaves frees its place at once
    held.abort();
    fakes[0].set_behavior(ReplicaBehavior::Respond);
    assert_eq!(waiting.await.unwrap().status, 200);
}

#[tokio::test]
async fn trainer_requests_outlast_a_short_replica_outage() {
    let (cluster, fakes) = TestCluster::start(&["a"]).await;
    fakes[0].set_behavior(ReplicaBehavior::Die);

    let refused = post(&cluster, "/rerank", r#"{"query": "a", "documents": ["b"]}"#).await;
    assert_eq!(refused.status, 503, "{}", refused.text);

    let router = cluster.router.clone();
    let before = fakes[0].pieces();
    let body = Some(r#"{"query": ["ab"], "prompts": ["a"]}"#.to_owned());
    let waiting = tokio::spawn(async move { send(router, "/get_reward", &[JSON], body).await });

    // as many attempts as a piece has
    until(|| fakes[0].pieces() == before + 3).await;
    fakes[0].set_behavior(ReplicaBehavior::Respond);
    assert_eq!(waiting.await.unwrap().status, 200);
}

#[tokio::test]
async fn a_connection_that_breaks_frees_its_place() {
    let (cluster, fakes) = TestCluster::start(&["a"]).await;
    fakes[0].set_behavior(ReplicaBehavior::Hold);

    let network = Network::tcp(None, None);
    let listener = network.listen("127.0.0.1:0").await.unwrap();
    let address = listener.address().to_owned();
    let server =
        network.server(ConnectionLimits::default()).serve(listener, cluster.router.clone(), CancellationToken::new());
    let server = tokio::spawn(server);

    let body = r#"{"query": ["ab"], "prompts": ["a"]}"#;
    let head = format!("POST /get_reward HTTP/1.1\r\nHost: {address}\r\nContent-Type: application/json");
    let mut client = TcpStream::connect(&address).unwrap();
    write!(client, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    cluster.until_unanswered(1).await;

    drop(client);
    cluster.until_unanswered(0).await;
    server.abort();
}

#[tokio::test]
async fn a_row_fails_alone_and_says_where() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let body = r#"{"items":[{"prompt":"p","responses":["a",7,"b"],"own":[1e999,"\ud800"]},{"input_ids":[1,9999]},{"chosen":"x"}],"options":{"max_length":100}}"#;

    let answer = post(&cluster, "/assay/v1/score", body).await;
    assert_eq!(answer.status, 200, "{}", answer.text);

    let items = answer.json()["items"].take();
    let group = cluster.score(vec![group("p", &["a", "b"])]).await.unwrap();
    let scores =
        items[0]["results"].as_array().unwrap().iter().map(|result| result["score"].as_f64()).collect::<Vec<_>>();
    let expected = |index: usize| group[index].score.map(f64::from);
    assert_eq!(scores, [expected(0), None, expected(1)]);

    let problem = |item: usize, index: usize| {
        let problem = &items[item]["results"][index]["problem"];
        (problem["code"].as_str().unwrap(), problem["path"].as_str().unwrap())
    };
    assert_eq!(problem(0, 1), ("not_text", "responses[1]"));
    assert_eq!(problem(1, 0), ("token_id", "input_ids[1]"));
    assert_eq!(problem(2, 0), ("wrong_type", "input"));
}

#[tokio::test]
async fn the_openapi_description_has_all_our_routes() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let description = get(&cluster, "/openapi.json").await.json();

    let endpoints = crate::endpoints();
    let mut routes: Vec<_> = endpoints.iter().filter_map(|line| line.strip_suffix(" assay")).collect();
    routes.push("POST /assay/v1/explain/{route}");
    routes.extend(["GET /api/status", "GET /api/usage", "GET /api/gateways", "GET /api/run", "GET /api/samples"]);
    for route in &routes {
        let (method, path) = route.split_once(' ').unwrap();
        assert!(description["paths"][path][method.to_lowercase()].is_object(), "{route} is not described");
    }
    assert_eq!(description["paths"].as_object().unwrap().len(), routes.len());
}
