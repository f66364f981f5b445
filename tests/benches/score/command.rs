//! Measures the command as users run it: start-up time, memory, and a comparison with other programs.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tests::random_model::RandomCheckpoint;

use crate::workload::{EVEN, GROUPS, RAGGED, Workload};
use crate::{MAX_STEP_TOKENS, THREADS};

/// Prints the measurements, and those of Hugging Face if it is installed.
pub(crate) fn bench(gemma2: &RandomCheckpoint, qwen3_5: &RandomCheckpoint, workloads: &[Workload], scratch: &Path) {
    std::fs::create_dir_all(scratch).expect("a folder for the work");
    let files: Vec<PathBuf> =
        workloads.iter().enumerate().map(|(number, workload)| write_workload(scratch, number, workload)).collect();

    bench_start_up(gemma2, scratch);
    for tensor_parallel in [1, 2] {
        bench_memory(gemma2, &files, scratch, tensor_parallel);
    }

    if let Some(python) = python_with("torch, transformers") {
        println!("\n{:<48} {:>9} {:>13} {:>6}  largest difference", "tokens/s", "assay", "Hugging Face", "ratio");
        let inputs = [RAGGED, GROUPS].map(|number| (workloads[number].name, files[number].as_path()));
        for (name, model) in [("Gemma-2", gemma2), ("Qwen3.5", qwen3_5)] {
            compare_with_hugging_face(name, model, &inputs, scratch, &python);
        }
        println!("(aims: 1.4 independent, 2.4 groups)");
    }
    compare_with_onnx_runtime(gemma2, &files[EVEN], scratch);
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
    println!("\nstart to first score, 0.5 GB on disk: {:.2} s (promised 2 s)", seconds[2]);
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
    let embedding = 4.0 * (model.config.vocab * model.config.hidden * (tensor_parallel - 1)) as f64 / 1e6;
    println!(
        "most anonymous memory, {tensor_parallel} rank(s): {peak:.0} MB = weights {weights:.0} + {:.0} (promised {:.0})",
        peak - weights,
        400.0 + embedding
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

/// Alternates between the command and tests/golden/reference.py in batches of 8. Each input is a workload's name and
/// its file.
fn compare_with_hugging_face(
    name: &str,
    model: &RandomCheckpoint,
    inputs: &[(&str, &Path)],
    scratch: &Path,
    python: &str,
) {
    for (workload, file) in inputs {
        let mut races: Vec<Race> = (0..3).map(|_| race(model, python, file, scratch)).collect();
        races.sort_by(|a, b| (a.ours / a.theirs).total_cmp(&(b.ours / b.theirs)));
        let Race { ours, theirs, difference } = races[1];
        let title = format!("{name}, {workload}");
        println!("{title:<48} {ours:>9.0} {theirs:>13.0} {:>6.2}  {difference:.1e}", ours / theirs);
    }
}

/// Alternates between the command and ONNX Runtime, on input of a fixed shape.
fn compare_with_onnx_runtime(model: &RandomCheckpoint, input: &Path, scratch: &Path) {
    let Some(python) = python_with("torch, transformers, onnx, onnxscript, onnxruntime") else { return };
    let mut races: Vec<(f64, f64)> = (0..3)
        .map(|_| {
            let stats = scratch.join("stats.json");
            let status = assay(model, input, &scratch.join("ours.out")).arg("--stats").arg(&stats).status();
            assert!(status.expect("the command runs").success());
            let ours = parse_rate(&std::fs::read_to_string(&stats).expect("stats"));
            let mut theirs = Command::new(&python);
            theirs.arg(tests::repo_root().join("tests/benches/score/onnx_runtime.py"));
            theirs.args([Path::new("--model"), &model.folder, Path::new("--input"), input]);
            (ours, run_for_rate(theirs.args(["--threads", &THREADS.to_string()])))
        })
        .collect();

    races.sort_by(|(ours, theirs), (other_ours, other_theirs)| (ours / theirs).total_cmp(&(other_ours / other_theirs)));
    let (ours, theirs) = races[1];
    println!(
        "\n256 tokens each, 8 at a time, tokens/s: assay {ours:.0}, ONNX Runtime {theirs:.0}: {:.2} (promised 1.1)",
        ours / theirs
    );
}

/// Returns the Python to use if it has these modules; otherwise prints what is skipped.
fn python_with(modules: &str) -> Option<String> {
    let python = std::env::var("PYTHON").unwrap_or_else(|_| "python3".to_owned());
    let installed = Command::new(&python).args(["-c", &format!("import {modules}")]).stderr(Stdio::null()).status();
    if installed.is_ok_and(|status| status.success()) {
        return Some(python);
    }
    println!("\n{python} has not all of {modules}: no comparison with what needs them (PYTHON names another)");
    None
}

/// Runs a program and returns the rate from the last line of its standard error.
fn run_for_rate(program: &mut Command) -> f64 {
    let output = program.output().expect("python runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    parse_rate(stderr.lines().last().expect("figures"))
}

/// Tokens per second of both programs, and the largest difference of their scores.
struct Race {
    ours: f64,
    theirs: f64,
    difference: f64,
}

fn race(model: &RandomCheckpoint, python: &str, input: &Path, scratch: &Path) -> Race {
    let ours = scratch.join("ours.out");
    let theirs = scratch.join("theirs.out");
    let stats = scratch.join("stats.json");
    let status = assay(model, input, &ours).arg("--stats").arg(&stats).status().expect("the command runs");
    assert!(status.success());

    let mut reference = Command::new(python);
    reference.arg(tests::repo_root().join("tests/golden/reference.py")).args(["--threads", &THREADS.to_string()]);
    reference.args([Path::new("--model"), &model.folder, Path::new("--input"), input, Path::new("--output"), &theirs]);

    Race {
        ours: parse_rate(&std::fs::read_to_string(&stats).expect("stats")),
        theirs: run_for_rate(&mut reference),
        difference: largest_difference(&ours, &theirs),
    }
}

fn parse_rate(json: &str) -> f64 {
    serde_json::from_str::<Value>(json).expect("figures")["tokens_per_second"].as_f64().expect("a rate")
}

/// Returns the largest difference between the scores of two outputs, relative for scores above 1.
fn largest_difference(ours: &Path, theirs: &Path) -> f64 {
    let scores = |path: &Path| -> Vec<f64> {
        let text = std::fs::read_to_string(path).expect("an output");
        let row =
            |line: &str| serde_json::from_str::<Value>(line).expect("a line")["scores"][0].as_f64().expect("a score");
        text.lines().map(row).collect()
    };
    let pairs = scores(ours).into_iter().zip(scores(theirs));
    pairs.map(|(a, b)| (a - b).abs() / b.abs().max(1.0)).fold(0.0, f64::max)
}
