//! Tests that the model reads what was sent. Each text of a random episode has a marker, and the episode goes to a real
//! server in every format and on every route.
//!
//! - The result names exactly the parts whose markers are not in the tokens, or the row is refused.
//! - All formats and routes give the same tokens.
//!
//! The routes come from the gateway's table of dialects. `clients/python/tests/test_markers.py` covers the adapters.

mod bodies;
mod episode;
mod routes;

use std::collections::{BTreeSet, HashMap};
use std::fs;

use serde_json::{Value, json};
use tests::golden;
use tonic::transport::Endpoint;

use self::bodies::{CONVERSATION_BODIES, ROWS, TEXT_BODIES, fill};
use self::episode::{Episode, MESSAGE_FORMATS, chat};
use self::routes::*;
use crate::support::assay::{assay, jsonl, score};
use crate::support::http::{dialect_paths, post};
use crate::support::up::UpServer;

const PAIR: [&str; 2] = ["--encoder-input", "pair"];
const EPISODES: u64 = 16;

/// A template for agents with the usual gaps: it has no earlier reasoning, and no text beside tool calls.
const AGENT_TEMPLATE: &str = "{{ tools | tojson if tools }}{% for m in messages %}<|im_start|>{{ m.role }}\n\
    {{ m.reasoning_content if loop.last and m.reasoning_content }} \
    {% if m.tool_calls %}{{ m.tool_calls[0].function | tojson }}{% else %}{{ m.content.split('</think>')[-1] }}\
    {% endif %}<|im_end|>{% endfor %}";

/// A served model, and the episodes with what it reads of each in the first form of a row.
struct MarkerTest {
    up: UpServer,
    /// The text of each token id.
    vocabulary: HashMap<u32, String>,
    cases: Vec<(Episode, Reception)>,
}

/// The facts that show that a run has tested something.
struct MarkerCoverage {
    /// The parts that were unread in any episode, with spaces between them.
    unread: String,
    refused_episodes: usize,
    /// The paths that accept none of the bodies.
    unreached_paths: Vec<String>,
}

impl MarkerTest {
    fn run(model: &str, flags: &[&str]) -> MarkerCoverage {
        let folder = golden(model);
        let up = UpServer::start(&folder, flags);
        let tokenizer: Value = serde_json::from_slice(&fs::read(folder.join("tokenizer.json")).unwrap()).unwrap();
        let ids: HashMap<String, u32> = serde_json::from_value(tokenizer["model"]["vocab"].clone()).unwrap();
        let vocabulary = ids.into_iter().map(|(token, id)| (id, token.replace("##", ""))).collect();

        let mut cases = Vec::new();
        for episode in (0..EPISODES).map(Episode::generate) {
            let reception = through_rest(&up, &fill(ROWS[0], &episode, chat).unwrap(), &json!({}));
            cases.push((episode, reception));
        }

        let test = Self { up, vocabulary, cases };
        test.check_rows(&[&["--model", folder.to_str().unwrap()], flags].concat());
        test.check_refusals();
        tokio::runtime::Runtime::new().unwrap().block_on(test.check_grpc());
        let mut unreached_paths = dialect_paths(folder.file_name().unwrap().to_str().unwrap());
        unreached_paths.retain(|path| !test.check_path(path));

        let inputs: Vec<_> = test.cases.iter().filter_map(|(_, reception)| reception.as_ref().ok()).collect();
        let unread: BTreeSet<_> = inputs.iter().flat_map(|input| unread_texts(&input.unread)).collect();
        let refused_episodes = test.cases.len() - inputs.len();
        MarkerCoverage { unread: Vec::from_iter(unread).join(" "), refused_episodes, unreached_paths }
    }

    /// Checks that the unread parts are those whose markers are not in the tokens.
    fn check_markers(&self, episode: &Episode, reception: &Reception, request: &str) {
        let Ok(input) = reception else { return };
        let text: String = input.ids.iter().map(|id| self.vocabulary.get(id).map_or(" ", String::as_str)).collect();

        let missing = episode.markers.iter().filter(|(marker, _)| !text.contains(marker));
        assert_eq!(
            unread_texts(&input.unread),
            missing.map(|(_, part)| (*part).to_owned()).collect(),
            "{request}\n{text}"
        );
    }

    /// Sends each episode as rows of all forms, to the REST API and in a file. The formats of messages take turns.
    fn check_rows(&self, model_flags: &[&str]) {
        let mut rows = Vec::new();
        let mut receptions = Vec::new();
        for (index, (episode, expected)) in self.cases.iter().enumerate() {
            let all_formats = MESSAGE_FORMATS.map(|format| (ROWS[0], format));
            let all_forms = ROWS.into_iter().zip(MESSAGE_FORMATS.into_iter().cycle().skip(index));
            for (form, format) in all_formats.into_iter().chain(all_forms) {
                let Some(row) = fill(form, episode, format) else { continue };
                let reception = through_rest(&self.up, &row, &json!({}));
                self.check_markers(episode, &reception, &row.to_string());
                check_same(&reception, expected, &row.to_string());
                rows.push(row);
                receptions.push(reception);
            }
        }

        for (index, reception) in through_file(&self.up, model_flags, &rows).iter().enumerate() {
            check_same(reception, &receptions[index], &format!("a file with {}", rows[index]));
        }
    }

    /// Checks that the option refuses the episodes with unread parts, and no others.
    fn check_refusals(&self) {
        for (episode, expected) in &self.cases {
            let Ok(input) = expected else { continue };
            let row = fill(ROWS[0], episode, chat).unwrap();
            let rollout = fill(CONVERSATION_BODIES[3], episode, chat).unwrap();
            for reception in [
                through_rest(&self.up, &row, &json!({"unread": "refuse"})),
                through_dialect(&self.up, "/verify?unread=refuse", &rollout),
            ] {
                match reception {
                    Ok(_) => assert!(unread_texts(&input.unread).is_empty(), "{row}"),
                    Err(error) => assert!(input.unread.iter().any(|part| error.contains(part)), "{row}: {error}"),
                }
            }
        }
    }

    async fn check_grpc(&self) {
        let address = format!("http://{}", self.up.endpoint.trim_start_matches("http://"));
        let channel = Endpoint::from_shared(address).unwrap().connect().await.unwrap();
        for (episode, expected) in &self.cases {
            let reception = through_grpc(channel.clone(), episode).await;
            if !refuses_extras(episode, &reception) {
                check_same(&reception, expected, &format!("gRPC {}", json!(episode.messages(chat))));
            }

            if let ([prompt, response], None, Ok(input)) = (&episode.turns[..], &episode.criterion, expected)
                && response.is_plain()
            {
                for report in through_grpc_dialects(channel.clone(), &prompt.text, &response.text).await {
                    assert_eq!(report, (input.ids.len(), input.unread.iter().cloned().collect()));
                }
            }
        }
    }

    /// Checks that a rubric in the `metadata` of a body has the effect of one in a row.
    fn check_metadata(&self, address: &str, form: &str) {
        let [mut body, mut row] = [form, ROWS[0]].map(|form| fill(form, &self.cases[0].0, chat).unwrap());
        body["metadata"] = json!({"rubric": "1"});
        row["rubric"] = json!("1");
        check_same(&through_dialect(&self.up, address, &body), &through_rest(&self.up, &row, &json!({})), address);
    }

    /// Sends the episodes to a path, in each body that it accepts for the plain one. Returns false if there is none.
    fn check_path(&self, path: &str) -> bool {
        let mut is_reached = false;
        for form in CONVERSATION_BODIES.into_iter().chain(TEXT_BODIES) {
            let address = if form.contains("$rendered") { format!("{path}?template=own") } else { path.to_owned() };
            if through_dialect(&self.up, &address, &fill(form, &self.cases[0].0, chat).unwrap()).is_err() {
                continue;
            }
            is_reached = true;
            if CONVERSATION_BODIES.contains(&form) {
                self.check_metadata(&address, form);
            }

            let formats = MESSAGE_FORMATS.into_iter().cycle().skip(path.len());
            for ((episode, expected), format) in self.cases.iter().zip(formats) {
                let Some(body) = fill(form, episode, format) else { continue };
                let reception = through_dialect(&self.up, &address, &body);
                let request = format!("{address} {body}");
                self.check_markers(episode, &reception, &request);
                if CONVERSATION_BODIES.contains(&form) && !refuses_extras(episode, &reception) {
                    check_same(&reception, expected, &request);
                }
            }
        }
        is_reached
    }
}

#[track_caller]
fn check_same(found: &Reception, expected: &Reception, request: &str) {
    if found.is_ok() || expected.is_ok() {
        assert_eq!(found, expected, "{request}");
    }
}

/// True if a route has no field for the tools or the rubric of an episode, and says so.
fn refuses_extras(episode: &Episode, reception: &Reception) -> bool {
    let Err(error) = reception else { return false };
    (episode.tool.is_some() && error.contains("tools")) || (episode.criterion.is_some() && error.contains("rubric"))
}

/// Runs the test with a flag that names a file of this content.
fn run_with_file(model: &str, flag: &str, content: &str) -> MarkerCoverage {
    let file = tempfile::Builder::new().suffix(".toml").tempfile().unwrap();
    fs::write(&file, content).unwrap();
    MarkerTest::run(model, &[flag, file.path().to_str().unwrap()])
}

/// The paths that need the labels of a language model.
const LABEL_PATHS: [&str; 2] = ["/vllm/generative_scoring", "/typesafe/v1/systemone"];

/// Returns the names that stand for a text. An absent answer has no marker.
fn unread_texts(names: &BTreeSet<String>) -> BTreeSet<String> {
    names.iter().filter(|name| *name != "no_answer").cloned().collect()
}

#[test]
fn a_reward_model_reads_each_marker_or_names_its_part() {
    let coverage = run_with_file("qwen3", "--chat-template", AGENT_TEMPLATE);
    assert_eq!(coverage.unread, "earlier_reasoning reasoning rubric text_beside_tool_calls");
    assert_eq!(coverage.refused_episodes, 0);
    assert_eq!(coverage.unreached_paths, LABEL_PATHS, "add a body that these paths accept to bodies.rs");
}

#[test]
fn a_judge_reads_each_marker() {
    let coverage =
        run_with_file("language-model", "--judge", "extends = 'default'\nmin_mass = 0\ncriteria = ['Good.']");
    assert_eq!((&*coverage.unread, coverage.refused_episodes), ("", 0));
    assert_eq!(coverage.unreached_paths, [""; 0], "add a body that these paths accept to bodies.rs");
}

#[test]
fn an_encoder_reads_each_marker_or_names_its_part() {
    let coverage = MarkerTest::run("encoders/bert", &PAIR);
    let has_calls = |episode: &Episode| episode.turns.iter().any(|turn| turn.role == "tool");
    assert_eq!(coverage.unread, "earlier_reasoning reasoning rubric");
    assert_eq!(coverage.refused_episodes, (0..EPISODES).map(Episode::generate).filter(has_calls).count());
    assert_eq!(coverage.unreached_paths, LABEL_PATHS, "add a body that these paths accept to bodies.rs");
}

#[test]
fn each_unread_part_has_one_warning_and_a_counter() {
    let response = json!([{"role": "assistant", "content": "b", "reasoning_content": "c"}]);
    let row = json!({"prompt": "a", "responses": [response, "b"], "rubric": "It is short."});
    let file = jsonl([row.clone(), row.clone()]);

    let output = score(&golden("qwen3"), &[], &file);
    assert_eq!(output.lines[1]["unread"], json!([["reasoning", "rubric"], ["rubric"]]));
    let warnings = output.call.stderr;
    assert_eq!(["(reasoning):", "(rubric):"].map(|part| warnings.matches(part).count()), [1, 1], "{warnings}");

    let up = UpServer::start(&golden("qwen3"), &["--unread", "refuse"]);
    assert!(through_rest(&up, &row, &json!({})).is_err());
    assert!(through_rest(&up, &row, &json!({"unread": "warn"})).is_ok());
    let (_, metrics) = up.get("/metrics");
    for count in ["part=\"reasoning\"} 1", "part=\"rubric\"} 2"] {
        let is_count = |line: &str| line.starts_with("assay_gateway_unread_total") && line.ends_with(count);
        assert!(metrics.lines().any(is_count), "{metrics}");
    }
}

#[test]
fn each_kind_of_guess_has_one_warning() {
    let doubts = [
        ("a", "Close it with </s>", json!("c"), "(end_token)"),
        ("a", r#"[{"role": "assistant", "content": "b"}]"#, json!("c"), "(response_text)"),
        ("User: a\nAssistant:", "b", json!("c"), "(prompt_turns)"),
        ("User: a\nAssistant: Step by step.", "b", json!("c"), "(prompt_text)"),
        ("a", "b", json!("- Mangelhaft\n- Mittel\n- Gut"), "(rubric_lines)"),
    ];
    let warnings_of =
        |rows: Vec<Value>| score(&golden("language-model"), &["--judge", "default"], jsonl(rows)).call.stderr;

    let rows = doubts.iter().chain(&doubts);
    let rows =
        rows.map(|(prompt, response, rubric, _)| json!({"prompt": prompt, "response": response, "rubric": rubric}));
    let doubtful = warnings_of(rows.collect());
    let ordinary = warnings_of(vec![json!({"prompt": "a", "response": "b", "rubric": ["c", "d"]})]);
    for (.., warning) in doubts {
        assert_eq!(
            [&doubtful, &ordinary].map(|log| log.matches(&format!("{warning}:")).count()),
            [1, 0],
            "{warning}: {doubtful}"
        );
    }
}

#[test]
fn an_end_token_is_removed_named_or_refused() {
    let message = |text: &str| json!([{"role": "assistant", "content": text}]);
    let rows = jsonl([
        json!({"prompt": "a", "response": "b<|im_end|>"}),
        json!({"prompt": "a", "messages": message("<s>b</s>")}),
        json!({"prompt": "a", "messages": message("b<|im_end|>")}),
        json!({"query": "a", "documents": ["b", "b</s>"]}),
    ]);
    let judge = ["--judge", "default", "--rubric", "It is short."];

    for (model, flags) in [("qwen3", &[][..]), ("encoders/bert", &PAIR), ("language-model", &judge)] {
        let column = |action: &str, name: &str| -> Value {
            let output = score(&golden(model), &[flags, &["--unread", action]].concat(), &rows);
            output.lines.iter().map(|line| line[name].clone()).collect()
        };
        assert_eq!(column("warn", "unread"), json!([null, null, [["end_token"]], [null, ["end_token"]]]), "{model}");

        let statuses = column("refuse", "status");
        let is_refused = [(0, 0), (1, 0), (2, 0), (3, 0), (3, 1)].map(|(row, at)| statuses[row][at] == "invalid");
        assert_eq!(is_refused, [false, false, true, false, true], "{model}");
    }
}

#[test]
fn the_title_of_a_document_is_named_as_unread() {
    let up = UpServer::start(&golden("encoders/bert"), &[]);
    for (path, field) in [("/rerank", "documents"), ("/rerank", "texts"), ("/v1/ranking", "passages")] {
        let body = json!({"query": "a", field: [{"title": "b", "text": "c"}]});
        assert_eq!(through_dialect(&up, path, &body).unwrap().unread, ["other_fields".to_owned()].into(), "{field}");
    }
}

#[test]
fn the_address_refuses_a_rubric_in_metadata_that_is_not_read() {
    let up = UpServer::start(&golden("qwen3"), &[]);
    let messages = json!([{"role": "user", "content": "a"}, {"role": "assistant", "content": "b"}]);
    let row = json!({"messages": messages, "metadata": {"rubric": "It is short."}});

    for (path, body) in [("/assay/v1/score", json!({"items": [row]})), ("/v1/chat/completions", row)] {
        for (action, is_refused) in [("warn", false), ("refuse", true)] {
            let (_, answer) = post(&up.endpoint, &format!("{path}?unread={action}"), &body);
            assert_eq!(answer.to_string().contains("(rubric)"), is_refused, "{path}: {answer}");
        }
    }
}

#[test]
fn the_rest_api_reads_the_address_of_the_dialects() {
    let up = UpServer::start(&golden("qwen3"), &[]);
    for (query, status) in [("timeout=60&trace=1", 200), ("timeout=-1", 400), ("template=own", 400)] {
        let answer = post(&up.endpoint, &format!("/assay/v1/score?{query}"), &json!({"items": [{"text": "a"}]}));
        assert_eq!(answer.0, status, "{query}");
    }
}

#[test]
fn an_encoder_keeps_words_apart_and_names_token_types_that_it_does_not_get() {
    let rows = jsonl([
        json!({"system": "How many", "prompt": "people", "response": "3"}),
        json!({"prompt": "How many people", "response": "3"}),
        json!({"input_ids": [2, 9, 3, 9, 3], "token_type_ids": [0, 0, 0, 0, 0]}),
        json!({"input_ids": [2, 9, 3, 9, 3], "token_type_ids": [0, 0, 0, 1, 1]}),
        json!({"input_ids": [2, 9, 3], "token_type_ids": [0, 0, 0]}),
    ]);
    for (model, of_zeros) in [("encoders/bert", json!([["token_types"]])), ("encoders/roberta", Value::Null)] {
        let output = score(&golden(model), &PAIR, &rows);
        assert_eq!(output.scores()[0].unwrap().to_bits(), output.scores()[1].unwrap().to_bits());

        let unread: Value = output.lines[2..].iter().map(|line| line["unread"].clone()).collect();
        assert_eq!(unread, json!([of_zeros, null, null]), "{model}");
    }
}

#[test]
fn training_names_or_refuses_leftover_columns() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let pair = |id: u32| json!({"prompt": id.to_string(), "chosen": "a", "rejected": "b", "input": "c", "rubric": "d"});
    fs::write(path("pairs.jsonl"), jsonl((0..12).map(pair))).unwrap();

    let model = golden("qwen3");
    for command in ["fit", "train"] {
        let start = [command, "--model", model.to_str().unwrap(), "--pairs", &path("pairs.jsonl")];
        for action in ["warn", "refuse"] {
            let flags = ["--unread", action, "--output", &path(&format!("{command}-{action}"))];
            let call = assay(&[&start[..], &flags].concat(), b"");
            assert_eq!(call.status == Some(0), action == "warn", "{command}: {}", call.stderr);
            assert!(
                call.stderr.contains("(rubric") && call.stderr.contains("second_text)"),
                "{command}: {}",
                call.stderr
            );
        }
    }
}
