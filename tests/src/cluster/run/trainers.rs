//! Passes batches of new rollouts to `trainers.py`, and compares its rewards with those of `assay score`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use fastrand::Rng;
use serde::Deserialize;
use serde_json::{Value, json};
use tests::{golden, repo_root};

use crate::cluster::processes::MODEL;
use crate::support::assay::{jsonl, score};

/// The process of all trainers.
pub(super) struct Trainers {
    process: Child,
    output: BufReader<ChildStdout>,
    /// The gateway that TRL's adapter has used last.
    pub(super) adapter_url: String,
}

/// The size of each trainer's part of a batch.
#[derive(Clone, Copy)]
pub(super) struct BatchSize {
    pub(super) rollouts: usize,
    /// Bytes that each response has beyond the tokens that are scored.
    pub(super) padding: usize,
}

/// A batch that is being scored.
pub(super) struct OpenBatch {
    /// The scores with the weights of the settings.
    expected: Vec<f32>,
}

#[derive(Deserialize)]
struct BatchResult {
    rewards: Vec<f32>,
    seconds: f64,
    adapter_url: String,
}

/// The trainers, and for each whether it sends rendered texts.
const TRAINERS: [(&str, bool); 6] = [
    ("trl", false),
    ("verl", false),
    ("slime", false),
    ("verl_route", true),
    ("openrlhf", true),
    ("llama_factory", true),
];
const MAX_LENGTH: &str = "48";

impl Trainers {
    pub(super) fn start(urls: &[String], key: &str, interpreter: &Path) -> Self {
        let mut python = Command::new(interpreter);
        python.arg(repo_root().join("tests/src/cluster/run/trainers.py")).arg(MAX_LENGTH).args(urls);
        python.env("PYTHONPATH", repo_root().join("clients/python/src"));
        python.env("ASSAY_API_KEY", key).env("no_proxy", "*");

        let mut process = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        Self { process, output, adapter_url: urls[0].clone() }
    }

    /// Starts a batch. Trainers that take only one address use `route_url`.
    pub(super) fn begin(&mut self, rng: &mut Rng, size: BatchSize, route_url: &str) -> OpenBatch {
        let mut parts = Vec::new();
        let mut all_rows = Vec::new();
        for (trainer, is_rendered) in TRAINERS {
            let rows: Vec<_> = (0..size.rollouts).map(|_| rollout(rng, size.padding, is_rendered)).collect();
            parts.push(json!([trainer, rows]));
            all_rows.extend(rows);
        }
        let flags = ["--max-length", MAX_LENGTH, "--truncate", "right", "--threads", "1"];
        let expected = score(&golden(MODEL), &flags, jsonl(all_rows)).all_scores();

        let line = jsonl([json!({ "route_url": route_url, "parts": parts })]);
        self.process.stdin.as_mut().unwrap().write_all(line.as_bytes()).unwrap();
        OpenBatch { expected }
    }

    /// Waits for the rewards, and returns their time. Each must be the expected score times one of the factors.
    pub(super) fn finish(&mut self, batch: &OpenBatch, factors: &[f32]) -> Duration {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        let result: BatchResult = serde_json::from_str(&line).expect("a trainer has failed: see its traceback above");

        assert_eq!(result.rewards.len(), batch.expected.len());
        for (index, (reward, expected)) in result.rewards.iter().zip(&batch.expected).enumerate() {
            let is_right = factors.iter().any(|factor| (factor * expected).to_bits() == reward.to_bits());
            let (trainer, _) = TRAINERS[index * TRAINERS.len() / batch.expected.len()];
            assert!(is_right, "{trainer} got {reward}, expected {expected} times one of {factors:?}");
        }
        self.adapter_url = result.adapter_url;
        Duration::from_secs_f64(result.seconds)
    }
}

impl Drop for Trainers {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn rollout(rng: &mut Rng, padding: usize, is_rendered: bool) -> Value {
    let prompt = format!("{}?", rng.u32(..1_000_000));
    let response = format!("{}{}", rng.u32(..), " the".repeat(padding / 4));
    if is_rendered {
        json!({ "text": format!("{prompt} {response}") })
    } else {
        json!({ "prompt": prompt, "response": response })
    }
}
