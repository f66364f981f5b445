//! Executes tests/gpu/report.ipynb with a small model on fake GPUs. The command is installed already.

use std::path::PathBuf;
use std::process::Command;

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
fn the_notebook_is_committed_without_outputs() {
    let notebook: Value = serde_json::from_slice(&std::fs::read(notebook()).unwrap()).unwrap();
    for cell in notebook["cells"].as_array().unwrap().iter().filter(|cell| cell["cell_type"] == "code") {
        assert!(cell["outputs"] == json!([]) && cell["execution_count"].is_null(), "{cell}");
    }
}
