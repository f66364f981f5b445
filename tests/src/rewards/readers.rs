//! Tests that stored scores name every reader that has made them, and that no cache outlives its reader.

use std::fs;

use reward::Readers;
use serde_json::{Value, json};
use tests::golden;

use crate::support::workdir::Workdir;

const SCORE: &str = "score --reward r.toml --input rows.jsonl --with-input --stats stats.json --output scored.jsonl";
const WARNING: &str = "several versions of the reader";

fn workdir() -> Workdir {
    let work =
        Workdir::with_rows((0..12).map(|row| json!({"prompt": format!("{row}?"), "chosen": "a", "rejected": "b"})));
    work.write("r.toml", &format!("model = '{}'", golden("gemma2-v4").display()));
    work
}

fn read(work: &Workdir, name: &str) -> String {
    fs::read_to_string(work.path(name)).unwrap()
}

/// Returns a header as reader 3 has written it.
fn of_older_reader(mut header: Value) -> String {
    header["reader"] = json!(3);
    header["reward"]["inputs"]["reader"] = json!("3");
    header.to_string()
}

#[test]
fn a_resumed_file_names_both_readers_and_is_not_skipped() {
    let work = workdir();
    work.run(&SCORE.replace("--with-input", ""));
    work.write("scored.jsonl.answers", &format!("{}\n", work.rows("scored.jsonl")[0]));
    work.write("scored.jsonl.answers.run", &of_older_reader(work.manifest("scored.jsonl")));

    // the header must be written again, and a failure must not lose it
    work.fail_without_room(SCORE);
    assert!(work.check(SCORE, 0, WARNING).contains("resuming"));
    assert_eq!(read(&work, "stats.json").parse::<Value>().unwrap()["readers"][0], 3);
    let commands = ["inspect scored.jsonl", "select best scored.jsonl --output best.jsonl"];
    for line in commands {
        assert!(work.check(line, 0, &format!(" 3 and {}\n", Readers::current())).contains(WARNING));
    }

    let skipping = format!("{SCORE} --skip-finished");
    work.check(&skipping, 0, "another version of the reader: scoring it again");
    work.check(&skipping, 0, "skipping it");
    for line in commands {
        assert!(!work.run(line).contains("3 and"));
    }
}

#[test]
fn an_evaluation_names_a_reader_once_that_has_added_a_score() {
    let work = workdir();
    let eval = "eval pairs rows.jsonl --reward r.toml --output out";
    work.run(eval);
    let fresh = work.rows("out/scores.jsonl");

    for (kept, readers) in [(12, "3".to_owned()), (5, format!("3 and {}", Readers::current()))] {
        let scores: String = fresh[1..=kept].iter().map(|line| line.to_string() + "\n").collect();
        work.write("out/scores.jsonl", &format!("{}\n{scores}", of_older_reader(fresh[0].clone())));

        work.check(eval, 0, WARNING);
        work.check("inspect out/scores.jsonl", 0, &format!("  {readers}\n"));
        assert_eq!(work.rows("out/scores.jsonl")[1..], fresh[1..]);
    }
    work.check("eval --compare out", 0, WARNING);
}

#[test]
fn an_evaluation_without_room_for_a_new_header_keeps_its_scores() {
    let work = workdir();
    let eval = "eval pairs rows.jsonl --reward r.toml --output out";
    work.run(eval);
    let fresh = work.rows("out/scores.jsonl");
    let stored = format!("{}\n{}\n", of_older_reader(fresh[0].clone()), fresh[1]);
    work.write("out/scores.jsonl", &stored);

    work.fail_without_room(eval);

    assert_eq!(read(&work, "out/scores.jsonl"), stored);
}

#[test]
fn fit_computes_the_features_of_another_reader_again() {
    let work = workdir();
    let fit = "fit --model other --pairs rows.jsonl --output out";
    work.run(fit);
    let fresh = read(&work, "out/features.jsonl");

    // a blank marks the cached features
    work.write("out/features.jsonl", &fresh.replacen('{', "{ ", 1));
    work.run(fit);
    assert!(read(&work, "out/features.jsonl") != fresh);

    let stats = "out/features.stats.json";
    work.write(stats, &of_older_reader(read(&work, stats).parse().unwrap()));
    work.run(fit);
    assert!(read(&work, "out/features.jsonl") == fresh);
}
