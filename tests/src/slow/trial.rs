//! Tests tests/gpu/run.py, the script for trials on a GPU: a complete run with tiny shapes on the CPU, and runs with
//! stub programs that fail, hang, or are interrupted.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tests::repo_root;

use crate::support::assay::{self, wait_until};
use crate::support::tools::has_python;

/// The stub's response to the command `device`, used by [`StubbedTrial::new`].
const DEVICE: &str = r#"device) echo '{"name": "a stub", "nccl": "none", "libraries": []}';;"#;
/// The stub's finding about an algorithm.
const ALGORITHM: &str = r#"{"dtype": "bf16", "algorithm": {"output": 8, "input": 4, "rows": 64, "place": 0, "made_of": [["id", 66]], "workspace": 0, "waves": 1, "refused": null, "bits": "1", "milliseconds": 2, "taken_for": [128, 8192]}}"#;
/// Prints a finding and then hangs.
const HANGING_GOLDEN: &str =
    r#"golden) echo '{"checkpoint": "qwen3", "dtype": "f32", "worst": 1e-6}'; echo $$ >"$0.pid"; sleep 1000;;"#;
/// Stubs of NVIDIA's tools, which are called with the program behind their options.
const SANITIZER: &str = "case $2 in
racecheck) echo '========= RACECHECK SUMMARY: 0 hazards displayed (0 errors, 0 warnings)';;
memcheck) echo '========= ERROR SUMMARY: 3 errors';; esac";
const NCU: &str = r#"echo '==PROF== Connected'; echo '"ID","Kernel Name","gpu__time_duration.sum"'; echo '"","","us"'
echo '"0","norm_bf16","71.5"'"#;

/// The script with stubs of the program and of tools.
struct StubbedTrial(TempDir);

// === impl StubbedTrial ===

impl StubbedTrial {
    /// Creates a stub from the arms of a shell's `case` statement about the program's command.
    fn new(arms: &[&str]) -> Self {
        let trial = Self(tempfile::tempdir().unwrap());
        trial.write_tool("gpu", &format!("case $1 in {DEVICE}\n{}\n*) ;; esac", arms.join("\n")));
        trial
    }

    fn write_tool(&self, name: &str, script: &str) {
        let file = self.0.path().join(name);
        std::fs::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = script();
        let path = format!("{}:/usr/bin:/bin", self.0.path().display());
        command.args(arguments).arg("--binary").arg(self.0.path().join("gpu")).arg("--out").arg(self.out());
        command.env("PATH", path).arg("--scratch").arg(self.0.path());
        command
    }

    fn out(&self) -> std::path::PathBuf {
        self.0.path().join("trial.json")
    }

    /// Returns the results written so far.
    fn results(&self) -> Value {
        std::fs::read_to_string(self.out()).map_or(Value::Null, |text| serde_json::from_str(&text).unwrap())
    }
}

fn script() -> Command {
    let mut command = Command::new("python3");
    command.arg("-B").arg(repo_root().join("tests/gpu/run.py"));
    command
}

fn all_output(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stderr), String::from_utf8_lossy(&output.stdout))
}

/// Returns the state of a part, and of all promises that begin with this name.
fn states<'a>(results: &'a Value, name: &str) -> Vec<&'a str> {
    let part = results["parts"][name]["state"].as_str();
    let promises = results["promises"].as_array().unwrap().iter();
    let matching = promises.filter(|promise| promise["promise"].as_str().unwrap().starts_with(name));
    part.into_iter().chain(matching.map(|promise| promise["state"].as_str().unwrap())).collect()
}

mod full_depth {
    use super::*;

    #[test]
    fn the_trial_on_a_gpu_runs_without_one() {
        if !has_python() {
            return;
        }

        let folder = tempfile::tempdir().unwrap();
        let out = folder.path().join("trial.json");
        let mut command = script();
        command.args(["A", "B", "--small", "--binary", env!("CARGO_BIN_EXE_gpu"), "--golden"]);
        command.arg(repo_root().join("tests/golden")).arg("--out").arg(&out).arg("--scratch").arg(folder.path());

        let output = command.output().unwrap();
        println!("{}", all_output(&output));
        assert!(output.status.success(), "{}", all_output(&output));

        let results: Value = serde_json::from_str(&std::fs::read_to_string(&out).unwrap()).unwrap();
        let promises = results["promises"].as_array().unwrap();
        let passed = promises.iter().filter(|promise| promise["state"] == "pass").count();
        // all promises except those about speed and Hugging Face: kernels, golden, bits, ranks, the hash, two loads
        assert_eq!(states(&results, "several ranks"), ["pass"]);
        assert_eq!(states(&results, "a language model"), ["pass", "skipped"]);
        assert!(passed >= 10, "only {passed} of {} promises were judged", promises.len());
    }
}

/// Without the inputs of a whole model, a golden checkpoint takes its place.
#[test]
fn runs_c_and_d_serve_a_model_on_the_cpu() {
    if !has_python() {
        return;
    }

    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().join("trial.json");
    let mut command = script();
    command.args(["C", "D", "--small", "--binary", env!("CARGO_BIN_EXE_gpu"), "--assay"]).arg(assay::binary());
    command.arg("--golden").arg(repo_root().join("tests/golden")).arg("--out").arg(&out);

    let output = command.arg("--scratch").arg(folder.path()).output().unwrap();
    assert!(output.status.success(), "{}", all_output(&output));

    let results: Value = serde_json::from_str(&std::fs::read_to_string(&out).unwrap()).unwrap();
    assert_eq!(states(&results, "the command scores"), ["pass"]);
    assert_eq!(states(&results, "two processes"), ["pass"]);
    // the error, the bits of a server and of a cluster; times mean nothing here
    assert_eq!(states(&results, "27b:"), ["pass", "pass", "pass", "skipped"]);
}

/// One part hangs and one fails. Their findings are kept, and the other parts still run.
#[test]
fn a_hung_or_failed_part_does_not_stop_the_other_parts() {
    if !has_python() {
        return;
    }

    let trial = StubbedTrial::new(&[
        r#"kernels) case "$*" in *--only*) ;; *) echo '{"check": "norm", "worst": 0, "largest": 1, "holds": true}'; sleep 1000;; esac;;"#,
        &format!("algorithms) echo '{ALGORITHM}'; echo 'the GPU is on fire' >&2; exit 3;;"),
        r#"speed) echo '{"step_tokens": 8192, "opened_in": 1.0}';;"#,
    ]);
    trial.write_tool("compute-sanitizer", SANITIZER);
    trial.write_tool("ncu", NCU);

    let output = trial.command(&["A", "--patience", "0.1"]).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", all_output(&output));

    let results = trial.results();
    assert_eq!(states(&results, "kernels"), ["stopped", "FAIL"], "{}", all_output(&output));
    assert_eq!(results["parts"]["kernels"]["lines"].as_array().unwrap().len(), 1);
    assert_eq!(states(&results, "algorithms"), ["failed"]);
    assert_eq!(results["parts"]["algorithms"]["problem"], "exit status 3: the GPU is on fire");
    assert_eq!(results["parts"]["algorithms"]["lines"][0]["dtype"], "bf16");
    for part in ["speed-main", "racecheck", "memcheck", "ncu"] {
        assert_eq!(results["parts"][part]["state"], "done", "{part}: {}", all_output(&output));
    }
    assert_eq!(states(&results, "compute-sanitizer finds no race"), ["pass"]);
    assert_eq!(states(&results, "compute-sanitizer finds no access"), ["FAIL"]);

    let table = String::from_utf8_lossy(&output.stdout);
    assert!(table.contains("norm_bf16") && table.contains("time 71.5 us"), "{table}");
    assert!(
        table.contains("bf16 [8, 4]: 1 suggested, 1 good, 1 kinds of bits; 2.000 ms, for 64 rows (id 66)"),
        "{table}"
    );
}

/// Terminates a run. Its findings, the table and the names of the remaining parts are written, and no child process is
/// left.
#[test]
fn a_terminated_run_keeps_its_findings() {
    if !has_python() {
        return;
    }

    let trial = StubbedTrial::new(&[HANGING_GOLDEN]);
    let running = trial.command(&["B"]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let has_finding = || !trial.results()["parts"]["golden"]["lines"][0].is_null();
    wait_until("a finding is written while a part runs", Duration::from_secs(60), has_finding);

    Command::new("kill").arg("-TERM").arg(running.id().to_string()).status().unwrap();
    let output = running.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{}", all_output(&output));

    let results = trial.results();
    assert_eq!(states(&results, "golden"), ["cut", "cut", "cut"], "{}", all_output(&output));
    assert_eq!(results["parts"]["golden"]["lines"][0]["worst"], 1e-6);

    let table = String::from_utf8_lossy(&output.stdout);
    for part in ["golden", "bits", "speed", "hugging-face", "load", "tp2", "full-step"] {
        assert!(table.contains(&format!("cut     {part} ")), "{part}: {table}");
    }

    let pid = std::fs::read_to_string(trial.0.path().join("gpu.pid")).unwrap();
    assert!(!Path::new("/proc").join(pid.trim()).exists(), "the part still runs");
}

/// A run without remaining time reports each skipped part, and another run adds to the same results.
#[test]
fn a_run_out_of_time_lists_the_skipped_parts() {
    if !has_python() {
        return;
    }

    let trial = StubbedTrial::new(&[
        HANGING_GOLDEN,
        r#"kernels) echo '{"check": "norm", "worst": 0, "largest": 1, "holds": true}';;"#,
    ]);
    let output = trial.command(&["--only", "kernels"]).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", all_output(&output));

    let output = trial.command(&["--only", "golden,bits", "--time", "3"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{}", all_output(&output));
    let results = trial.results();
    assert_eq!(results["parts"]["bits"]["problem"], "no time was left for it");
    let problem = results["parts"]["golden"]["problem"].as_str().unwrap();
    assert!(problem.starts_with("stopped after "), "{problem}");
    assert_eq!(states(&results, "kernels"), ["done", "pass"]);

    // the table can be printed again from the results
    let output = trial.command(&["--table"]).output().unwrap();
    let table = String::from_utf8_lossy(&output.stdout);
    assert!(table.contains("pass    kernels agree") && table.contains("cut     bits "), "{table}");
}
