//! Tests the columns of results and of numbers in the files that people have.

use serde_json::{Value, json};

use crate::support::workdir::Workdir;

#[test]
fn new_scores_clear_the_steps_of_earlier_ones_but_not_those_of_a_data_set() {
    let work = Workdir::with_rows([
        json!({ "text": "a", "scores": [1], "steps": [[0.5]], "tokens": [1], "status": ["ok"] }),
        json!({ "text": "a", "steps": [1, 2], "status": "done" }),
    ]);
    work.run("score model --input rows.jsonl --output scored.jsonl --with-input");
    assert_eq!(
        Value::from_iter(work.rows("scored.jsonl").iter().map(|row| row["steps"].clone())),
        json!([null, [1, 2]])
    );
}

const VERIFIED: &str = "[parts.a]\nmodel = 'model'\nweight = 0\n[parts.b]\ncolumn = 'tidy'\n";

#[test]
fn a_number_column_is_read_like_the_rest_of_its_table() {
    let work = Workdir::with_rows([]);
    work.write("mix.toml", VERIFIED);
    for table in ["Prompt;Response;Tidy\np;a;0,5\np;b;TRUE\n", "Prompt,Chosen,Rejected,Tidy\np,a,b,[0.5 1. ]\n"] {
        work.write("rows.csv", table);
        work.run("score --reward mix.toml --input rows.csv --output scored.csv --with-input");
        for ranking in ["", "--rank-by tidy"] {
            work.run(&format!("select pairs scored.csv --output pairs.jsonl {ranking}"));
            let pair = &work.rows("pairs.jsonl")[0];
            assert_eq!([&pair["Tidy"], &pair["score_rejected"]], [&json!([1.0, 0.5]), &json!(0.5)], "{table}");
        }
    }

    work.write("rows.csv", "prompt,response,tidy\np,a,yes\n");
    work.check("score --reward mix.toml --input rows.csv", 1, "but it has `yes`");
}

#[test]
fn calibrate_does_not_take_an_unreadable_column_for_an_absent_one() {
    let work = Workdir::with_rows([json!({ "prompt": "p", "chosen": "a", "rejected": "b", "tidy": 1 })]);
    work.write("mix.toml", VERIFIED);
    work.check("score --reward mix.toml --input rows.jsonl --output scored.jsonl --with-input", 1, "but it has `1`");
    for source in ["rows.jsonl", "--scores scored.jsonl"] {
        work.check(&format!("calibrate {source} --reward mix.toml --output new.toml"), 2, "but it has `1`");
    }
}

#[test]
fn the_column_of_a_check_follows_its_responses_without_a_server_too() {
    let work = Workdir::with_rows([json!({ "prompt": "p", "responses": ["a", "b"], "tidy": [0, 1], "right": [2, 3] })]);
    work.write("mix.toml", &format!("{VERIFIED}[checks.c]\ncolumn = 'right'\n[checks.d]\ncolumn = 'absent'"));
    assert_eq!(work.run("score --reward mix.toml --input rows.jsonl --output scored.jsonl --with-input"), "");

    for (kind, expected) in [("pairs", json!([3.0, 2.0])), ("best", json!(3.0))] {
        let printed = work.run(&format!("select {kind} scored.jsonl --output selected.jsonl"));
        assert!(!printed.contains("WARN"), "{printed}");
        assert_eq!(work.rows("selected.jsonl")[0]["right"], expected);
    }
}
