//! Tests `assay select`: groups, ties and margins, the formats of files, and the checks of parts.

use std::fs;

use serde_json::{Value, json};

use super::parts::samples;
use crate::support::workdir::Workdir;

const RECIPE: &str = "[[sources]]\nname = 'a'\nform = 'pairs'\nfiles = ['pairs.jsonl']\n";

fn texts<'a>(rows: &'a [Value], column: &str) -> Vec<&'a str> {
    rows.iter().map(|row| row[column][0]["content"].as_str().unwrap()).collect()
}

#[test]
fn ties_equal_responses_and_missing_scores_give_no_pair() {
    let group = |responses: Value, scores: Value| json!({"prompt": "q", "responses": responses, "scores": scores});
    let folder = Workdir::with_rows([
        group(json!([7, "a", "b", "c", "d", "e"]), json!([null, null, -1, -1, -2, -2])),
        group(json!(["f", "g"]), json!([1, 1])),
        group(json!(["h", "h"]), json!([5, 1])),
        group(json!(["i", "j"]), json!([null, -3])),
        group(json!(["k", "l"]), json!([1, 1.5])),
        group(json!(["m", "n"]), json!([null, null])),
    ]);

    let summary = "responses: 11 scored, 5 without a score\n\
        groups: 1 of 5 written, 1 with one score, 1 with equal responses, 1 tied, 1 below the margin\n";
    assert_eq!(folder.run("select pairs rows.jsonl --unchecked --min-margin 1 --output pairs.jsonl"), summary);
    let pairs = folder.rows("pairs.jsonl");
    assert_eq!([texts(&pairs, "chosen"), texts(&pairs, "rejected")], [["b"], ["d"]]);
    assert_eq!([&pairs[0]["score_chosen"], &pairs[0]["score_rejected"]], [-1.0, -2.0]);

    folder.run("select best rows.jsonl --unchecked --output best.jsonl");
    assert_eq!(texts(&folder.rows("best.jsonl"), "completion"), ["b", "f", "h", "j", "l"]);
}

#[test]
fn episodes_keep_their_turns_and_tools_through_curate() {
    let turn = |role: &str, text: &str| json!({"role": role, "content": text});
    let calls = json!([{"type": "function", "function": {"name": "add", "arguments": {"a": 1}}}]);
    let call = json!({"role": "assistant", "content": "", "tool_calls": calls});
    let tools = json!([{"type": "function", "function": {"name": "add"}}]);
    let episode = [turn("user", "q"), call, turn("tool", "2"), turn("assistant", "2")];
    let dialogue = [turn("assistant", "a"), turn("user", "b"), turn("assistant", "c")];
    let folder = Workdir::with_rows([
        json!({"messages": [turn("user", "q"), turn("assistant", "3")], "tools": tools, "scores": [0]}),
        json!({"messages": episode, "tools": tools, "scores": [1]}),
        json!({"prompt": "q", "completion": dialogue, "scores": [3]}),
        json!({"prompt": "q", "completion": "too long", "scores": [null]}),
        json!({"prompt": "q", "completion": "d", "scores": [2]}),
    ]);

    folder.check("select pairs rows.jsonl --unchecked --output pairs.jsonl", 0, "2 of 2 written");
    let pairs = folder.rows("pairs.jsonl");
    assert_eq!([&pairs[0]["chosen"], &pairs[1]["chosen"]], [&json!(episode[1..]), &json!(dialogue)]);

    folder.write("recipe.toml", RECIPE);
    folder.run("curate recipe.toml --output curated");
    let curated = folder.rows("curated/pairs.jsonl");
    assert_eq!(curated.len(), 2);
    assert_eq!([&curated[0]["chosen"], &curated[0]["tools"]], [&json!(episode), &tools]);
}

#[test]
fn all_formats_give_pairs_that_score_as_their_groups_did() {
    let folder = Workdir::with_rows([
        json!({"question": "a", "answers": ["=1", "two<end>", "three<end>"]}),
        json!({"question": "b", "answers": ["four<end>", "five<end>"]}),
    ]);
    let flags = "--column prompt=question --column responses=answers --policy-format literal,end=<end> --with-input";
    let [pairs, others @ ..] = ["jsonl.gz", "csv", "parquet"].map(|format| {
        folder.run(&format!("score model --input rows.jsonl {flags} --output scored.{format}"));
        folder.check(&format!("select pairs scored.{format} --output pairs.jsonl"), 0, "2 of 2 written");
        folder.rows("pairs.jsonl")
    });
    assert!(others.iter().all(|other| *other == pairs), "{pairs:?} {others:?}");

    folder.run("score model --input pairs.jsonl --output again.jsonl");
    for (pair, again) in pairs.iter().zip(folder.rows("again.jsonl")) {
        assert_eq!(again["scores"], json!([pair["score_chosen"], pair["score_rejected"]]));
    }
}

#[test]
fn parts_are_read_in_order_and_must_fit_together() {
    let folder = Workdir::with_rows(samples(9));
    let score = |flags: &str| folder.run(&format!("score {flags} --input rows.jsonl --with-input"));
    score("model --output whole.csv");
    score("model --part 0/2 --output 0.csv");
    score("model --part 1/2 --output 1.csv");
    score("other --part 1/2 --output other.csv");
    fs::copy(folder.path("1.csv"), folder.path("copy.csv")).unwrap();

    // the second group lies in both parts
    folder.run("select pairs whole.csv --output whole.jsonl");
    folder.check("select pairs 1.csv 0.csv --output pairs.jsonl", 0, "3 of 3 written");
    assert_eq!(folder.rows("pairs.jsonl"), folder.rows("whole.jsonl"));

    for (files, problem) in [
        ("0.csv other.csv", "other.csv has fingerprint"),
        ("0.csv copy.csv", "unknown weights"),
        ("copy.csv", "unknown weights"),
        ("0.csv", "part 1/2 is missing"),
        ("0.csv 1.csv 1.csv", "and 1.csv is 1/2"),
        ("0.csv 1.csv whole.csv", "and whole.csv is 0/1"),
    ] {
        folder.check(&format!("select best {files} --output best.jsonl"), 2, problem);
        folder.run(&format!("select best {files} --output best.jsonl --unchecked"));
    }
}

#[test]
fn unusable_rows_are_named_and_destroy_no_file() {
    let folder = Workdir::with_rows([
        json!({"prompt": "q", "responses": ["a", "b"], "scores": [1, 2, 3]}),
        json!({"text": "q a", "scores": [1]}),
        json!({"prompt": "q", "responses": ["a", "b"], "scores": [1, 2]}),
    ]);
    let problem = "2 rows cannot be used; the first: rows.jsonl:1: there are 2 responses but 3 scores";
    folder.check("select best rows.jsonl --unchecked --output best.jsonl", 1, problem);
    folder.check("select best rows.jsonl --unchecked --output rows.jsonl", 2, "overwritten");

    folder.check("select pairs rows.jsonl --unchecked --min-margin 9 --output best.jsonl", 2, "no group gives a pair");
    folder.write("scores.jsonl", r#"{"scores": [1, 2], "tokens": [3, 3], "status": ["ok", "ok"]}"#);
    folder.check("select best scores.jsonl --unchecked --output best.jsonl", 2, "--with-input");
    assert_eq!(texts(&folder.rows("best.jsonl"), "completion"), ["b"]);
    assert!(!folder.path("best.jsonl.part").exists());
}

#[test]
fn truncated_responses_are_counted() {
    let folder = Workdir::with_rows(samples(3));
    folder.run("score model --input rows.jsonl --with-input --max-length 4 --truncate right --output scored.csv");
    folder.check("select best scored.csv --output best.jsonl", 0, "3 rows were truncated");
}

#[test]
fn scores_of_an_earlier_run_in_numbered_columns_are_not_selected() {
    let row = json!({"prompt": "q", "response": "a", "scores_1": 99, "tokens_1": 3, "status_1": "ok"});
    let folder = Workdir::with_rows([row]);
    folder.run("score model --input rows.jsonl --with-input --output scored.csv");
    folder.run("select best scored.csv --output best.jsonl");
    assert_ne!(folder.rows("best.jsonl")[0]["score"], 99.0);
}
