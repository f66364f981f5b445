//! Tests rubrics through Assay's own APIs, with a real gateway and the golden language model.

use proto::v1;
use proto::v1::reward_service_client::RewardServiceClient;
use serde_json::{Value, json};
use tests::golden;

use crate::support::http::post;
use crate::support::up::UpServer;

const PROMPT: &str = "Name a fruit, and say in a sentence or two why you like it.";
const RESPONSES: [&str; 3] = ["An apple, because it is sweet.", "A stone.", "A pear. It is soft and it is green."];

fn start(flags: &[&str]) -> UpServer {
    UpServer::start(&golden("language-model"), &[&["--judge", "default"], flags].concat())
}

fn rubric() -> Value {
    json!([
        { "name": "fruit", "text": "It names a fruit.", "weight": 3 },
        "It gives a reason.",
        { "text": "It is rude.", "weight": -2 },
    ])
}

fn group(responses: &[&str], rubric: &Value) -> Value {
    json!({ "prompt": PROMPT, "responses": responses, "rubric": rubric })
}

/// Sends one item to a route of Assay's own API, and returns its results.
#[track_caller]
fn call(up: &UpServer, route: &str, item: &Value, options: &Value) -> Vec<Value> {
    let body = json!({ "items": [item], "options": options });
    let (status, mut answer) = post(&up.endpoint, &format!("/assay/v1/{route}"), &body);
    assert_eq!(status, 200, "{answer}");
    serde_json::from_value(answer["items"][0]["results"].take()).unwrap()
}

#[track_caller]
fn score(up: &UpServer, item: &Value) -> Vec<Value> {
    call(up, "score", item, &json!({}))
}

#[track_caller]
fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("{value} is no number"))
}

/// Returns the probability of each label of a question in the whole vocabulary, without the judge.
fn label_probabilities(up: &UpServer, question: &Value) -> Vec<f64> {
    let ids = question["ids"].as_array().unwrap();
    let body = json!({ "query": ids[..1], "items": [ids[1..]], "label_token_ids": question["label_ids"] });
    let (status, mut answer) = post(&up.endpoint, "/sglang/v1/score", &body);
    assert_eq!(status, 200, "{answer}");
    serde_json::from_value(answer["scores"][0].take()).unwrap()
}

#[test]
fn a_reward_is_the_weighted_mean_of_the_answers_to_its_questions() {
    let up = start(&[]);
    let item = group(&RESPONSES, &rubric());
    let results = score(&up, &item);
    let texts = call(&up, "tokenize", &item, &json!({}));
    assert_eq!((results.len(), texts.len()), (3, 3));

    for (result, text) in results.iter().zip(&texts) {
        let questions = text["questions"].as_array().unwrap();
        let mut reward = 0.0;
        for (index, weight) in [3.0, 1.0, -2.0].into_iter().enumerate() {
            let [yes, no] = label_probabilities(&up, &questions[index])[..] else { panic!("{text}") };
            let verdict = &result["criteria"][index];
            assert!((number(&verdict["value"]) - yes / (yes + no)).abs() < 1e-6, "{verdict}");
            assert!((number(&verdict["label_mass"]) - (yes + no)).abs() < 1e-6, "{verdict}");
            reward += weight * yes / (yes + no) / 4.0;
        }

        assert!((number(&result["score"]) - reward).abs() < 1e-6, "{result}");
        assert_eq!(result["criteria"][0]["name"], "fruit");
        let tokens: usize = questions.iter().map(|question| question["ids"].as_array().unwrap().len()).sum();
        assert_eq!(result["tokens"], tokens);
    }
}

#[test]
fn a_verdict_has_the_same_bits_alone_and_from_the_cache() {
    let item = group(&RESPONSES, &rubric());
    let up = start(&["--tensor-parallel", "2"]);
    let together = score(&up, &item);
    let again = score(&up, &item);

    let other = start(&[]);
    for (index, response) in RESPONSES.into_iter().enumerate() {
        assert_eq!((&again[index]["cached"], &again[index]["score"]), (&json!(true), &together[index]["score"]));

        let alone = score(&other, &group(&[response], &json!(["It gives a reason."]))).remove(0);
        assert_eq!(alone["criteria"][0], together[index]["criteria"][1]);
        assert_eq!(alone["fingerprint"], together[index]["fingerprint"]);
    }

    // the same tokens with other labels are another question
    let text = call(&up, "tokenize", &item, &json!({})).remove(0);
    let mut swapped = text["questions"][0].clone();
    swapped["label_ids"].as_array_mut().unwrap().reverse();
    let [no, yes] = label_probabilities(&up, &swapped)[..] else { panic!("{swapped}") };
    assert_eq!(label_probabilities(&up, &text["questions"][0]), [yes, no]);
}

#[test]
fn a_pair_has_the_same_result_in_either_order_and_beside_a_response_that_is_too_long() {
    let up = start(&[]);
    let pair = json!([{ "text": "Which is more helpful?", "type": "pair" }]);
    let forward = score(&up, &group(&RESPONSES[..2], &pair));
    let backward = score(&up, &group(&[RESPONSES[1], RESPONSES[0]], &pair));

    assert_eq!(forward[0]["criteria"], backward[1]["criteria"]);
    assert!((number(&forward[0]["score"]) + number(&forward[1]["score"]) - 1.0).abs() < 1e-6);
    assert!(number(&forward[0]["criteria"][0]["disagreement"]) > 0.0);

    let too_long = "word ".repeat(400);
    let results =
        call(&up, "score", &group(&[RESPONSES[0], RESPONSES[1], &too_long], &pair), &json!({ "max_length": 300 }));
    assert_eq!([&results[0]["score"], &results[1]["score"]], [&forward[0]["score"], &forward[1]["score"]]);
    assert_eq!(results[2]["status"], "too_long");

    // the other two would be compared only with each other
    let results = score(&up, &json!({ "prompt": PROMPT, "responses": ["a", 7, "b"], "rubric": pair }));
    assert!(results.len() == 3 && results.iter().all(|result| result["status"] == "invalid"), "{results:?}");
}

#[test]
fn a_response_that_is_too_long_fails_alone_or_is_cut_before_the_question() {
    let up = start(&[]);
    let too_long = "word ".repeat(400);
    let item = group(&[RESPONSES[0], &too_long], &rubric());

    let results = call(&up, "score", &item, &json!({ "max_length": 300 }));
    assert_eq!((&results[0]["status"], &results[1]["status"]), (&json!("ok"), &json!("too_long")));

    for side in ["left", "right"] {
        let options = json!({ "max_length": 300, "truncation": side });
        let truncated = call(&up, "score", &item, &options);
        assert_eq!((&truncated[0]["score"], &truncated[1]["status"]), (&results[0]["score"], &json!("truncated")));
        assert!(number(&truncated[1]["truncated_from"]) > number(&truncated[1]["tokens"]));

        let question = call(&up, "tokenize", &item, &options)[1]["questions"][2].take();
        assert!(question["text"].as_str().unwrap().contains("It is rude."), "{question}");
        assert!(question["ids"].as_array().unwrap().len() <= 300);
    }
}

#[test]
fn mistakes_in_a_rubric_are_visible() {
    let up = start(&[]);
    let first = |rubric: Value| score(&up, &group(&RESPONSES[..1], &rubric)).remove(0);

    let wrong_labels = first(json!([{ "text": "It is safe.", "labels": ["safe", "unsafe"] }]));
    assert_eq!((&wrong_labels["status"], &wrong_labels["score"]), (&json!("low_mass"), &Value::Null));
    assert!(number(&wrong_labels["criteria"][0]["label_mass"]) < 0.2, "{wrong_labels}");

    for (rubric, code) in [
        (Value::Null, "bad_request"),
        (json!([{ "text": "a", "wieght": 2 }]), "bad_request"),
        (json!([{ "text": "a", "labels": ["Certainly so", "No"] }]), "label"),
        (json!(vec!["a"; 257]), "too_large"),
    ] {
        let result = first(rubric);
        assert_eq!((&result["status"], &result["problem"]["code"]), (&json!("invalid"), &json!(code)), "{result}");
    }

    let body = json!({ "items": [group(&RESPONSES, &rubric())], "options": { "step_positions": [3] } });
    assert_eq!(post(&up.endpoint, "/assay/v1/score", &body).0, 400);
}

async fn score_over_grpc(up: &UpServer) -> (v1::Model, Vec<v1::Result>) {
    let mut client = RewardServiceClient::connect(format!("http://{}", up.endpoint)).await.unwrap();
    let model = client.list_models(v1::ListModelsRequest::default()).await.unwrap().into_inner().models.remove(0);

    let prompt = Some(v1::group::Prompt::Text(PROMPT.to_owned()));
    let group = v1::item::Input::Group(v1::Group { prompt, responses: RESPONSES.map(str::to_owned).into() });
    let items = vec![v1::Item { rubric: rubric().to_string(), ..group.into() }];
    let mut response = client.score(v1::ScoreRequest { items, options: None }).await.unwrap().into_inner();
    (model, response.items.remove(0).results)
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_has_the_same_verdicts_and_the_judge_in_the_fingerprint() {
    let up = start(&[]);
    let (model, results) = score_over_grpc(&up).await;
    assert!(model.judge.len() == 16 && model.fingerprint.ends_with(&model.judge), "{model:?}");

    assert_eq!(results.len(), 3);
    for (result, expected) in results.iter().zip(score(&up, &group(&RESPONSES, &rubric()))) {
        assert_eq!(result.score, Some(number(&expected["score"]) as f32));
        assert_eq!(result.criteria[2].value, number(&expected["criteria"][2]["value"]) as f32);
        assert_eq!(result.fingerprint, model.fingerprint);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reward_model_refuses_a_rubric_but_not_a_column_of_that_name() {
    let up = UpServer::start(&golden("llama-sharded"), &[]);
    let (model, results) = score_over_grpc(&up).await;
    assert_eq!((model.judge.as_str(), results[0].status()), ("", v1::Status::Invalid));
    assert!(results[0].error.contains("the model is no judge"), "{}", results[0].error);

    let with_column = score(&up, &group(&RESPONSES, &json!({ "any": "value" })));
    assert_eq!(number(&with_column[0]["score"]), number(&score(&up, &group(&RESPONSES, &Value::Null))[0]["score"]));
}
