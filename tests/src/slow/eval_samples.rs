//! Tests `assay eval samples`: every form of rows and every source of scores gives one curve.

use std::fs;

use serde_json::{Value, json};

use crate::support::assay::jsonl;
use crate::support::workdir::Workdir;

const EVAL: &str = "eval samples --label correct";

/// Returns six questions with four responses each.
fn grouped() -> Vec<Value> {
    let row = |n: usize| {
        let responses = [2 * n, 2 * n + 1, 3 * n, 2 * n].map(|answer| format!("It is {answer}."));
        let responses = Vec::from_iter(responses.iter().zip(0..).map(|(text, index)| "So. ".repeat(index) + text));
        json!({"prompt": format!("What is twice {n}?"), "responses": responses, "correct": [true, false, false, true]})
    };
    (2..8).map(row).collect()
}

/// Returns the same samples with a row for each, the last responses first.
fn single(rows: &[Value]) -> Vec<Value> {
    let sample = |row: &Value, index: usize| {
        let correct = u8::from(row["correct"][index] == true);
        json!({"prompt": row["prompt"], "response": row["responses"][index], "correct": correct})
    };
    (0..4).rev().flat_map(|index| rows.iter().map(move |row| sample(row, index))).collect()
}

fn evaluation(work: &Workdir, folder: &str) -> Value {
    serde_json::from_slice(&fs::read(work.path(folder).join("evaluation.json")).unwrap()).unwrap()
}

#[test]
fn all_forms_of_rows_and_all_sources_of_scores_give_the_accuracy_of_select() {
    let work = Workdir::with_rows(grouped());
    work.write("single.jsonl", &jsonl(single(&grouped())));
    work.check(&format!("{EVAL} rows.jsonl --model model --output local"), 0, "1 (chance)");
    let curve = evaluation(&work, "local")["curve"].take();
    assert_eq!([&curve[0]["accuracy"], &curve[2]["longest"], &curve[2]["best_possible"]], [0.5, 1.0, 1.0]);

    work.run("select best local/scored.jsonl --output best.jsonl");
    let is_right = |row: &&Value| {
        let index = usize::try_from(row["response_index"].as_u64().unwrap()).unwrap();
        row["correct"][index] == true
    };
    assert_eq!(curve[2]["accuracy"], work.rows("best.jsonl").iter().filter(is_right).count() as f64 / 6.0);

    let server = work.serve("--model model");
    work.write("reward.toml", "model = './model'");
    work.run("score model --input single.jsonl --with-input --output single.csv");
    work.run("score model --input rows.jsonl --with-input --output rows.parquet");
    for (folder, source) in [
        ("local", "rows.jsonl --model model"),
        ("single", "single.jsonl --reward reward.toml"),
        ("remote", &format!("rows.jsonl --endpoint {}", server.endpoint)),
        ("table", "--offline-scores single.csv"),
        ("parquet", "--offline-scores rows.parquet"),
    ] {
        work.run(&format!("{EVAL} {source} --output {folder}"));
        assert_eq!(evaluation(&work, folder)["curve"], curve, "{source}");
    }
}

#[test]
fn a_wrong_response_without_a_score_wins_unless_it_has_a_fallback_reward() {
    let mut rows = grouped();
    for row in &mut rows {
        row["responses"][1] = json!("wall ".repeat(300));
    }
    let work = Workdir::with_rows(single(&rows));
    work.check(&format!("{EVAL} rows.jsonl --model model --max-length 200 --output a"), 1, "6 responses have no score");
    let curve = evaluation(&work, "a")["curve"].take();
    assert_eq!([&curve[0]["accuracy"], &curve[2]["accuracy"], &curve[2]["longest"]], [0.5, 0.0, 0.0]);

    work.write("reward.toml", "model = './model'\nmax_length = 200\nmissing = -50");
    work.run(&format!("{EVAL} rows.jsonl --reward reward.toml --output b"));
    assert!(evaluation(&work, "b")["curve"][1]["accuracy"].as_f64() > curve[1]["accuracy"].as_f64());
}

#[test]
fn rewards_are_compared_on_the_same_samples() {
    let scored = |scores: [u8; 4]| {
        let rows = (0..40).map(|n| {
            json!({"prompt": format!("{n}?"), "responses": ["a", "b", "c", "d"], "correct": [1, 0, 0, 1], "scores": scores})
        });
        jsonl(rows)
    };
    let work = Workdir::with_rows(grouped());
    work.write("good.jsonl", &scored([4, 2, 1, 3]));
    work.write("blind.jsonl", &scored([1; 4]));
    work.check(&format!("{EVAL} --offline-scores good.jsonl --output good"), 0, "good beats chance: +50.0");
    work.check(&format!("{EVAL} --offline-scores blind.jsonl --output blind"), 0, "blind does not beat chance: +0.0");

    let printed = work.check("eval --compare blind good --output both", 0, "good against the others");
    assert_eq!(work.run(&format!("{EVAL} --compare blind.jsonl good.jsonl")), printed);
    let page = fs::read_to_string(work.path("both/comparison.html")).unwrap();
    assert!(page.contains("good curve") && page.contains("bad curve") && page.contains("does not beat chance"));

    let mut rows = work.rows("good.jsonl");
    rows[0]["scores"] = json!([1, 2, 3, 1]);
    work.write("first.jsonl", &jsonl(rows.clone()));
    work.write("reversed.jsonl", &jsonl(rows.iter().rev().cloned()));
    let printed = work.run(&format!("{EVAL} --compare first.jsonl reversed.jsonl"));
    assert!(Vec::from_iter(printed.split_whitespace()).join(" ").contains("- - 0 0 1.0000"), "{printed}");

    rows[1]["prompt"] = json!("Another question?");
    work.write("another.jsonl", &jsonl(rows));
    work.check(&format!("{EVAL} --compare good another.jsonl"), 2, "have other samples");
}

#[test]
fn a_null_response_counts_alike_in_a_list_and_in_a_row_of_its_own() {
    let mut rows = grouped();
    rows[0]["responses"][1] = Value::Null;
    let work = Workdir::with_rows(single(&rows));
    work.write("lists.jsonl", &jsonl(rows));

    for name in ["rows", "lists"] {
        work.check(&format!("{EVAL} {name}.jsonl --model model --output {name}"), 1, "1 responses have no score");
    }
    assert_eq!(evaluation(&work, "rows")["questions"], evaluation(&work, "lists")["questions"]);
}

#[test]
fn labels_of_minus_one_are_wrong_responses() {
    let work = Workdir::with_rows(single(&grouped()));
    let text = fs::read_to_string(work.path("rows.jsonl")).unwrap();
    work.write("minus.jsonl", &text.replace(r#""correct":0"#, r#""correct":-1"#));
    assert_eq!(work.rows("minus.jsonl").iter().filter(|row| row["correct"] == -1).count(), 12);

    let printed = ["rows", "minus"].map(|name| work.run(&format!("{EVAL} {name}.jsonl --model model")));
    assert_eq!(printed[0], printed[1]);
}

#[test]
fn episodes_are_refused_until_a_column_names_their_task() {
    let episode = |n: usize| {
        let turns = ["Guess.".to_owned(), format!("{}?", n.max(2)), "No.".to_owned(), format!("{n}!")];
        let messages = turns.iter().zip(["user", "assistant"].repeat(2));
        let messages = Vec::from_iter(messages.map(|(text, role)| json!({"role": role, "content": text})));
        json!({"messages": messages, "task": n / 4, "correct": n % 2})
    };
    let work = Workdir::with_rows((0..12).map(episode));
    work.check(&format!("{EVAL} rows.jsonl --model ./absent"), 2, "9 of 10 questions have one sample");

    for (column, questions) in [("task", 3), ("prompt", 10)] {
        work.run(&format!("{EVAL} rows.jsonl --model model --group-by {column} --output out"));
        assert_eq!(evaluation(&work, "out")["curve"][0]["questions"], questions);
    }
    work.check(&format!("{EVAL} --offline-scores out/scored.jsonl"), 2, "--group-by");
}

#[test]
fn a_reward_that_reads_the_labels_is_refused() {
    let work = Workdir::with_rows(grouped());
    work.write("verified.toml", "[parts.quality]\nmodel = './model'\n[parts.verifier]\ncolumn = 'Correct'");
    work.check(&format!("{EVAL} rows.jsonl --reward verified.toml --output out"), 2, "without [parts.verifier]");
    assert!(!work.path("out").exists());

    work.run("score --reward verified.toml --input rows.jsonl --with-input --output scored.jsonl");
    work.check(&format!("{EVAL} --offline-scores scored.jsonl"), 2, "reads the label correct");
}

#[test]
fn every_report_names_the_rows_that_are_left_out() {
    let mut rows = grouped();
    rows[2]["correct"] = Value::Null;
    let work = Workdir::with_rows(rows);
    work.check(&format!("{EVAL} rows.jsonl --model model --output out"), 1, "1 rows could not be used");
    work.check("eval --compare out --output both", 0, "1 rows are left out");

    for report in ["out/table.md", "out/report.html", "both/comparison.md", "both/comparison.html"] {
        assert!(
            fs::read_to_string(work.path(report)).unwrap().contains("rows.jsonl:3: no value for --label"),
            "{report}"
        );
    }
}

#[test]
fn the_results_of_another_run_are_not_replaced() {
    let work = Workdir::with_rows(grouped());
    work.run(&format!("{EVAL} rows.jsonl --model model --output results"));
    let before = (work.rows("results/scored.jsonl"), evaluation(&work, "results"));

    work.check(&format!("{EVAL} rows.jsonl --model other --output results"), 2, "choose another --output");
    assert_eq!((work.rows("results/scored.jsonl"), evaluation(&work, "results")), before);
}

#[test]
fn mistakes_are_named_before_a_model_is_loaded() {
    let work = Workdir::with_rows(grouped());
    work.write(
        "rated.jsonl",
        &jsonl([json!({"prompt": "a", "responses": ["b", "c"], "correct": [5, 1], "one": true})]),
    );
    let labelled = |label: Value| json!({"prompt": "a", "response": "b", "correct": label, "text": "wrong"});
    work.write("three.jsonl", &jsonl([1, 0, -1].map(Value::from).map(labelled)));
    for (line, problem) in [
        ("eval samples three.jsonl --label correct", "three.jsonl:3: --label correct needs true and false"),
        ("eval samples three.jsonl --label text", "but has a text"),
        ("eval samples rows.jsonl --label correct --group-by task", "no value for --group-by"),
        ("eval pairs rows.jsonl --group-by task", "only for `assay eval samples`"),
        ("eval samples rows.jsonl", "--label correct"),
        ("eval samples rows.jsonl --label right", "no column right"),
        ("eval samples rows.jsonl --label scores", "rename that column"),
        ("eval samples rows.jsonl --label id", "rename that column"),
        ("eval samples rated.jsonl --label correct", "1 and -1, but has 5"),
        ("eval samples rated.jsonl --label one", "each of 2 responses, but its number of values is 1"),
        ("eval pairs rows.jsonl --label correct", "only for `assay eval samples`"),
    ] {
        work.check(&format!("{line} --model ./absent"), 2, problem);
    }
}

#[test]
fn eval_pairs_refuses_samples_and_still_takes_scored_pairs() {
    let work = Workdir::with_rows(grouped());
    work.run("score model --input rows.jsonl --output plain.jsonl");
    work.run("score model --input rows.jsonl --with-input --output scored.jsonl");
    work.write("edited.jsonl", &jsonl(work.rows("scored.jsonl").split_off(1)));
    for source in ["rows.jsonl --model model", "--offline-scores plain.jsonl", "--offline-scores edited.jsonl"] {
        work.check(&format!("eval pairs {source}"), 2, "assay eval samples");
    }

    let work = Workdir::with_plain_pairs();
    work.run("score model --input rows.jsonl --output plain.jsonl");
    work.check("eval pairs --offline-scores plain.jsonl", 0, "Score");
}
