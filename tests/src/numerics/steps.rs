//! Tests scores at several positions of a conversation: those of process reward models, and those of other models after
//! each token that a caller names. They have the bits of a conversation that ends there.

use std::fs;

use checkpoint::hub_server::HubServer;
use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::{assay, golden_rows, jsonl, messages, score, token_ids};
use crate::support::golden::TOLERANCE;
use crate::support::heads;
use crate::support::http::post;
use crate::support::up::UpServer;

const MODEL: &str = "qwen3";
/// The token that ends a turn of `MODEL`.
const TURN_END: &str = "<|im_end|>";
const TURN_END_ID: u32 = 2;

fn numbers(value: &Value) -> Vec<f32> {
    value.as_array().unwrap().iter().map(|number| number.as_f64().unwrap() as f32).collect()
}

#[track_caller]
fn check_near(found: &[f32], expected: &Value) {
    let expected = expected.as_array().unwrap();
    assert_eq!(found.len(), expected.len());
    for (found, expected) in found.iter().zip(expected) {
        assert!((f64::from(*found) - expected.as_f64().unwrap()).abs() < TOLERANCE, "{found}, expected {expected}");
    }
}

#[test]
fn a_process_reward_model_scores_each_step() {
    let folder = heads::with_head("process", false);
    let rows = heads::rows("process");
    for ranks in ["1", "2", "4"] {
        let lines = score(folder.path(), &["--tensor-parallel", ranks], messages(&rows)).lines;
        for (line, row) in lines.iter().zip(&rows) {
            let steps = numbers(&line["steps"][0]);
            check_near(&steps, &row["steps"]);
            assert_eq!(numbers(&line["scores"]), steps[steps.len() - 1..], "the score is that of the last step");
            assert_eq!(line["tokens"][0], json!(token_ids(row).len()));
        }
    }

    let no_steps = score(folder.path(), &[], jsonl([json!({ "prompt": "a", "response": "b" })]));
    assert!(
        no_steps.lines[0]["errors"][0].as_str().unwrap().contains("end each step with <extra_0>"),
        "{:?}",
        no_steps.lines
    );
}

#[test]
fn any_model_can_be_read_after_a_token() {
    let rows = &golden_rows(MODEL)[..8];
    let plain = score(&golden(MODEL), &[], messages(rows)).lines;

    for ranks in ["1", "2"] {
        let flags = ["--step-token", TURN_END, "--tensor-parallel", ranks];
        let stepped = score(&golden(MODEL), &flags, messages(rows)).lines;
        let alone = score(&golden(MODEL), &["--tensor-parallel", ranks], messages(rows)).lines;
        for ((line, alone), row) in stepped.iter().zip(&alone).zip(rows) {
            assert_eq!((&line["scores"], &line["tokens"]), (&alone["scores"], &alone["tokens"]));
            let ids = token_ids(row);
            let ends = (1..=ids.len()).filter(|end| ids[end - 1] == TURN_END_ID);
            let parts = jsonl(ends.map(|end| json!({ "input_ids": ids[..end] })));
            let parts = score(&golden(MODEL), &["--tensor-parallel", ranks], parts).all_scores();
            assert!(parts.len() > 1);
            assert_eq!(numbers(&line["steps"][0]), parts);
        }
    }
    assert!(plain.iter().all(|line| line.get("steps").is_none()));

    let unknown = score(&golden(MODEL), &["--step-token", "<nope>"], messages(&rows[..1]));
    assert_eq!((unknown.call.status, unknown.lines.len()), (Some(2), 0));
    assert!(unknown.call.stderr.contains("--step-token: the model has no token"), "{}", unknown.call.stderr);
}

#[test]
fn rows_select_their_own_positions() {
    let rows = &golden_rows(MODEL)[..3];
    let positions = |row: &Value| json!([5, token_ids(row).len() / 2, token_ids(row).len()]);
    let with_positions = |row: &Value| json!({ "messages": row["messages"], "step_positions": positions(row) });
    let lines = jsonl(rows.iter().map(with_positions).chain([json!({ "messages": rows[0]["messages"] })]));

    let stepped = score(&golden(MODEL), &[], &lines).lines;
    let plain = score(&golden(MODEL), &[], messages(rows)).lines;

    for ((line, alone), row) in stepped.iter().zip(&plain).zip(rows) {
        assert_eq!((&line["scores"], &line["tokens"]), (&alone["scores"], &alone["tokens"]));
        let ends = positions(row);
        let part = |end: &Value| json!({ "input_ids": token_ids(row)[..end.as_u64().unwrap() as usize] });
        let parts = jsonl(ends.as_array().unwrap().iter().map(part));
        assert_eq!(numbers(&line["steps"][0]), score(&golden(MODEL), &[], parts).all_scores());
    }
    assert!(stepped[3].get("steps").is_none(), "positions are those of their row alone");

    let ids: Vec<String> = token_ids(&rows[0]).iter().map(u32::to_string).collect();
    let table = format!("input_ids,step_positions\n\"[{}]\",\"[5, 9]\"\n", ids.join(", "));
    let from_csv = score(&golden(MODEL), &[], table).lines;
    assert_eq!(from_csv[0]["scores"], plain[0]["scores"]);
    assert_eq!(
        (&from_csv[0]["steps"][0][0], from_csv[0]["steps"][0].as_array().unwrap().len()),
        (&stepped[0]["steps"][0][0], 2)
    );

    let beyond = json!({ "input_ids": [5, 6], "step_positions": [3] });
    let refused = score(&golden(MODEL), &[], jsonl([beyond])).lines;
    assert!(refused[0]["errors"][0].as_str().unwrap().contains("cannot read a score after 3 tokens"), "{refused:?}");

    let up = UpServer::start(&golden(MODEL), &[]);
    let (_, answer) = post(
        &up.endpoint,
        "/assay/v1/score",
        &json!({ "items": [with_positions(&rows[0]), { "messages": rows[1]["messages"] }] }),
    );
    assert_eq!(numbers(&answer["items"][0]["results"][0]["steps"]), numbers(&stepped[0]["steps"][0]));
    assert!(answer["items"][1]["results"][0].get("steps").is_none(), "{answer}");
}

/// `llama-eos-pad` pads with the token that ends a turn, so its score is read before the last one.
#[test]
fn steps_behind_the_pooled_token_have_scores_and_the_score_stays() {
    let model = golden("llama-eos-pad");
    let turns = [("user", "What is 2 + 2?"), ("assistant", "It is four."), ("user", "Sure?"), ("assistant", "Yes.")];
    let row = json!({ "messages": turns.map(|(role, content)| json!({ "role": role, "content": content })) });
    // the head's output at each <|eot_id|>, from transformers in float64
    let reference = json!([-19.747_394, -19.459_62, -21.152_51, -21.737_283, -21.268_951]);

    let plain = score(&model, &[], jsonl([row.clone()])).lines.remove(0);
    let stepped = score(&model, &["--step-token", "<|eot_id|>"], jsonl([row.clone()])).lines.remove(0);
    check_near(&numbers(&stepped["steps"][0]), &reference);
    assert_eq!((&stepped["scores"], &stepped["tokens"]), (&plain["scores"], &plain["tokens"]));

    let pooled = numbers(&plain["scores"])[0];
    let last = numbers(&stepped["steps"][0])[4];
    let tokens = plain["tokens"][0].as_u64().unwrap();
    let cases = [
        (json!({ "step_token": "<|eot_id|>" }), numbers(&stepped["steps"][0])),
        (json!({ "step_positions": [tokens] }), vec![last]),
        (json!({ "step_positions": [tokens, tokens - 1] }), vec![last, pooled]),
        (json!({ "step_positions": [tokens - 1] }), vec![pooled]),
    ];

    let up = UpServer::start(&model, &[]);
    for is_cached in [false, true] {
        for (options, steps) in &cases {
            let (_, answer) = post(&up.endpoint, "/assay/v1/score", &json!({ "items": [row], "options": options }));
            let result = &answer["items"][0]["results"][0];
            assert_eq!(result["score"].as_f64().unwrap() as f32, pooled, "{options}");
            assert_eq!((&numbers(&result["steps"]), result["cached"] == true), (steps, is_cached), "{options}");
        }
    }
}

#[test]
fn a_process_reward_model_can_be_read_behind_its_last_step() {
    let folder = heads::with_head("process", false);
    let row = heads::rows("process").remove(0);
    let ids = [token_ids(&row), vec![5, 6]].concat();
    let rows = [json!({ "input_ids": ids }), json!({ "input_ids": ids, "step_positions": [ids.len()] })];

    let lines = score(folder.path(), &[], jsonl(rows)).lines;
    assert_eq!(lines[1]["scores"], lines[0]["scores"]);
    let behind = numbers(&lines[1]["steps"][0]);
    assert!(behind.len() == 1 && behind != numbers(&lines[0]["scores"]), "{lines:?}");
}

#[test]
fn servers_return_steps() {
    let folder = heads::with_head("process", false);
    let rows = heads::rows("process");
    let up = UpServer::start(folder.path(), &[]);

    let remote = assay(&["score", "--endpoint", &up.endpoint], messages(&rows[..1]).as_bytes());
    let line: Value = serde_json::from_str(&remote.stdout).unwrap();
    check_near(&numbers(&line["steps"][0]), &rows[0]["steps"]);

    let ask = |path: &str, body: Value| post(&up.endpoint, path, &body);
    let (_, answer) = ask("/assay/v1/score", json!({ "items": [{ "messages": rows[0]["messages"] }] }));
    check_near(&numbers(&answer["items"][0]["results"][0]["steps"]), &rows[0]["steps"]);

    let pooling = |task: &str| ask("/vllm/pooling", json!({ "messages": rows[0]["messages"], "task": task }));
    let (status, answer) = pooling("token_classify");
    assert_eq!(status, 200, "{answer}");
    let labels: Vec<Vec<f32>> = serde_json::from_value(answer["data"][0]["data"].clone()).unwrap();
    assert!(labels.iter().all(|probabilities| (probabilities[0] + probabilities[1] - 1.0).abs() < 1e-6));
    check_near(&labels.iter().map(|probabilities| probabilities[1]).collect::<Vec<_>>(), &rows[0]["steps"]);
    let (_, answer) = pooling("classify");
    assert_eq!(answer["data"][0]["data"].as_array().unwrap().len(), 1, "{answer}");

    let logits = [
        ("/vllm/pooling", json!({ "messages": rows[0]["messages"], "use_activation": false })),
        ("/vllm/classify", json!({ "messages": rows[0]["messages"], "use_activation": false })),
        ("/score", json!({ "text_1": "a", "text_2": "b<extra_0>", "use_activation": false })),
        ("/tei/predict", json!({ "inputs": "a<extra_0>", "raw_scores": true })),
    ];
    for (path, body) in logits {
        let (status, answer) = ask(path, body);
        assert!(status == 400 && answer.to_string().contains("probabilities, not logits"), "{path}: {answer}");
    }

    let up = UpServer::start(&golden(MODEL), &[]);
    let row = &golden_rows(MODEL)[0];
    let ask = |positions: Value| {
        let body = json!({ "items": [{ "input_ids": row["input_ids"] }], "options": { "step_positions": positions } });
        post(&up.endpoint, "/assay/v1/score", &body).1["items"][0]["results"][0].clone()
    };
    let last = token_ids(row).len();

    let stepped = ask(json!([5, last]));
    assert_eq!(numbers(&stepped["steps"])[1], stepped["score"].as_f64().unwrap() as f32);
    assert_eq!(ask(json!([5, last + 1]))["problem"]["code"], "bad_request");

    let (status, answer) =
        post(&up.endpoint, "/vllm/pooling", &json!({ "messages": row["messages"], "task": "token_classify" }));
    assert_eq!(status, 200, "{answer}");
    assert_eq!(numbers(&answer["data"][0]["data"][0]), [stepped["score"].as_f64().unwrap() as f32]);
}

#[test]
fn processbench_finds_the_first_wrong_step() {
    let model = heads::with_head("process", false);
    let folder = tempfile::tempdir().unwrap();
    let row = |id: &str, label: i64| {
        json!({ "id": id, "generator": "g", "problem": "What is 2 + 2?", "steps": ["two and two", "is 4"],
            "final_answer_correct": label < 0, "label": label })
    };
    let file = folder.path().join("gsm8k.jsonl");
    fs::write(&file, jsonl([row("gsm8k-0", -1), row("gsm8k-1", 1), row("math-0", -1)])).unwrap();
    let output = folder.path().join("results");
    let call = |model: &std::path::Path| {
        let model = model.to_str().unwrap();
        let file = file.to_str().unwrap();
        let output = output.to_str().unwrap();
        assay(&["eval", "processbench", file, "--model", model, "--output", output], b"")
    };

    let first = call(model.path());
    assert_eq!(first.status, Some(0), "{}", first.stderr);
    assert!(first.stdout.contains("gsm8k") && first.stdout.contains("F1"), "{}", first.stdout);
    assert_eq!(call(model.path()).stdout, first.stdout);

    fs::remove_dir_all(&output).unwrap();
    let other = call(&golden("qwen2"));
    assert!(other.status == Some(2) && other.stderr.contains("choose a process reward model"), "{}", other.stderr);
}

#[test]
fn processbench_takes_all_files_of_its_data_set_unless_one_is_named() {
    let subsets = ["gsm8k", "math", "olympiadbench", "omnimath"];
    let file = |subset: &str| {
        let row = json!({ "id": format!("{subset}-0"), "problem": "2 + 2?", "steps": ["4"], "label": -1 });
        (format!("{subset}.json"), json!([row]).to_string())
    };
    let files = subsets.map(file);
    let mut published: Vec<_> = files.iter().map(|(name, rows)| (name.as_str(), rows.as_bytes())).collect();
    published.push(("README.md", b"about"));
    let server = HubServer::start();
    server.publish("datasets/Qwen/ProcessBench", "main", &published);

    let model = heads::with_head("process", false);
    for (name, expected) in [("Qwen/ProcessBench", &subsets[..]), ("Qwen/ProcessBench/gsm8k.json", &subsets[..1])] {
        let folder = tempfile::tempdir().unwrap();
        let [cache, output] = ["cache", "output"].map(|name| folder.path().join(name).display().to_string());
        let command = ["eval", "processbench", name, "--model", model.path().to_str().unwrap(), "--output", &output];
        let call = assay(&[&command[..], &["--hub-endpoint", &server.url, "--cache-dir", &cache]].concat(), b"");
        assert_eq!(call.status, Some(0), "{}", call.stderr);

        let found: Vec<_> = subsets.into_iter().filter(|subset| call.stdout.contains(subset)).collect();
        assert_eq!(found, expected, "{}", call.stdout);
    }
}
