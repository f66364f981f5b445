//! Tests a judge through the APIs of trainers and of other servers, with a real gateway and the golden language model.

use std::collections::BTreeSet;
use std::fs;

use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::golden_rows;
use crate::support::http::{header, post, post_with_head};
use crate::support::up::{UpServer, get};

const MODEL: &str = "language-model";
/// Maximum difference from Hugging Face's values in float64.
const TOLERANCE: f64 = 5e-5;
/// The BOS token of the model.
const BOS: u64 = 0;

/// Judges beside the default, by their names.
const JUDGES: [(&str, &str); 7] = [
    (
        "unsure",
        "min_mass = 1\ncriteria = [{ text = 'Is it true?', weight = 4 }, { text = 'Is it rude?', weight = -1 }]",
    ),
    ("labelled", "criteria = [{ text = 'Is it {{ label }}?', weight = 3 }, { text = 'Is it short?' }]"),
    ("lines", r#"rubric.lines = "criteria""#),
    ("fixed", r#"criteria = [{ text = "Is it true?", weight = 3 }, { text = "Is it short?" }]"#),
    ("penalty", r#"criteria = [{ text = "Is it true?" }, { text = "Is it rude?", weight = -2 }]"#),
    ("pairs", r#"criteria = [{ text = "Which is better?", type = "pair" }]"#),
    // the model gives the labels of ratings a low mass
    ("lenient", "min_mass = 0"),
];

fn start() -> UpServer {
    let folder = tempfile::tempdir().unwrap();
    let mut flags = Vec::new();
    for (name, text) in JUDGES {
        let file = folder.path().join(format!("{name}.toml"));
        fs::write(&file, format!("extends = \"default\"\n{text}\n")).unwrap();
        flags.extend(["--judge".to_owned(), format!("{name}={}", file.display())]);
    }
    UpServer::start(&golden(MODEL), &flags.iter().map(String::as_str).collect::<Vec<_>>())
}

#[track_caller]
fn answer(up: &UpServer, path: &str, body: &Value) -> Value {
    let (status, answer) = post(&up.endpoint, path, body);
    assert_eq!(status, 200, "{path} {body}: {answer}");
    answer
}

#[track_caller]
fn check_refused(up: &UpServer, path: &str, body: &Value, status: u16, text: &str) {
    let answer = post(&up.endpoint, path, body);
    assert!(answer.0 == status && answer.1.to_string().contains(text), "{path}: {answer:?} lacks {text:?}");
}

#[track_caller]
fn check_close(found: &Value, expected: f64) {
    assert!((found.as_f64().unwrap() - expected).abs() < TOLERANCE, "{found} {expected}");
}

/// Returns a body with more fields.
fn with(body: &Value, fields: Value) -> Value {
    let Value::Object(fields) = fields else { panic!("{fields}") };
    body.as_object().unwrap().clone().into_iter().chain(fields).collect()
}

fn numbers(list: &Value) -> Vec<f64> {
    serde_json::from_value(list.clone()).unwrap()
}

// === rewards ===

#[test]
fn a_reranker_takes_an_instruction_and_a_judge_settles_lines() {
    let up = start();
    let reward = |model: &str, rubric: Value| {
        let items = json!([{ "prompt": "Soup", "response": "Boil leeks.", "rubric": rubric }]);
        let body = json!({ "items": items, "options": { "model": model } });
        answer(&up, "/assay/v1/score", &body)["items"][0]["results"][0]["score"].as_f64()
    };
    let text = "It fits.\nIt is short.";
    assert_eq!(reward("fixed", json!(text)), None);
    assert_eq!(reward("lines", json!(text)).unwrap(), reward("fixed", text.lines().collect()).unwrap());

    let expected = reward("fixed", json!([text])).unwrap();
    for field in ["instruct", "instruction"] {
        let ranking = json!({ "model": "fixed", "query": "Soup", "documents": ["Boil leeks."], field: text });
        check_close(&answer(&up, "/v1/rerank", &ranking)["results"][0]["relevance_score"], expected);
        let pair = json!({ "model": "fixed", "text_1": "Soup", "text_2": "Boil leeks.", field: text });
        check_close(&answer(&up, "/score", &pair)["data"][0]["score"], expected);
    }
}

/// Returns calls for the reward of the response "4" to "2 + 2?": the path, the body, and a pointer to the reward.
fn trainer_calls() -> Vec<(&'static str, Value, &'static str)> {
    // rendered by a policy whose template the judge's model does not have
    let text = "<|im_start|>user\n2 + 2?<|im_end|>\n<|im_start|>assistant\n4<|im_end|>\n";
    let prompt = json!([{ "role": "user", "content": "2 + 2?" }]);
    let messages = json!([prompt[0], { "role": "assistant", "content": "4" }]);
    let output =
        json!([{ "type": "message", "role": "assistant", "content": [{ "type": "output_text", "text": "4" }] }]);
    let tensor = json!({ "name": "text", "shape": [1], "datatype": "BYTES", "data": [text] });

    vec![
        ("/get_reward", json!({ "query": [text] }), "/rewards/0"),
        ("/verl/classify", json!({ "input": text, "use_activation": false }), "/data/0/probs/0"),
        ("/verl/v1/embeddings", json!({ "input": text }), "/data/0/embedding/0"),
        ("/vllm/classify", json!({ "messages": messages, "use_activation": true }), "/data/0/probs/0"),
        ("/vllm/pooling", json!({ "messages": messages }), "/data/0/data/0"),
        ("/reward-hub/pooling", json!({ "messages": messages }), "/data/0/data/0/0"),
        ("/sglang/classify", json!({ "text": text }), "/embedding/0"),
        ("/sglang/v1/score", json!({ "query": text[..20], "items": [text[20..]] }), "/scores/0/0"),
        ("/lmdeploy/pooling", json!({ "input": [text] }), "/data/0/data"),
        ("/v1/score/evaluation", json!({ "model": "model", "messages": [text] }), "/scores/0"),
        ("/slime/reward", json!({ "prompt": prompt, "response": "4" }), ""),
        ("/ms-swift/v1/chat/completions", json!({ "messages": messages }), "/choices/0/message/content"),
        ("/nim/v1/chat/completions", json!({ "messages": messages }), "/choices/0/logprobs/content/0/logprob"),
        (
            "/verify",
            json!({ "responses_create_params": { "input": prompt }, "response": { "output": output } }),
            "/reward",
        ),
        ("/v2/rerank", json!({ "query": "2 + 2?", "documents": ["4"] }), "/results/0/relevance_score"),
        ("/score", json!({ "text_1": "2 + 2?", "text_2": "4", "use_activation": true }), "/data/0/score"),
        ("/v1/ranking", json!({ "query": "2 + 2?", "passages": ["4"] }), "/rankings/0/logit"),
        ("/tei/rerank", json!({ "query": "2 + 2?", "texts": ["4"], "raw_scores": false }), "/0/score"),
        ("/tei/predict", json!({ "inputs": ["2 + 2?", "4"], "raw_scores": true }), "/0/score"),
        ("/v2/models/fixed/infer", json!({ "inputs": [tensor] }), "/outputs/0/data/0"),
    ]
}

/// Returns the rewards of Assay's own API for responses to "2 + 2?".
fn rewards(up: &UpServer, model: &str, responses: &[&str]) -> Vec<Value> {
    let body = json!({ "items": [{ "prompt": "2 + 2?", "responses": responses }], "options": { "model": model } });
    let results = answer(up, "/assay/v1/score", &body)["items"][0]["results"].take();
    results.as_array().unwrap().iter().map(|result| result["score"].clone()).collect()
}

#[test]
fn a_judge_with_its_own_criteria_gives_its_reward_through_every_dialect() {
    let up = start();
    let reward = rewards(&up, "fixed", &["4"])[0].as_f64().unwrap();

    for (path, body, pointer) in trainer_calls() {
        let (head, answer) = post_with_head(&up.endpoint, &format!("{path}?model=fixed"), &body);
        // some dialects write an f32 with more digits
        let found = answer.pointer(pointer).and_then(Value::as_f64).map(|found| found as f32);
        assert_eq!(found, Some(reward as f32), "{path}: {answer}");
        assert_eq!(header(&head, "x-assay-activation"), Some("none"), "{path}");
        assert_eq!(header(&head, "x-assay-template"), Some("own"), "{path}");
        assert!(header(&head, "x-assay-warning").is_none_or(|text| text.contains("guess (prompt_turns")), "{path}");

        // each of these calls has a single conversation
        check_refused(&up, &format!("{path}?model=pairs"), &body, 400, "pair");
        check_refused(&up, &format!("{path}?model={MODEL}"), &body, 400, "rubric");
    }

    // a ranking has a group
    let ranking = json!({ "model": "pairs", "text_1": "2 + 2?", "text_2": ["4", "5"] });
    let ranked = answer(&up, "/score", &ranking);
    assert_eq!(
        [&ranked["data"][0]["score"], &ranked["data"][1]["score"]].map(Value::clone)[..],
        rewards(&up, "pairs", &["4", "5"])
    );

    // a reward that can be negative is no probability
    let penalty = json!({ "model": "penalty", "text_1": "2 + 2?", "text_2": "4" });
    assert_eq!(answer(&up, "/score", &penalty)["data"][0]["score"], rewards(&up, "penalty", &["4"])[0]);
    check_refused(&up, "/score", &with(&penalty, json!({ "use_activation": true })), 400, "use_activation: ");
}

#[test]
fn an_unscored_response_gets_the_lowest_reward_of_its_rubric_through_every_dialect() {
    let up = start();
    let routes: Vec<Vec<String>> =
        gateway::endpoints().iter().map(|line| line.split(' ').map(str::to_owned).collect()).collect();
    let mut untested: BTreeSet<&String> = routes.iter().filter_map(|route| route.get(2)).collect();

    let mut calls = trainer_calls();
    calls.push(("/polar/pooling", json!({ "input": calls[0].1["query"] }), "/data/0/data/0/0"));
    calls.push((
        "/assay/v1/score",
        json!({ "items": [{ "prompt": "a", "response": "4" }] }),
        "/items/0/results/0/substitute",
    ));
    for (path, mut body, pointer) in calls {
        // the rewards of this judge are no probabilities
        body.as_object_mut().unwrap().retain(|field, _| !["use_activation", "raw_scores"].contains(&field.as_str()));

        for (missing, reward) in [("lowest", -0.25), ("-7", -7.0)] {
            let (head, answer) = post_with_head(&up.endpoint, &format!("{path}?model=unsure&missing={missing}"), &body);
            assert_eq!(answer.pointer(pointer), Some(&json!(reward)), "{path}: {answer}");
            assert_eq!(header(&head, "x-assay-substituted"), Some("1"), "{path}");
        }
        if !path.starts_with("/assay") {
            check_refused(
                &up,
                &format!("{path}?model=unsure"),
                &body,
                422,
                r#"gives it a reward; the response ends with \"4\""#,
            );
            check_refused(&up, &format!("{path}?model={MODEL}&missing=0"), &body, 400, "rubric");
        }

        let route = routes.iter().find(|route| route[1] == path.replace("fixed", "{model}")).unwrap();
        untested.remove(&route[2]);
    }
    // it answers questions, and has no reward
    assert_eq!(Vec::from_iter(untested), ["typesafe"]);
}

#[test]
fn a_reward_model_gives_an_unscored_response_the_lowest_score_of_its_group() {
    let up = UpServer::start(&golden("qwen3"), &["--missing", "lowest", "--max-length", "100"]);
    let long = "x y ".repeat(200);
    let items = ["a", "b"].map(|prompt| json!({ "prompt": prompt, "responses": ["4", "five", long] }));
    for item in answer(&up, "/assay/v1/score", &json!({ "items": items }))["items"].as_array().unwrap() {
        let results = &item["results"];
        let [first, second] = [0, 1].map(|index| results[index]["score"].as_f64().unwrap());
        assert_eq!((&results[2]["status"], &results[2]["substitute"]), (&json!("too_long"), &json!(first.min(second))));
    }

    let group = json!({ "text_1": "a", "text_2": ["4", long], "use_activation": true });
    let data = &answer(&up, "/score", &group)["data"];
    assert_eq!(data[1]["score"].as_f64().unwrap(), data[0]["score"]);
    check_refused(&up, "/score?missing=raise", &group, 400, "missing=NUMBER");
    check_refused(&up, "/score?missing=nan", &group, 400, "finite number");
    check_refused(&up, "/get_reward?template=given", &json!({ "query": [long] }), 400, "set missing= to a number");
}

#[test]
fn the_columns_of_a_trainer_fill_placeholders() {
    let up = start();
    let expected = &rewards(&up, "fixed", &["4"])[0];
    for (path, body, pointer) in trainer_calls() {
        let address = format!("{path}?model=labelled");
        check_refused(&up, &address, &body, 400, "nothing fills the placeholder {{ label }}");

        let columns = match path {
            "/get_reward" => json!({ "labels": ["true"] }),
            "/slime/reward" | "/verify" => json!({ "label": "true" }),
            _ => json!({ "metadata": { "label": "true" } }),
        };
        check_close(answer(&up, &address, &with(&body, columns)).pointer(pointer).unwrap(), expected.as_f64().unwrap());
    }
}

#[test]
fn nemo_gym_and_slime_pass_the_rubric_of_a_row() {
    let up = start();
    let (path, body, _) = trainer_calls().into_iter().find(|(path, ..)| *path == "/verify").unwrap();
    let rubric = json!([{ "text": "Is it true?", "weight": 3 }, "Is it short?"]);

    let verified = answer(&up, &format!("{path}?model=penalty"), &with(&body, json!({ "rubric": rubric })));
    assert_eq!(verified["reward"], rewards(&up, "fixed", &["4"])[0]);
    assert_eq!(verified["rubric"], rubric);

    let sample = json!({ "prompt": "2 + 2?", "response": "4", "metadata": { "rubric": rubric } });
    assert_eq!(answer(&up, "/slime/reward?model=penalty", &sample), verified["reward"]);

    let plural = answer(&up, &format!("{path}?model=penalty"), &with(&body, json!({ "rubrics": rubric })));
    assert_eq!(plural["reward"], verified["reward"]);

    let slime = |query: &str, fields: Value| {
        let sample = with(&json!({ "prompt": "2 + 2?", "response": "4" }), fields);
        answer(&up, &format!("/slime/reward?model=penalty{query}"), &sample)
    };
    assert_eq!(slime("", json!({ "label": rubric })), verified["reward"]);
    assert_eq!(slime("", json!({ "label": { "rubrics": rubric } })), verified["reward"]);
    assert_eq!(slime("&label=answer", json!({ "label": rubric })), slime("", json!({})));

    // a text may as well be the right answer
    let text = json!({ "label": "Is it true?" });
    assert_eq!(slime("", text.clone()), slime("", json!({})));
    assert_eq!(slime("&label=rubric", text), slime("", json!({ "metadata": { "rubric": "Is it true?" } })));
}

// === labels ===

#[test]
fn sglang_and_vllm_return_the_golden_probabilities_of_labels() {
    let up = start();
    let rows = &golden_rows(MODEL)[..3];
    let column = |name: &str| rows.iter().map(|row| row[name].clone()).collect::<Vec<_>>();
    let body = json!({ "model": MODEL, "items": column("input_ids"), "label_token_ids": column("labels") });

    let (head, whole) =
        post_with_head(&up.endpoint, "/v1/score", &with(&body, json!({ "return_token_logprobs": true })));
    let tempered = answer(&up, "/v1/score", &with(&body, json!({ "apply_softmax": true, "temperature": 2 })));
    assert_eq!(tempered.get("token_logprobs"), None);

    let mut lowest_mass: f64 = 1.0;
    for (index, row) in rows.iter().enumerate() {
        let normalizer = row["log_sum_exp"].as_f64().unwrap();
        let probabilities: Vec<_> = numbers(&row["logits"]).iter().map(|logit| (logit - normalizer).exp()).collect();
        let mass: f64 = probabilities.iter().sum();
        let sum_of_roots: f64 = probabilities.iter().map(|probability| probability.sqrt()).sum();
        lowest_mass = lowest_mass.min(mass);

        assert_eq!(numbers(&whole["scores"][index]).len(), probabilities.len());
        for (label, probability) in probabilities.iter().enumerate() {
            check_close(&whole["scores"][index][label], *probability);
            check_close(&whole["token_logprobs"][index][label], probability.ln());
            check_close(&tempered["scores"][index][label], probability.sqrt() / sum_of_roots);
        }

        let (start, end) = row["input_ids"].as_array().unwrap().split_at(1);
        let vllm = json!({ "model": MODEL, "query": start, "items": [end], "label_token_ids": row["labels"] });
        let score = |fields| answer(&up, "/generative_scoring", &with(&vllm, fields))["data"][0]["score"].take();
        check_close(&score(json!({ "apply_softmax": false })), probabilities[0]);
        if probabilities.len() > 1 {
            check_close(&score(json!({})), probabilities[0] / mass);
            check_close(&score(json!({ "query": end, "items": [start], "item_first": true })), probabilities[0] / mass);
        }
    }
    check_close(&header(&head, "x-assay-label-mass").unwrap().parse().unwrap(), lowest_mass);
}

#[test]
fn vllm_tokenizes_the_query_and_an_item_apart_and_sglang_together() {
    let up = start();
    let ids = |path: &str, fields: Value| {
        let body = with(&json!({ "model": MODEL, "label_token_ids": [7, 8] }), fields);
        let explained = answer(&up, &format!("/assay/v1/explain{path}"), &body);
        serde_json::from_value::<Vec<u64>>(explained["items"][0]["results"][0]["ids"].clone()).unwrap()
    };
    let vllm = |fields| ids("/generative_scoring", fields);
    let alone = |text: &str| vllm(json!({ "query": text, "items": [""], "add_special_tokens": false }));

    let together = [vec![BOS], alone("Jane has apples")].concat();
    let apart = [vec![BOS], alone("Jane has ap"), alone("ples")].concat();
    assert!(together != apart && together[1] != BOS, "{together:?}");

    assert_eq!(ids("/v1/score", json!({ "query": "Jane has ap", "items": ["ples"] })), together);
    assert_eq!(vllm(json!({ "query": "Jane has ap", "items": ["ples"] })), apart);
    assert_eq!(vllm(json!({ "query": "<|begin_of_text|>Jane has ap", "items": ["ples"] })), apart);
    assert_eq!(vllm(json!({ "query": "ples", "items": ["Jane has ap"], "item_first": true })), apart);
    assert_eq!(vllm(json!({ "query": alone("Jane has ap"), "items": ["ples"] })), apart[1..]);
}

#[test]
fn requests_for_labels_warn_of_a_low_mass_and_refuse_what_they_do_not_honour() {
    let up = start();
    let tokenizer: Value = serde_json::from_slice(&fs::read(golden(MODEL).join("tokenizer.json")).unwrap()).unwrap();
    let labels =
        |tokens: [&str; 2]| json!({ "label_token_ids": tokens.map(|token| &tokenizer["model"]["vocab"][token]) });
    let body = with(&json!({ "model": MODEL, "query": "Is it ", "items": ["so?", "not?"] }), labels(["A", "B"]));

    for path in ["/v1/score", "/generative_scoring"] {
        let head = |fields| post_with_head(&up.endpoint, path, &with(&body, fields)).0;
        assert!(head(json!({})).contains(" 200 ") && header(&head(json!({})), "x-assay-warning").is_none(), "{path}");
        assert!(header(&head(labels(["x", "y"])), "x-assay-warning").unwrap().contains("label_token_ids"), "{path}");

        let refused = |fields, text| check_refused(&up, path, &with(&body, fields), 400, text);
        refused(json!({ "label_token_ids": [] }), "label");
        refused(json!({ "label_token_ids": [7, 7] }), "label");
        refused(json!({ "label_token_ids": [7, 1_000_000] }), "label");
        refused(json!({ "label_token_ids": [7, -1] }), "label_token_ids");
        refused(json!({ "label_token_ids": (0..65).collect::<Vec<_>>() }), "label");
        refused(json!({ "label_token_ids": [7], "apply_softmax": true }), "apply_softmax: ");
        refused(json!({ "truncate_prompt_tokens": 3 }), "truncate_prompt_tokens: ");
        refused(json!({ "score_extraction_token": "?" }), "score_extraction_token: ");
        check_refused(&up, &format!("{path}?truncation=left"), &body, 400, "truncation: ");
        check_refused(&up, &format!("{path}?template=own"), &body, 400, "template: ");

        let (status, too_long) = post(&up.endpoint, &format!("{path}?max_length=3"), &body);
        let too_long = too_long.to_string();
        assert!(status == 400 && too_long.contains("items[0]") && !too_long.contains("?truncation"), "{too_long}");

        // a copy of the query for each item would take gigabytes
        let many = json!({ "query": vec![7; 100_000], "items": vec![[7]; 100_000] });
        check_refused(&up, path, &with(&body, many), 413, "bytes");
    }

    let refused = |fields, text| check_refused(&up, "/v1/score", &with(&body, fields), 400, text);
    refused(json!({ "label_token_ids": [[7, 8]] }), "each of the 2 items");
    refused(json!({ "temperature": 2 }), "temperature: ");
    refused(json!({ "temperature": 0, "apply_softmax": true }), "temperature: ");
    refused(json!({ "label_token_ids": null, "return_token_logprobs": true }), "return_token_logprobs: ");
}

#[test]
fn a_reward_model_answers_no_questions() {
    let up = UpServer::start(&golden("qwen2"), &[]);
    let body = json!({ "query": "Is it ", "items": ["so?"] });
    let labeled = with(&body, json!({ "label_token_ids": [7, 8], "temperature": 2 }));

    assert_eq!(answer(&up, "/v1/score", &labeled)["scores"], answer(&up, "/v1/score", &body)["scores"]);
    check_refused(&up, "/generative_scoring", &labeled, 400, "--judge");
    check_refused(&up, "/v1/systemone", &questions(), 400, "--judge");
}

// === /v1/systemone ===

/// Returns a request with a question of each type, for the default model of TypeSafe's client.
fn questions() -> Value {
    json!({ "model": "jev-latest", "state": { "subject": "Charged twice" }, "questions": {
        "urgency": { "type": "score", "instructions": "How urgent?", "criteria": ["later", { "when": "soon" }, "now"] },
        "billing": { "type": "noul", "instructions": "About billing?", "criteria": { "true": "It names a charge" } },
        "tone": { "type": "choice", "criteria": { "calm": null, "angry": "hostile" } },
    } })
}

#[test]
fn system_one_answers_each_question_with_the_probabilities_of_its_labels() {
    let up = start();
    let body = with(&questions(), json!({ "model": "lenient" }));
    let (head, response) = post_with_head(&up.endpoint, "/v1/systemone", &body);
    let answers = response["answers"].as_object().unwrap_or_else(|| panic!("{response}"));
    assert!(answers.keys().eq(["urgency", "billing", "tone"]) && response["model"] == "lenient", "{response}");
    assert_eq!(header(&head, "x-typesafe-request-id").unwrap(), header(&head, "x-request-id").unwrap());

    // answers are no rewards, so they are charged and stay out of the curves
    let status = get(&up.endpoint, "/api/status", "localhost").1;
    let usage = status.split_once("\r\n\r\n").unwrap().1.parse::<Value>().unwrap()["usage"][0].take();
    assert!(usage["computed_tokens"].as_u64() > Some(0) && usage["generations"] == json!([]), "{usage}");

    // ask the same questions by their token ids
    let explained = answer(&up, "/assay/v1/explain/v1/systemone", &body)["items"][0]["results"][0]["questions"].take();
    let column = |name| explained.as_array().unwrap().iter().map(|question| question[name].clone()).collect::<Vec<_>>();
    for (text, part) in column("text").iter().zip([r#"{"when":"soon"}"#, "It names a charge", "angry: hostile"]) {
        let text = text.as_str().unwrap();
        assert!(text.contains(r#"{"subject":"Charged twice"}"#) && text.contains(part), "{text}");
    }
    let labeled = json!({ "model": MODEL, "items": column("ids"), "label_token_ids": column("label_ids") });
    let raw = answer(&up, "/v1/score", &labeled);
    assert_eq!(response["usage"], json!({ "input_tokens": raw["usage"]["prompt_tokens"], "output_tokens": 0 }));

    let masses = [0, 1, 2].map(|index| numbers(&raw["scores"][index]).iter().sum::<f64>());
    let probability =
        |question: usize, label: usize| raw["scores"][question][label].as_f64().unwrap() / masses[question];
    answers.values().zip(masses).for_each(|(answer, mass)| check_close(&answer["x_label_mass"], mass));
    check_close(&answers["billing"]["noul"], probability(1, 0));

    let urgency = &answers["urgency"];
    check_close(&urgency["score"], probability(0, 1) + 2.0 * probability(0, 2));
    check_close(&urgency["probabilities"]["2"], probability(0, 2));
    assert_eq!(urgency["legend"], json!({ "0": "later", "1": { "when": "soon" }, "2": "now" }));

    let tone = &answers["tone"];
    check_close(&tone["probabilities"]["angry"], probability(2, 1));
    check_close(&tone["confidence"], (probability(2, 0) - probability(2, 1)).abs());
    assert_eq!(tone["choice"], if probability(2, 0) < 0.5 { "angry" } else { "calm" });
}

#[test]
fn system_one_refuses_images_limits_and_a_low_mass() {
    let up = start();
    let refused = |fields, status, text| check_refused(&up, "/v1/systemone", &with(&questions(), fields), status, text);
    let one = |question: Value| json!({ "questions": { "q": question } });
    let noul = json!({ "type": "noul", "instructions": "Is it so?" });

    // the client's default name stands for the model under its own name
    assert_eq!(answer(&up, "/typesafe/v1/systemone", &with(&questions(), one(noul.clone())))["model"], MODEL);
    refused(json!({ "model": "another" }), 404, "another");
    refused(json!({}), 422, "urgency");

    refused(one(json!({ "type": "box", "instructions": "the dog" })), 400, "questions.q.type: images");
    refused(json!({ "assets": { "photo": { "data_base64": "" } } }), 400, "assets: images");
    refused(json!({ "temperature": 2 }), 400, "temperature: ");
    refused(json!({ "state": null }), 400, "state: ");
    refused(json!({ "questions": {} }), 400, "questions: ");
    refused(one(json!({ "type": "noul" })), 400, "questions.q: ");
    refused(one(with(&noul, json!({ "criteria": { "yes": "so" } }))), 400, "questions.q.criteria");
    refused(one(json!({ "type": "choice", "criteria": ["a", "b"] })), 400, "questions.q.criteria: ");
    refused(one(json!({ "type": "score", "criteria": ["only"] })), 400, "questions.q.criteria: ");
    refused(one(json!({ "type": "score", "criteria": vec!["level"; 11] })), 413, "questions.q: ");

    let many: Value = (0..10_000).map(|index| (index.to_string(), noul.clone())).collect();
    refused(json!({ "questions": many }), 413, "questions: ");
}
