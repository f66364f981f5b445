//! Tests that a selected row has the conversation that was scored: scoring it again gives its score.

use std::fs;
use std::os::unix::fs::symlink;

use fuzz::by_depth;
use serde_json::{Value, json};
use tests::golden;

use crate::support::heads::with_head;
use crate::support::workdir::Workdir;

const OPTIONS: [&str; 6] = [
    "",
    "--strict-special-tokens",
    "--policy-format chatml --system-message join",
    "--policy-format chatml,turns --system-message drop",
    "--policy-format literal",
    "--reasoning drop",
];
const FORMATS: [&str; 3] = ["csv", "jsonl", "parquet"];

fn turn(role: &str, content: impl Into<Value>) -> Value {
    json!({"role": role, "content": content.into()})
}

/// Returns rows with two responses, for each form of a prompt and each form of a response.
fn rows() -> Vec<Value> {
    let rendered = "<|im_start|>user\nAdd.<|im_end|>\n<|im_start|>assistant\n";
    let prompts = [
        json!("Add."),
        json!([turn("user", "Add.")]),
        json!(json!([turn("user", "Add.")]).to_string()),
        json!(rendered),
        json!(format!("<|im_start|>system\nHelp.<|im_end|>\n{rendered}")),
        json!("User: Add.\nAssistant:"),
    ];
    let responses = [
        json!("=4<|im_end|>"),
        json!("4<|im_end|>\n<|im_start|>user\nSure?<|im_end|>\n<|im_start|>assistant\nYes."),
        json!("4<|im_end|>\n<|im_start|>user\nSure?"),
        json!("<think>Hm.</think>4"),
        json!(json!([turn("assistant", "4"), turn("user", "Sure?"), turn("assistant", "Yes.")]).to_string()),
        json!([turn("assistant", "4<|im_end|>")]),
        json!([turn("assistant", json!([{"type": "text", "text": "It is "}, {"type": "text", "text": " 4"}]))]),
    ];

    let mut rows = Vec::new();
    for prompt in &prompts {
        for response in &responses {
            rows.push(json!({"task": rows.len(), "prompt": prompt, "responses": [response, "no"]}));
            rows.push(json!({"task": rows.len(), "prompt": prompt, "chosen": "no", "rejected": response}));
        }
    }
    rows
}

/// Returns the same responses in rows of their own.
fn single_rows() -> Vec<Value> {
    let groups = rows().into_iter().filter(|row| row["responses"].is_array());
    groups.map(|row| json!({"task": row["task"], "prompt": row["prompt"], "response": row["responses"][0]})).collect()
}

/// Scores the rows, selects from them, and scores the selection with the same flags.
fn check(folder: &Workdir, flags: &str, format: &str, kind: &str) {
    let context = format!("{flags}, {format}, {kind}");
    folder.check(&format!("score {flags} --input rows.jsonl --with-input --output scored.{format}"), 1, "no score");
    folder.run(&format!("select {kind} scored.{format} --group-by task --output selected.{format}"));
    folder.run(&format!("score {flags} --input selected.{format} --output again.jsonl"));

    let number = |value: &Value| value.as_f64().or_else(|| value.as_str()?.parse().ok());
    let selected = folder.rows(&format!("selected.{format}"));
    assert!(selected.len() >= 20, "{context}: {} rows", selected.len());
    for (row, again) in selected.iter().zip(folder.rows("again.jsonl")) {
        let scores = ["score", "score_chosen", "score_rejected"].into_iter().filter_map(|name| number(&row[name]));
        assert_eq!(again["scores"], Value::from_iter(scores), "{context}: {row}");
    }
}

/// Checks a model with every third option, and at full depth with all options in all formats.
fn check_options(folder: &Workdir, model: &str, kind: &str, first_option: usize) {
    for (index, options) in OPTIONS.iter().enumerate().skip(by_depth(first_option, 0)).step_by(by_depth(3, 1)) {
        for format in FORMATS.iter().cycle().skip(index / 2 + 2).take(by_depth(1, FORMATS.len())) {
            check(folder, &format!("{model} {options}"), format, kind);
        }
    }
}

/// Creates a folder with these rows, and one without a score.
fn workdir(rows: Vec<Value>) -> Workdir {
    Workdir::with_rows(rows.into_iter().chain([json!({"prompt": "no response"})]))
}

#[test]
fn reward_models_give_the_score_again() {
    // Gemma-2 refuses system messages, Gemma-3 trims each part of a content, and BERT reads two texts
    for (index, model) in ["gemma2-v5", "gemma3", "encoders/bert"].into_iter().enumerate() {
        let folder = workdir([rows(), single_rows()].concat());
        symlink(golden(model), folder.path("tested")).unwrap();
        let tested = if model == "encoders/bert" { "tested --encoder-input pair" } else { "tested" };
        check_options(&folder, tested, "best --top-k 3", index);
    }
}

#[test]
fn a_preference_model_gives_the_scores_again() {
    let model = with_head("gpm", false);
    let flags = format!("{} --reward-head gpm", model.path().display());
    let folder = workdir(rows());
    check_options(&folder, &flags, "pairs", 0);
    folder.check("select best scored.csv --output best.jsonl", 0, "prompts have several groups");
}

#[test]
fn judges_give_the_scores_again() {
    let rubrics = [json!([{"text": "Right?", "type": "pair"}]), json!(["Is it {{ answer }}?"]), Value::Null];
    let mut rows = rows();
    for (row, rubric) in rows.iter_mut().zip(rubrics.iter().cycle()) {
        row["rubrics"] = rubric.clone();
        row["answer"] = "four".into();
    }

    let folder = workdir(rows);
    folder.write("judge.toml", "extends = 'pairwise'\nmin_mass = 0\n");
    check_options(&folder, "judge --judge ./judge.toml", "pairs", 0);
    folder.check("select best scored.parquet --output best.jsonl", 0, "prompts have several groups");
}

#[test]
fn a_cell_that_was_scored_as_text_stays_a_text() {
    let text = json!([turn("assistant", "4"), turn("user", "Sure?"), turn("assistant", "Yes.")]).to_string();
    let folder = Workdir::with_rows([]);
    folder.write("rows.csv", &format!("prompt,response\nAdd.,\"{}\"\n", text.replace('"', "\"\"")));

    for format in FORMATS {
        folder.run(&format!("score model --input rows.csv --policy-format literal --with-input --output out.{format}"));
        folder.run(&format!("select best out.{format} --output best.jsonl"));
        assert_eq!(folder.rows("best.jsonl")[0]["completion"], json!([turn("assistant", &*text)]), "{format}");
    }
}

#[test]
fn a_file_without_its_manifest_gives_the_same_rows_or_asks_for_the_format() {
    // chatml refuses a prompt with labels
    let is_scored = |row: &Value| row["responses"].is_array() && row["prompt"] != "User: Add.\nAssistant:";
    let folder = Workdir::with_rows(rows().into_iter().filter(is_scored));
    let select = "select best scored.jsonl --top-k 99 --output";

    for format in ["", "--policy-format chatml"] {
        let flags = "--strict-special-tokens --input rows.jsonl --with-input --output scored.jsonl";
        folder.run(&format!("score model {format} {flags}"));
        folder.run(&format!("{select} before.jsonl"));
        fs::remove_file(folder.path(".scored.jsonl.done")).unwrap();

        folder.run(&format!("{select} after.jsonl {format}"));
        assert_eq!(folder.rows("after.jsonl"), folder.rows("before.jsonl"));
    }
    folder.check(&format!("{select} after.jsonl"), 1, "pass the --policy-format with which it was scored");
}
