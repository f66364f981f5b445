//! Sends randomly damaged HTTP bodies through the code that all dialects share.

use ::fuzz::{Kind, run};
use runtime::axum::body::{Body, to_bytes};
use runtime::axum::http::{Request, StatusCode};
use tokio::runtime::{Builder, Runtime};
use tower::ServiceExt as _;

use super::cluster::*;
use super::dialects::{CALLS_WITH_TEXT, CALLS_WITH_TURNS};
use crate::{ServiceLimits, ServiceOptions};

/// Paths, each with a body on the next line, that the clients in `dialects` do not send.
const BODIES: &[&str] = &[
    r#"/assay/v1/score
{"items": [{"prompt": [{"role": "user", "content": "a"}], "responses": ["b", ""]}, {"input_ids": [2, 3]}], "options": {"model": "m", "max_length": 9, "truncation": "left"}}"#,
    r#"/assay/v1/tokenize
{"items": [{"messages": [{"role": "user", "content": "a"}, {"role": "assistant", "content": [{"type": "text", "text": "b"}]}]}]}"#,
    r#"/classify?model=m&max_length=9&truncation=left&template=own
{"input": ["<|im_start|>user\np<|im_end|>\n<|im_start|>assistant\nr<|im_end|>\n"], "truncate_prompt_tokens": -1, "truncation_side": "left", "chat_template": null, "user": "u"}"#,
    r#"/v1/embeddings
{"input": [[1, 2], [3]], "encoding_format": "base64", "priority": 1}"#,
    r#"/sglang/classify
{"input_ids": [[1, 2], [3]], "rid": ["a"], "return_pooled_hidden_states": false}"#,
    r#"/v1/chat/completions
{"model": "m", "messages": [{"role": "user", "content": "p"}, {"role": "assistant", "content": "r"}], "stream": false, "top_p": 1}"#,
    r#"/tokenize
{"prompt": "a", "add_special_tokens": true}"#,
    r#"/nemo-gym/verify
{"responses_create_params": {"input": "p", "instructions": "i", "tools": []}, "response": {"output": [{"type": "reasoning", "summary": [{"text": "t"}]}, {"role": "assistant", "content": "r"}]}}"#,
    r#"/aggregate_metrics
{"verify_responses": [{"_ng_task_index": 1, "_ng_rollout_index": 0, "reward": 1e308, "flag": true, "response": {"usage": {"total_tokens": 3}}}, {"reward": 1e308}]}"#,
    r#"/slime/reward
{"prompt": "p", "response": "r", "label": null}"#,
    r#"/tei/predict
{"inputs": [["p", "r"], ["t"]], "truncate": true, "truncation_direction": "Left", "raw_scores": false}"#,
    r#"/v2/models/m/infer
{"id": "1", "inputs": [{"name": "ids", "shape": [2, 2], "datatype": "INT64", "data": [[1, 2], [3, 0]]}, {"name": "sequence_lengths", "shape": [2], "datatype": "INT32", "data": [2, 1]}], "outputs": [{"name": "s", "parameters": {"binary_data": true}}]}"#,
];

thread_local! {
    /// A gateway with a full queue, so that valid requests are refused at once.
    static GATEWAY: (Runtime, TestCluster) = {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let limits = ServiceLimits { queue_tokens: 1, ..limits() };
        let (cluster, _) = runtime.block_on(TestCluster::with(ServiceOptions { limits, ..options() }, &[]));
        (runtime, cluster)
    };
}

/// Posts a body to a path. The path is the first line of `bytes`.
fn post_body(bytes: &[u8]) {
    let (path, body) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n').unwrap_or_default());
    let request = Request::post(path).header("content-type", "application/json").body(Body::from(body.to_vec()));

    // an invalid path never gets this far
    let Ok(request) = request else { return };

    let status = GATEWAY.with(|(runtime, cluster)| {
        runtime.block_on(async {
            let answer = cluster.router.clone().oneshot(request).await.unwrap();
            let status = answer.status();
            to_bytes(answer.into_body(), usize::MAX).await.unwrap();
            status
        })
    });
    assert_ne!(status, StatusCode::INTERNAL_SERVER_ERROR);
}

#[test]
fn fuzz_bodies_of_http() {
    let calls = CALLS_WITH_TEXT.iter().chain(CALLS_WITH_TURNS).map(|(path, body, _)| format!("{path}\n{body}"));
    let seeds: Vec<_> = calls.chain(BODIES.iter().map(|&body| body.to_owned())).map(String::into_bytes).collect();
    run("bodies of HTTP", Kind::Parser, &seeds, post_body);
}
