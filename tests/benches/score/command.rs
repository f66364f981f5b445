//! Measures the command as users run it: start-up time and memory.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use serde_json::json;
use tests::random_model::RandomCheckpoint;

use crate::workload::Workload;
use crate::{MAX_STEP_TOKENS, THREADS};

/// Prints the measurements.
pub(crate) fn bench(gemma2: &RandomCheckpoint, workloads: &[Workload], scratch: &Path) {
    std::fs::create_dir_all(scratch).expect("a folder for the work");
    let files: Vec<PathBuf> =
        workloads.iter().enumerate().map(|(number, workload)| write_workload(scratch, number, workload)).collect();

    bench_start_up(gemma2, scratch);
    for tensor_parallel in [1, 2] {
        bench_memory(gemma2, &files, scratch, tensor_parallel);
    }
}

fn write_workload(scratch: &Path, number: usize, workload: &Workload) -> PathBuf {
    let path = scratch.join(format!("{number}.jsonl"));
    let lines = workload.sequences.iter().map(|ids| json!({"input_ids": &ids[..]}).to_string() + "\n");
    std::fs::write(&path, lines.collect::<String>()).expect("a writable folder");
    path
}

/// Returns the release build of the command, which is in the same target folder.
pub(crate) fn binary() -> PathBuf {
    let bench = std::env::current_exe().expect("a path");
    bench.ancestors().nth(2).expect("the target folder").join("assay")
}

/// Returns a command that scores a file. The prefix cache is off, so that its pool does not count as a step's memory.
fn assay(model: &RandomCheckpoint, input: &Path, output: &Path) -> Command {
    let mut command = Command::new(binary());
    command.args(["score", "--threads", &THREADS.to_string(), "--max-batch-tokens", &MAX_STEP_TOKENS.to_string()]);
    command.args(["--prefix-cache", "0"]);
    command.args([Path::new("--model"), &model.folder, Path::new("--input"), input, Path::new("--output"), output]);
    command
}

/// Measures the time from the start of the process to the score of a conversation of 16 tokens.
fn bench_start_up(model: &RandomCheckpoint, scratch: &Path) {
    let input = scratch.join("short.jsonl");
    let output = scratch.join("short.out");
    let ids: Vec<u32> = (300..316).collect();
    std::fs::write(&input, json!({ "input_ids": ids }).to_string()).expect("a writable folder");

    let mut seconds: Vec<f64> = (0..5)
        .map(|_| {
            let start = Instant::now();
            let status = assay(model, &input, &output).status().expect("the command runs");
            assert!(status.success());
            start.elapsed().as_secs_f64()
        })
        .collect();

    seconds.sort_by(f64::total_cmp);
    println!("\nstart to first score, 0.5 GB on disk: {:.2} s", seconds[2]);
}

/// Samples the peak of anonymous memory while all workloads are scored (Linux only).
fn bench_memory(model: &RandomCheckpoint, files: &[PathBuf], scratch: &Path, tensor_parallel: usize) {
    if !cfg!(target_os = "linux") {
        return;
    }

    let input = scratch.join("all.jsonl");
    let lines: String = files.iter().map(|file| std::fs::read_to_string(file).expect("just written")).collect();
    std::fs::write(&input, lines).expect("a writable folder");

    let mut command = assay(model, &input, &scratch.join("all.out"));
    let mut child =
        command.args(["--tensor-parallel", &tensor_parallel.to_string()]).spawn().expect("the command runs");
    let peak = peak_anonymous(&mut child) as f64 / 1e6;

    let weights = 4.0 * model.config.parameters() as f64 / 1e6;
    println!(
        "most anonymous memory, {tensor_parallel} rank(s): {peak:.0} MB = weights {weights:.0} + {:.0}",
        peak - weights,
    );
}

fn peak_anonymous(child: &mut Child) -> u64 {
    let status = format!("/proc/{}/status", child.id());
    let mut peak = 0;
    while child.try_wait().expect("a child").is_none() {
        let text = std::fs::read_to_string(&status).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix("RssAnon:"));
        let kilobytes: u64 = line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(0);
        peak = peak.max(kilobytes * 1024);
        std::thread::sleep(Duration::from_millis(5));
    }
    peak
}
