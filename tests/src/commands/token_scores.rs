//! Tests `assay inspect --token-scores` and `--step-token`: the scores along a response, and their positions.

use serde_json::{Value, json};
use tests::{EOS_PAD, golden};

use crate::support::assay::{CommandOutput, assay, jsonl, score};
use crate::support::folder::conversation;

fn inspect(model: &str, flags: &[&str], input: &str) -> CommandOutput {
    let model = golden(model);
    assay(&[&["inspect", "--model", model.to_str().unwrap(), "--input", "-"], flags].concat(), input.as_bytes())
}

fn json_lines(call: &CommandOutput) -> Vec<Value> {
    call.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn number(value: &Value) -> f32 {
    value.as_f64().unwrap() as f32
}

#[test]
fn each_token_of_a_response_has_the_score_of_the_text_up_to_it() {
    let responses = ["a 日本 four", "0"];
    let row = jsonl([json!({ "prompt": "2 + 2?", "responses": responses })]);

    for model in ["qwen3", "gemma2-v4", EOS_PAD] {
        let call = inspect(model, &["--token-scores", "--json"], &row);
        let lines = json_lines(&call);
        assert_eq!((call.status, lines.len()), (Some(0), 2), "{}", call.stderr);
        let scores = score(&golden(model), &[], &row).all_scores();

        for ((line, response), expected) in lines.iter().zip(responses).zip(scores) {
            let tokens = line["token_scores"].as_array().unwrap();
            let text: String = tokens.iter().map(|token| token["text"].as_str().unwrap()).collect();
            assert!(text.starts_with(response), "{model}: {text:?}");

            let total =
                number(&line["score_before"]) + tokens.iter().map(|token| number(&token["change"])).sum::<f32>();
            assert!((total - expected).abs() < 1e-4, "{model}: {total} is not {expected}");
            assert_eq!(number(&line["score"]).to_bits(), expected.to_bits());
        }

        let tokens = lines[0]["token_scores"].as_array().unwrap();
        let ids = lines[0]["input_ids"].as_array().unwrap();
        let start = |token: &Value| json!({ "input_ids": ids[..token["position"].as_u64().unwrap() as usize] });
        let alone = score(&golden(model), &[], jsonl(tokens[..3].iter().map(start))).all_scores();
        assert_eq!(tokens[..3].iter().map(|token| number(&token["score"])).collect::<Vec<_>>(), alone);
    }
}

#[test]
fn a_response_cannot_control_the_terminal_with_colours_or_without() {
    let row = conversation("Hi", "a\x1b[2J\r\u{9b}b");

    let plain = inspect("qwen3", &["--token-scores"], &row).stdout;
    assert!(plain.contains("CHANGE") && plain.contains("not why") && plain.contains(r"\u001b"), "{plain}");
    assert!(!plain.contains(['\x1b', '\r', '\u{9b}']), "{plain:?}");

    let colored = inspect("qwen3", &["--token-scores", "--color", "always"], &row).stdout;
    let without_colors = colored.replace("\x1b[38;5;16;48;5;", "").replace("\x1b[0m", "");
    assert!(without_colors != colored && colored.contains("Blue raises"), "{colored}");
    assert!(!without_colors.contains(['\x1b', '\r', '\u{9b}']), "{colored:?}");
}

#[test]
fn bad_rows_fail_alone_and_rows_without_a_prompt_are_shown_whole() {
    let long = json!({ "prompt": "Hi", "responses": ["word ".repeat(100)] });
    let rows = "nonsense\n".to_owned() + &jsonl([json!({ "input_ids": [7, 8, 9] }), json!({ "input_ids": [7] }), long]);
    let call = inspect("qwen3", &["--token-scores", "--json", "--max-length", "40", "--truncate", "left"], &rows);

    let lines = json_lines(&call);
    let counts: Vec<_> = lines.iter().map(|line| line["token_scores"].as_array().map(Vec::len)).collect();
    assert_eq!(counts, [None, Some(2), Some(0), Some(39)], "{}", call.stderr);
    assert!(call.status == Some(1) && lines[0]["error"].is_string());
}

#[test]
fn the_positions_of_steps_are_shown() {
    let row = conversation("Hi", "Ho");
    let flags = ["--step-token", "<|im_end|>"];
    let line = json_lines(&inspect("qwen3", &[&flags[..], &["--json"]].concat(), &row)).remove(0);

    let mut with_positions: Value = serde_json::from_str(&row).unwrap();
    with_positions["step_positions"] = line["step_positions"].clone();
    let by_token = score(&golden("qwen3"), &flags, &row).lines;
    assert_eq!(score(&golden("qwen3"), &[], jsonl([with_positions])).lines[0]["steps"], by_token[0]["steps"]);

    let expected = format!("steps at  {} (in the prompt), {}\n", line["step_positions"][0], line["step_positions"][1]);
    assert!(inspect("qwen3", &flags, &row).stdout.contains(&expected), "{line}");
    assert_eq!(inspect("qwen3", &["--step-token", "<nope>"], &row).status, Some(2));
}
