//! Tests that `assay select`, `curate` and `train` keep a second run away from their output.

use std::fs::{self, File};
use std::io::Write as _;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use serde_json::json;

use crate::support::assay::{command, jsonl};
use crate::support::workdir::Workdir;

const OPEN_TIMEOUT: Duration = Duration::from_secs(120);

fn pairs() -> Workdir {
    let pair = |n| json!({"prompt": format!("{n} + 1?"), "chosen": "Right", "rejected": "Wrong", "scores": [1, 0]});
    Workdir::with_rows((0..8).map(pair))
}

/// Starts a command, and returns when it waits for its input, the named pipe `pipe.jsonl`.
fn start(work: &Workdir, line: &str) -> (Child, File) {
    let pipe = work.path("pipe.jsonl");
    let _ = fs::remove_file(&pipe);
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());

    let mut command = command(&Vec::from_iter(line.replace("INPUT", "pipe.jsonl").split_whitespace()));
    let child = command.current_dir(work.path("")).stdout(Stdio::null()).spawn().unwrap();
    let (sender, opened) = mpsc::channel();
    thread::spawn(move || sender.send(File::options().write(true).open(pipe).unwrap()));
    (child, opened.recv_timeout(OPEN_TIMEOUT).unwrap())
}

#[test]
fn a_refused_select_leaves_the_result_of_the_first_one_whole() {
    for output in ["out.jsonl", "out.csv", "out.parquet"] {
        let work = pairs();
        let (mut first, mut pipe) = start(&work, &format!("select pairs INPUT --unchecked --output {output}"));
        work.check(
            &format!("select best rows.jsonl --output {output}"),
            2,
            &format!("another run is writing {output}"),
        );
        work.check(
            &format!("score model --input rows.jsonl --with-input --output {output}"),
            2,
            "another run is writing",
        );
        work.run("select best rows.jsonl --output beside.jsonl");

        pipe.write_all(jsonl(work.rows("rows.jsonl")).as_bytes()).unwrap();
        drop(pipe);
        assert!(first.wait().unwrap().success());
        assert_eq!(work.rows(output).iter().filter(|row| row.get("chosen").is_some()).count(), 8);
        assert!(!work.path(&format!(".{output}.lock")).exists());
    }
}

#[test]
fn score_cannot_replace_the_scores_of_a_running_evaluation() {
    let work = pairs();
    let (mut evaluation, _pipe) = start(&work, "eval pairs --offline-scores INPUT --output out");
    work.check("score model --input rows.jsonl --output out/scores.jsonl", 2, "another run is writing");
    evaluation.kill().unwrap();
    evaluation.wait().unwrap();
}

#[test]
fn a_run_keeps_others_away_until_it_is_killed() {
    for line in [
        "select pairs INPUT --output out",
        "curate INPUT.toml --output out",
        "score model --input INPUT --output out --threads 1",
        "decontaminate INPUT --against rows.jsonl --output out",
        "recipe export trl --model model --pairs INPUT --output out",
        "train model --pairs INPUT --output out --layers 1 --held-out 0.3 --threads 1",
    ] {
        let work = pairs();
        for file in ["pipe.jsonl", "rows.jsonl"] {
            work.write(
                &format!("{file}.toml"),
                &format!("[[sources]]\nname = 'a'\nform = 'pairs'\nfiles = ['{file}']"),
            );
        }
        let (mut first, _pipe) = start(&work, line);
        let second = line.replace("INPUT", "rows.jsonl");
        // a refused run must not remove the lock
        for _ in 0..2 {
            work.check(&second, 2, "another run is writing out");
        }

        first.kill().unwrap();
        first.wait().unwrap();
        work.run(&second);
    }
}
