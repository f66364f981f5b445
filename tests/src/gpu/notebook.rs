//! Executes tests/gpu/report.ipynb with a small model on fake GPUs. The command is installed already.

use std::path::PathBuf;
use std::process::Command;

use protocol::{Precision, ScoreErrors};
use serde_json::{Value, json};
use tests::{golden, repo_root};

use super::fake::Machine;
use crate::support::assay;
use crate::support::tools::has_python;

/// Runs the cells in order. Like papermill, it replaces parameters after the cell with that tag.
const RUN_CELLS: &str = r#"
import json, sys
variables = {}
for cell in json.load(open(sys.argv[1]))["cells"]:
    if cell["cell_type"] == "code":
        print("NEXT CELL")
        exec("".join(cell["source"]), variables)
    if "parameters" in cell["metadata"].get("tags", []):
        variables.update(json.loads(sys.argv[2]))
"#;
/// Prints the notebook's verdict on each list of scores in bf16. The first list has those of the CPU.
const JUDGE_SCORES: &str = r#"
import json, statistics, sys
sources = ["".join(cell["source"]) for cell in json.load(open(sys.argv[1]))["cells"]]
exec(next(source for source in sources if "def judge" in source).partition("def compare")[0])
lists = json.loads(sys.argv[2])
for scores in lists:
    notes = []
    note = notes.append
    try:
        judge("bf16", scores, lists[0])
        print("warns" if "warning" in notes[-1] else "passes")
    except RuntimeError:
        print("fails")
"#;
const USER: &str = "some-user";
const KEY: &str = "not-a-real-key";

fn notebook() -> PathBuf {
    repo_root().join("tests/gpu/report.ipynb")
}

/// Returns the output of the last cell.
fn report(machine: &Machine, model: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let parameters =
        json!({ "ASSAY": assay::binary(), "MODEL": model, "SPEED_ROWS": 3, "SENTENCES": 2, "STEP_TOKENS": 256 });

    let mut command = Command::new("python3");
    // without installed packages, because a real torch cannot use the fake driver
    command.args(["-S", "-c", RUN_CELLS]).arg(notebook()).arg(parameters.to_string()).current_dir(folder.path());
    command.env("LOGNAME", USER).env("SOME_API_KEY", KEY).env("HF_HUB_OFFLINE", "1");
    machine.expect_success(command).rsplit("NEXT CELL").next().unwrap().to_owned()
}

mod full_depth {
    use super::*;

    #[test]
    fn the_notebook_passes_on_two_t4() {
        if !has_python() {
            return;
        }

        let report = report(&Machine::with_gpus(2).set("FAKE_CUDA_CAPABILITY", 7.5), golden("qwen3").to_str().unwrap());
        for step in ["assay check", "CPU", "one GPU in f32", "one GPU in f16", "two ranks in f16", "speed of Assay"] {
            assert!(report.contains(&format!("passed: {step}")), "{step}: {report}");
        }
        assert!(
            report.contains("Fake, sm_75") && report.contains("tokens/s") && !report.contains("FAILED"),
            "{report}"
        );
    }
}

#[test]
fn the_notebook_reports_failures_without_keys_and_user_names() {
    if !has_python() {
        return;
    }

    let report = report(&Machine::with_gpus(1).without_library("libcuda.so.1"), &format!("/models/{USER}/{KEY}"));
    for text in ["FAILED: assay check", "no NVIDIA driver", "FAILED: CPU", "/models/<removed>/<removed>"] {
        assert!(report.contains(text), "{text}: {report}");
    }
    assert!(!report.contains(USER) && !report.contains(KEY), "{report}");
}

#[test]
fn the_notebook_judges_bf16_like_known_answers() {
    if !has_python() {
        return;
    }

    let expected = [-16.0, -12.0, -8.0, -3.0, 1.0, 6.0, 11.0, 15.0];
    let mut lists = Vec::new();
    for shift in (0..100_u8).map(|step| f32::from(step) / 16.0) {
        lists.push(expected.map(|score| score + shift));
        lists.push(expected.map(|score| if score > 12.0 { score + shift } else { score }));
    }
    let verdicts = lists.iter().map(|found| match ScoreErrors::from_iter(expected.into_iter().zip(*found)) {
        errors if errors.is_usual(Precision::Bf16) => "passes\n",
        errors if errors.is_rounding() => "warns\n",
        _ => "fails\n",
    });

    let mut python = Command::new("python3");
    let output = python.args(["-c", JUDGE_SCORES]).arg(notebook()).arg(json!(lists).to_string()).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), String::from_iter(verdicts), "{output:?}");
}

#[test]
fn the_notebook_is_committed_without_outputs() {
    let notebook: Value = serde_json::from_slice(&std::fs::read(notebook()).unwrap()).unwrap();
    for cell in notebook["cells"].as_array().unwrap().iter().filter(|cell| cell["cell_type"] == "code") {
        assert!(cell["outputs"] == json!([]) && cell["execution_count"].is_null(), "{cell}");
    }
}
