//! Tests against servers with fixed answers. `make test-engines` runs the real engines.

use axum::http::{HeaderMap, StatusCode};
use axum::routing::{MethodRouter, get, post};
use axum::{Json, Router};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::*;

const PROMPT: [u32; 2] = [5, 6];

fn expected() -> ExpectedModel {
    let samples = vec![TokenizedSample { text: "a".to_owned(), ids: vec![7] }];
    ExpectedModel { name: "m".to_owned(), max_length: 100, samples }
}

async fn serve(program: &str, complete: MethodRouter) -> Endpoint {
    let models = json!({ "data": [{ "id": "m", "owned_by": program, "max_model_len": 100 }] });
    let routes = Router::new()
        .route("/v1/models", get(Json(models)))
        .route("/props", get(Json(json!({ "total_slots": 3, "default_generation_settings": { "n_ctx": 100 } }))))
        .route("/tokenize", post(Json(json!({ "tokens": [7] }))))
        .fallback_service(complete);
    listen(routes).await
}

async fn listen(routes: Router) -> Endpoint {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/v1/", listener.local_addr().unwrap());
    tokio::spawn(async { axum::serve(listener, routes).await });
    Endpoint::new(&url, Some("secret")).unwrap()
}

async fn engine(program: &str, complete: MethodRouter) -> Engine {
    Engine::connect(&serve(program, complete).await, &expected()).await.unwrap()
}

#[track_caller]
fn assert_fails<T>(result: Result<T, Error>, part: &str) {
    let message = result.err().expect(part).to_string();
    assert!(message.contains(part), "{part:?} is not in {message:?}");
}

#[test]
fn invalid_urls_and_keys_are_refused() {
    for url in ["", "host:8000", "ftp://host", "http://", "http://a:b@host", "http://host?key=a", "http://host:99999"] {
        assert!(matches!(Endpoint::new(url, None), Err(EndpointError::Url)), "{url}");
    }
    for key in ["", "a\nb"] {
        assert!(matches!(Endpoint::new("http://host", Some(key)), Err(EndpointError::Key)));
    }
    assert_eq!(Endpoint::new("http://[::1]/judge/v1", None).unwrap().url(), "http://[::1]/judge");
}

#[tokio::test]
async fn another_program_model_tokenizer_or_context_is_refused() {
    assert_fails(Engine::connect(&serve("other", post("")).await, &expected()).await, "use vLLM or llama.cpp");

    for program in ["vllm", "llamacpp"] {
        let endpoint = serve(program, post("")).await;
        let samples = vec![TokenizedSample { text: "a".to_owned(), ids: vec![8] }];
        for (model, problem) in [
            (ExpectedModel { name: "n".to_owned(), ..expected() }, r#"has no model "n", only ["m"]"#),
            (ExpectedModel { max_length: 101, ..expected() }, "set max_length = 100"),
            (ExpectedModel { samples, ..expected() }, "another tokenizer"),
        ] {
            assert_fails(Engine::connect(&endpoint, &model).await, problem);
        }
    }
}

#[tokio::test]
async fn an_answer_that_does_not_fit_its_call_is_an_error() {
    let logprobs = json!({ "top_logprobs": [{ "token_id:1": -0.5, "token_id:2": -2.0 }] });
    let choice = json!({ "text": "", "token_ids": [1, 2], "finish_reason": "stop", "logprobs": logprobs });
    let valid = json!({ "model": "m", "usage": { "prompt_tokens": 2 }, "choices": [choice] });
    let ask = async |answer: Value| {
        let engine = engine("vllm", post(Json(answer))).await;
        Ok((engine.generate(&PROMPT, 3).await?.ids, engine.read_labels(&PROMPT, &[2, 1]).await?))
    };
    assert_eq!(ask(valid.clone()).await, Ok((vec![1, 2], vec![-2.0, -0.5])));

    for (path, value, problem) in [
        ("/model", json!("n"), "answers with the model"),
        ("/usage/prompt_tokens", json!(3), "for 3 tokens"),
        ("/choices", json!([]), "invalid length"),
        ("/choices/0/text", json!("a".repeat(1 << 20)), "more than"),
        ("/choices/0/token_ids", json!([]), "has 0 tokens"),
        ("/choices/0/token_ids", json!([1, 2, 3, 4]), "has 4 tokens"),
        ("/choices/0/finish_reason", json!("length"), "the engine's own limit"),
        ("/choices/0/finish_reason", json!("abort"), "unknown variant"),
        ("/choices/0/logprobs/top_logprobs/0", json!({ "token_id:1": -0.5 }), "lacks a label"),
        ("/choices/0/logprobs/top_logprobs/0/token_id:2", json!(-0.1), "add up to"),
        ("/choices/0/logprobs/top_logprobs/0/token_id:2", Value::Null, "invalid type"),
    ] {
        let mut answer = valid.clone();
        *answer.pointer_mut(path).unwrap() = value;
        assert_fails(ask(answer).await, problem);
    }
}

#[tokio::test]
async fn llama_cpp_is_asked_again_for_a_label_that_it_does_not_list() {
    let complete = async |Json(body): Json<Value>| {
        let forced = body["logit_bias"][0][0].as_i64().unwrap();
        let written = json!({ "id": forced, "logprob": -forced, "top_logprobs": [{ "id": 2, "logprob": -0.5 }] });
        Json(json!({
            "model": "m", "tokens_evaluated": 2, "tokens": [forced], "stop_type": "limit",
            "completion_probabilities": [written],
        }))
    };
    let engine = engine("llamacpp", post(complete)).await;
    assert_eq!(engine.slots(), 3);
    assert_eq!(engine.read_labels(&PROMPT, &[9, 2, 30]).await, Ok(vec![-9.0, -0.5, -30.0]));
}

#[tokio::test]
async fn the_key_is_sent_and_never_quoted() {
    let echo = async |headers: HeaderMap| (StatusCode::BAD_GATEWAY, headers["authorization"].as_bytes().to_vec());
    assert_fails(engine("vllm", post(echo)).await.generate(&PROMPT, 1).await, "502 Bad Gateway: Bearer KEY");
    assert_fails(engine("vllm", post(StatusCode::UNAUTHORIZED)).await.generate(&PROMPT, 1).await, "refuses the key");
}

#[tokio::test]
async fn vllm_may_answer_with_another_name_of_its_model_but_not_with_the_base_of_an_adapter() {
    let base = |name| json!({ "id": name, "root": "path", "owned_by": "vllm-frontend-rs", "max_model_len": 100 });
    let adapter = json!({ "id": "adapter", "root": "other", "owned_by": "vllm" });
    let choice = json!({ "token_ids": [1], "finish_reason": "stop" });
    let routes = Router::new()
        .route("/v1/models", get(Json(json!({ "data": [base("first"), base("m"), adapter] }))))
        // a special token as plain text
        .route("/tokenize", post(Json(json!({ "tokens": [1, 2, 3] }))))
        .fallback(Json(json!({ "model": "first", "usage": { "prompt_tokens": 2 }, "choices": [choice] })));
    let endpoint = listen(routes).await;

    for (name, is_accepted) in [("m", true), ("adapter", false)] {
        let engine = Engine::connect(&endpoint, &ExpectedModel { name: name.to_owned(), ..expected() }).await.unwrap();
        assert_eq!(engine.generate(&PROMPT, 1).await.is_ok(), is_accepted, "{name}");
    }
}

#[tokio::test]
async fn a_score_is_one_finite_logit_for_all_tokens() {
    let valid = json!({ "model": "m", "usage": { "prompt_tokens": 2 }, "data": [{ "probs": [-8.5] }] });
    let ask = async |answer: Value| engine("vllm", post(Json(answer))).await.read_score(&PROMPT).await;
    assert_eq!(ask(valid.clone()).await, Ok(-8.5));

    for (path, value, problem) in [
        ("/model", json!("n"), "answers with the model"),
        ("/usage/prompt_tokens", json!(1), "for 1 tokens"),
        ("/data", json!([]), "invalid length"),
        ("/data/0/probs", json!([0.1, 0.9]), "returns 2 scores"),
        ("/data/0/probs", json!([null]), "invalid type"),
        ("/data/0/probs", json!([1e60]), "invalid answer"),
    ] {
        let mut answer = valid.clone();
        *answer.pointer_mut(path).unwrap() = value;
        assert_fails(ask(answer).await, problem);
    }
    assert_fails(engine("vllm", post(StatusCode::NOT_FOUND)).await.read_score(&PROMPT).await, "has no /classify");
    assert_fails(engine("llamacpp", post("")).await.read_score(&PROMPT).await, "a reward model needs vLLM");
}

#[tokio::test]
async fn the_metrics_of_vllm_tell_its_data_parallel_size() {
    let rank = |rank| {
        let bucket = format!("vllm:e2e_request_latency_seconds_bucket{{engine=\"{rank}\",le=\"0.3\"}} 0.0\n");
        bucket.repeat(1000) + &format!("vllm:num_requests_running{{model_name=\"m\",engine=\"{rank}\"}} 0.0\n")
    };
    let other_labels = "vllm:num_requests_running{search_engine=\"0\"} 0.0\nproxy_calls{engine=\"a\"} 1.0\n";
    for (metrics, size) in [
        (get(String::from_iter((0..8).map(rank))), Some(8)),
        (get(rank(3) + other_labels), Some(1)),
        (get(other_labels), None),
        (get(StatusCode::NOT_FOUND), None),
    ] {
        assert_eq!(engine("vllm", metrics).await.data_parallel_size().await, size);
    }
}
