//! Tests that every dialect applies the shared table of fields, and accepts what clients of rerankers send.

use proto::inference as oip;
use proto::inference::grpc_inference_service_client::GrpcInferenceServiceClient;
use proto::inference::infer_parameter::ParameterChoice;
use serde_json::{Value, json};

use super::cluster::*;
use super::dialects::{CALLS_WITH_TEXT, CALLS_WITH_TURNS};
use super::http::post;
use crate::http::dialects::DIALECTS;
use crate::http::endpoints;

/// Dialects with other rules. Assay's own API has exactly the fields of its OpenAPI description. The other fields of a
/// rollout of NeMo Gym are the columns of a data set, and are returned with it.
const WITHOUT_TABLE: [&str; 2] = ["assay", "nemo-gym"];
/// Paths that read no body.
const WITHOUT_BODY: [&str; 2] = ["/sleep", "/wake_up"];
/// Paths that only a judge answers, with a body. The cluster has none, and says so once it has accepted the fields.
const FOR_JUDGES: [(&str, &str); 2] = [
    ("/vllm/generative_scoring", r#"{"query": "p", "items": ["r"], "label_token_ids": [7, 8]}"#),
    ("/typesafe/v1/systemone", r#"{"state": "p", "questions": {"q": {"type": "noul", "instructions": "r"}}}"#),
];

/// Returns fields with a value, and the error that the table has for them.
fn probes() -> [(&'static str, Value, Option<&'static str>); 5] {
    [
        ("user", json!("u"), None),
        ("top_n", json!(1), None),
        ("stream", json!(false), None),
        ("lora_path", json!("x"), Some("lora_path: not supported")),
        ("guess", json!(1), Some("unknown")),
    ]
}

/// Returns the paths with a body of all dialects that use the table, each under the prefix of its dialect.
fn paths_with_a_body() -> Vec<String> {
    let mut paths = Vec::new();
    for dialect in DIALECTS.iter().map(|dialect| dialect.name).filter(|name| !WITHOUT_TABLE.contains(name)) {
        let before = paths.len();
        for endpoint in endpoints().iter().filter(|endpoint| endpoint.starts_with(&format!("POST /{dialect}/"))) {
            let path = endpoint.split(' ').nth(1).unwrap();
            if !WITHOUT_BODY.iter().any(|end| path.ends_with(end)) {
                let path = path.replace("{model}/{name}", "%2Fmodels/m");
                paths.push(path.replace("{model}", "m").replace("{version}", "1"));
            }
        }
        assert!(paths.len() > before, "{dialect} has no path");
    }
    paths
}

/// Returns a body that a path accepts.
async fn valid_body(cluster: &TestCluster, path: &str) -> Value {
    let bodies = CALLS_WITH_TEXT.iter().chain(CALLS_WITH_TURNS).filter_map(|call| serde_json::from_str(call.1).ok());
    for body in bodies {
        if post(cluster, path, &body).await.status == 200 {
            return body;
        }
    }
    panic!("{path} accepts no body: add one to CALLS_WITH_TEXT or CALLS_WITH_TURNS");
}

#[tokio::test]
async fn every_path_of_every_dialect_applies_the_table_of_fields() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    for path in paths_with_a_body() {
        let for_judges = FOR_JUDGES.iter().find(|(known, _)| *known == path);
        let valid: Value = match for_judges {
            Some((_, body)) => body.parse().unwrap(),
            None => valid_body(&cluster, &path).await,
        };
        for (field, value, error) in probes() {
            let mut body = valid.clone();
            body[field] = value;

            let answer = post(&cluster, &path, &body).await;
            let error = error.or(for_judges.map(|_| "is no judge"));
            let is_expected =
                error.map_or(answer.status == 200, |error| answer.status == 400 && answer.text.contains(error));
            assert!(is_expected, "{path} {body}: {} {}", answer.status, answer.text);
        }
    }
}

/// Of the gRPC protocols, only the Open Inference Protocol has fields with free names.
#[tokio::test]
async fn parameters_over_grpc_follow_the_table_of_fields() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let contents = Some(oip::InferTensorContents { bytes_contents: vec![b"a".into()], ..Default::default() });
    let tensor = oip::model_infer_request::InferInputTensor {
        name: "text".to_owned(),
        datatype: "BYTES".to_owned(),
        shape: vec![1],
        contents,
        ..Default::default()
    };

    for (field, value, error) in probes() {
        let choice = match value {
            Value::Bool(value) => ParameterChoice::BoolParam(value),
            Value::String(value) => ParameterChoice::StringParam(value),
            number => ParameterChoice::Int64Param(number.as_i64().unwrap()),
        };
        let parameters = [(field.to_owned(), oip::InferParameter { parameter_choice: Some(choice) })].into();
        let request = oip::ModelInferRequest { inputs: vec![tensor.clone()], parameters, ..Default::default() };

        let answer = GrpcInferenceServiceClient::new(cluster.channel.clone()).model_infer(request).await;
        match error {
            None => assert!(answer.is_ok(), "{field}: {answer:?}"),
            Some(error) => assert!(code(answer).1.contains(error), "{field}"),
        }
    }
}

#[tokio::test]
async fn clients_of_text_embeddings_inference_get_a_score_for_every_text() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let score = cluster.score_of(conversation("p", "r")).await;
    let probability = (1.0 / (1.0 + (-f64::from(score)).exp())) as f32;
    let texts = json!(["r", "s"]);
    let litellm = json!({ "raw_scores": false, "truncate": false, "truncation_direction": "Right", "query": "p",
        "texts": [{ "text": "r" }, "s"], "top_n": 1, "return_text": true });
    let cases = [
        ("LiteLLM", litellm, probability),
        ("LlamaIndex", json!({ "query": "p", "texts": texts }), score),
        ("Dify", json!({ "query": "p", "texts": texts, "return_text": true }), score),
        ("Haystack", json!({ "query": "p", "texts": texts, "raw_scores": false }), probability),
        ("kotaemon", json!({ "query": "p", "texts": texts, "is_truncated": true }), score),
        ("for two servers", json!({ "query": "p", "texts": texts, "documents": texts, "top_n": 1 }), score),
    ];

    for path in ["/rerank", "/tei/rerank"] {
        for (client, body, expected) in &cases {
            let answer = post(&cluster, path, body).await;
            let ranks: Vec<Value> = serde_json::from_str(&answer.text).expect(client);
            let first = ranks.iter().find(|rank| rank["index"] == 0).unwrap();
            assert_eq!((ranks.len(), first["score"].as_f64().unwrap() as f32), (2, *expected), "{client}");
        }
    }

    for (path, pointer) in [("/tei/rerank", "/0/score"), ("/v1/rerank", "/results/0/relevance_score")] {
        let same = post(&cluster, path, &json!({ "query": "p", "texts": ["r"], "documents": ["r"] })).await;
        assert_eq!(same.json().pointer(pointer), Some(&json!(score)), "{path}");
        let other = post(&cluster, path, &json!({ "query": "p", "texts": ["r"], "documents": ["s"] })).await;
        assert!(other.status == 400 && other.text.contains("documents: differs from texts"), "{}", other.text);
    }
}
