//! Tests `assay score` for large files: replicas, parts, and finished outputs.

use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use serde_json::{Value, json};

use crate::support::assay::jsonl;
use crate::support::workdir::Workdir;

const SCORE: &str = "score model --input rows.jsonl";

/// Returns rows with one response each, three for each prompt.
pub(super) fn samples(count: usize) -> impl Iterator<Item = Value> {
    (0..count).map(|id| json!({"id": id, "prompt": format!("What is {}?", id / 3), "response": format!("It is {id}.")}))
}

#[test]
fn replicas_write_the_output_of_one() {
    let folder = Workdir::with_rows(samples(200));
    let one = folder.run(SCORE);
    assert_eq!(one.lines().count(), 200);
    assert_eq!(folder.run(&format!("{SCORE} --replicas 3 --tensor-parallel 2 --max-batch-tokens 200")), one);
    folder.check(&format!("{SCORE} --replicas 3 --device cuda:0,1"), 2, "names 2 GPUs");
}

#[test]
fn parts_add_up_to_the_whole_output() {
    let folder = Workdir::with_rows(samples(4));
    let score = format!("{SCORE} rows.jsonl --with-input");
    folder.run(&format!("{score} --output whole.jsonl"));

    let parts = [0, 1, 2].map(|index| {
        folder.run(&format!("{score} --part {index}/3 --output part.jsonl"));
        folder.rows("part.jsonl")
    });
    assert_eq!(parts.each_ref().map(Vec::len), [3, 3, 2]);
    assert_eq!(parts.concat(), folder.rows("whole.jsonl"));

    for name in ["empty.parquet", "empty.csv"] {
        folder.run(&format!("{score} --part 8/9 --output {name}"));
        assert!(folder.rows(name).is_empty());
    }
    for part in ["3/3", "0/0", "1", "/"] {
        folder.check(&format!("{score} --part {part}"), 2, "from 0 to N-1");
    }
    folder.check("score model --part 0/2", 2, "--input must be files");
}

#[test]
fn only_the_same_part_continues_an_interrupted_one() {
    let folder = Workdir::with_rows(samples(8));
    let score = format!("{SCORE} --output part.jsonl --skip-finished --part");
    folder.run(&format!("{score} 1/2"));
    let complete = folder.rows("part.jsonl");

    // a manifest has all fields of the header
    fs::copy(folder.path(".part.jsonl.done"), folder.path("part.jsonl.run")).unwrap();
    folder.write("part.jsonl", &format!("{}\n", complete[0]));
    folder.check(&format!("{score} 0/2"), 2, "different part");
    folder.check(&format!("{score} 1/2"), 0, "results of 1 rows");
    assert_eq!(folder.rows("part.jsonl"), complete);
}

#[test]
fn an_output_is_skipped_only_if_it_would_be_the_same() {
    let folder = Workdir::with_rows(samples(2).chain([json!({"prompt": "no response"})]));
    let flags = "--input rows.jsonl --output out.parquet --stats stats.json --skip-finished";
    let modified = || folder.path("out.parquet").metadata().unwrap().modified().unwrap();
    folder.check(&format!("score model {flags}"), 1, "1 of 3 conversations");
    let written = modified();

    folder.check(&format!("score model {flags} --replicas 2"), 1, "skipping");
    assert_eq!(modified(), written);
    assert!(!folder.path("out.parquet.answers").exists());
    let stats = &folder.rows("stats.json")[0];
    assert_eq!(stats["conversations"], 2);
    assert_eq!(stats["fingerprint"], folder.rows(".out.parquet.done")[0]["fingerprint"]);

    folder.check(&format!("score other {flags}"), 1, "different fingerprint");
    folder.check(&format!("score other {flags} --with-input"), 1, "other columns");
    folder.write("rows.jsonl", &samples(1).next().unwrap().to_string());
    folder.check(&format!("score other {flags}"), 0, "different input");
    folder.write("out.parquet", "damaged");
    folder.run(&format!("score other {flags}"));
    assert_eq!(folder.rows("out.parquet").len(), 1);
}

#[test]
fn a_model_after_the_input_is_not_read_as_rows() {
    let folder = Workdir::with_rows(samples(1));
    folder.check("score model --input rows.jsonl other", 2, "other is a model, but follows --input");
}

#[test]
fn a_part_with_other_rows_is_refused_and_scored_again() {
    let folder = Workdir::with_rows(samples(12));
    let score = |part: usize| format!("{SCORE} --with-input --skip-finished --part {part}/2 --output {part}.jsonl");
    let select = "select best 0.jsonl 1.jsonl --output best.jsonl";
    folder.run(&score(0));
    folder.run(&score(1));

    let mut manifest = folder.rows(".0.jsonl.done").remove(0);
    assert_eq!(manifest["rows"], json!({"start": 0, "end": 6, "total": 12}));
    manifest["rows"] = json!({"start": 0, "end": 4, "total": 8});
    folder.write(".0.jsonl.done", &manifest.to_string());
    folder.check(select, 2, "0.jsonl has rows 1 to 4 of 8, but part 0/2 is rows 1 to 6 of 12");
    folder.check(&score(0), 0, "has other rows");

    // earlier releases record no rows
    manifest.as_object_mut().unwrap().remove("rows");
    folder.write(".0.jsonl.done", &manifest.to_string());
    folder.check(&score(0), 0, "skipping");
    folder.run(select);

    folder.write("1.jsonl", &jsonl(folder.rows("1.jsonl").split_off(1)));
    folder.check(select, 2, "rows may be missing or repeated");
}

#[test]
fn a_part_has_the_rows_that_were_added_while_it_started() {
    let folder = Workdir::with_rows(samples(8));
    // the command waits at this pipe, after it has opened its input and before it loads the model
    assert!(Command::new("mkfifo").arg(folder.path("stats")).status().unwrap().success());

    thread::scope(|scope| {
        let run = scope.spawn(|| folder.run(&format!("{SCORE} --part 0/2 --stats stats --output part.jsonl")));
        while !folder.path("part.jsonl").exists() {
            assert!(!run.is_finished());
            thread::sleep(Duration::from_millis(10));
        }
        folder.write("rows.jsonl", &jsonl(samples(12)));
        fs::read(folder.path("stats")).unwrap();
    });
    assert_eq!(folder.rows("part.jsonl").len(), 6);
}

#[test]
fn empty_inputs_and_columns_are_named_but_empty_parts_are_not() {
    let folder = Workdir::with_rows([]);
    folder.check("score model", 0, "the input has no rows");
    for (text, warning) in [
        ("", "rows.csv has no rows"),
        ("prompt,response\n", "rows.csv has no rows"),
        ("prompt,response\nq,\nr,\n", "every response is empty"),
        ("prompt,chosen,rejected\nq,a,\nr,b,\n", "rejected response of every row is empty"),
    ] {
        folder.write("rows.csv", text);
        folder.check("score model --input rows.csv", 0, warning);
    }

    folder.write("rows.csv", "prompt,response\nq,\nr,a\n");
    assert!(!folder.check("score model --input rows.csv", 0, "(no_answer)").contains("every response"));

    folder.write("rows.csv", "prompt,response\nq,b\nr,a\n");
    for part in ["0/1", "2/3"] {
        assert_eq!(folder.run(&format!("score model --input rows.csv --part {part} --output out.jsonl")), "");
    }
}
