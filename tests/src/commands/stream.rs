//! Tests `assay score` on pipes: results are written while the input goes on, memory does not grow with the input, and
//! a closed output ends the run.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::{command, golden_rows, jsonl, token_ids};

const MODEL: &str = "qwen3";

/// Timeout for a line.
const LINE_TIMEOUT: Duration = Duration::from_secs(60);

/// A run on pipes. It is killed when it is dropped.
struct Pipe(Child);

impl Drop for Pipe {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn spawn(flags: &[&str]) -> Pipe {
    let model = golden(MODEL);
    let mut arguments = vec!["score", "--model", model.to_str().unwrap()];
    arguments.extend_from_slice(flags);
    Pipe(command(&arguments).spawn().unwrap())
}

/// Returns the lines of an output as they arrive, so that a test can stop waiting.
fn lines(output: ChildStdout) -> Receiver<Value> {
    let (sender, lines) = channel();
    std::thread::spawn(move || {
        for line in BufReader::new(output).lines() {
            let line = serde_json::from_str(&line.unwrap()).unwrap();
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    lines
}

#[test]
fn each_line_is_answered_while_the_input_pipe_stays_open() {
    let mut pipe = spawn(&[]);
    let mut input = pipe.0.stdin.take().unwrap();
    let answers = lines(pipe.0.stdout.take().unwrap());

    for (id, row) in golden_rows(MODEL).iter().enumerate() {
        input.write_all(jsonl([json!({ "id": id, "input_ids": token_ids(row) })]).as_bytes()).unwrap();
        let answer = answers.recv_timeout(LINE_TIMEOUT).expect("an answer while the pipe is open");
        assert_eq!((&answer["id"], &answer["status"]), (&json!(id), &json!(["ok"])));
    }

    input.write_all(b"nope\n").unwrap();
    assert_eq!(answers.recv_timeout(LINE_TIMEOUT).unwrap()["status"], json!(["invalid"]));
    drop(input);
    assert_eq!(pipe.0.wait().unwrap().code(), Some(1));
}

#[test]
fn answers_come_while_a_slow_input_goes_on() {
    /// Fewer lines than may be in flight, because a full window would also end the wait for more.
    const MAX_LINES: usize = 1000;
    let rows = golden_rows(MODEL);
    let long: Vec<Vec<u32>> = rows.iter().map(token_ids).filter(|ids| ids.len() > 600).collect();
    let mut pipe = spawn(&[]);
    let mut input = pipe.0.stdin.take().unwrap();
    let answers = lines(pipe.0.stdout.take().unwrap());

    // duplicates add no tokens to a step, so it never becomes full
    let line = jsonl([json!({ "input_ids": long[0] })]);
    let mut written = 0;
    let first = loop {
        assert!(written < MAX_LINES, "no answer has come");
        input.write_all(line.as_bytes()).unwrap();
        written += 1;
        if let Ok(answer) = answers.recv_timeout(Duration::from_millis(10)) {
            break answer;
        }
    };
    drop(input);

    assert_eq!(first["tokens"], json!([long[0].len()]));
    assert_eq!(answers.iter().filter(|answer| *answer == first).count(), written - 1);
    assert_eq!(pipe.0.wait().unwrap().code(), Some(0));
}

#[test]
fn an_output_that_is_closed_ends_the_call_without_a_panic() {
    let mut pipe = spawn(&[]);
    let mut input = pipe.0.stdin.take().unwrap();
    let mut output = BufReader::new(pipe.0.stdout.take().unwrap());
    let line = jsonl([json!({ "prompt": "hello", "response": "hello" })]);
    let writer = std::thread::spawn(move || while input.write_all(line.as_bytes()).is_ok() {});

    let mut first = String::new();
    output.read_line(&mut first).unwrap();
    assert!(first.contains("\"ok\""), "{first}");

    drop(output);
    let stderr = std::io::read_to_string(pipe.0.stderr.take().unwrap()).unwrap();
    assert_eq!(pipe.0.wait().unwrap().code(), Some(1), "{stderr}");
    assert_eq!(stderr, "", "whoever closed it knows");
    writer.join().unwrap();
}

/// Scores a file and returns the peak memory in KiB, and the output.
#[cfg(target_os = "linux")]
fn peak_memory(input: &str) -> (u64, String) {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    std::fs::write(path("input"), input).unwrap();
    let flags =
        ["--input", &path("input"), "--output", &path("output"), "--max-batch-tokens", "2048", "--threads", "2"];
    let mut pipe = spawn(&flags);

    let status = format!("/proc/{}/status", pipe.0.id());
    let mut peak = 0;
    let code = loop {
        let status = std::fs::read_to_string(&status).unwrap_or_default();
        let seen =
            status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok());
        peak = peak.max(seen.unwrap_or(0));
        match pipe.0.try_wait().unwrap() {
            Some(exit) => break exit.code(),
            None => std::thread::sleep(Duration::from_millis(1)),
        }
    };

    assert!(matches!(code, Some(0 | 1)), "{code:?}");
    (peak, std::fs::read_to_string(path("output")).unwrap())
}

#[cfg(target_os = "linux")]
mod slow {
    use super::*;

    #[test]
    fn memory_does_not_grow_with_the_input() {
        const LINES: usize = 125;
        const INVALID_LINES: usize = 200_000;
        const MAX_GROWTH_KIB: u64 = 30 << 10;
        let peak = |input: &str, lines: usize| {
            let (peak, output) = peak_memory(input);
            assert_eq!(output.lines().count(), lines);
            peak
        };

        // large lines that are fast to compute: six tokens, and a long additional field
        let note = "x".repeat(32 << 10);
        let line = |i: usize| json!({ "id": i, "input_ids": [1, 2, i % 700, i / 700, 3, 4], "note": note });
        let small = peak(&jsonl((0..LINES).map(line)), LINES);
        let large = peak(&jsonl((0..20 * LINES).map(line)), 20 * LINES);
        assert!(small > 1 << 10, "a peak of {small} KiB cannot be");
        assert!(large < small + MAX_GROWTH_KIB, "{small} KiB for {LINES} lines, {large} KiB for 20 times as many");

        if fuzz::Depth::from_env() == fuzz::Depth::Quick {
            return;
        }

        // lines that need no step wait for an earlier one that does
        let invalid = format!("{}{}", jsonl([line(0)]), "nope\n".repeat(INVALID_LINES));
        let invalid = peak(&invalid, INVALID_LINES + 1);
        assert!(
            invalid < small + MAX_GROWTH_KIB,
            "{small} KiB for {LINES} lines, {invalid} KiB for many that cannot be read"
        );
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_line_of_twenty_megabytes_takes_little_memory() {
    let words = "many words that are as good as others, ";
    let line = |bytes: usize| json!({ "text": words.repeat(bytes / words.len()) });

    let (peak, output) = peak_memory(&jsonl([20_000_000, 40].map(line)));
    let lines: Vec<&str> = output.lines().collect();
    assert!(lines.len() == 2 && lines[0].contains("too_long") && lines[1].contains("\"ok\""), "{output}");
    assert!(peak > 20 << 10 && peak < 390 << 10, "{peak} KiB");
}
