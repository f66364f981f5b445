//! Measures prefixes that return in later calls: writes a model, and runs `reuse.py` with it.

use std::path::Path;
use std::process::Command;

use tests::random_model;

use crate::THREADS;
use crate::command::binary;

/// Prints the measurements. `folder` gets the model.
pub(crate) fn bench(folder: &Path) {
    let model = random_model::write_llama(folder).expect("a writable folder");

    let mut script = Command::new("python3");
    script.arg(tests::repo_root().join("tests/benches/score/reuse.py"));
    script.arg("--assay").arg(binary()).arg("--model").arg(&model.folder).args(["--threads", &THREADS.to_string()]);
    match std::env::var_os("VLLM") {
        Some(vllm) => _ = script.arg("--vllm").arg(vllm),
        None => println!("\nVLLM does not name the command of vLLM's build for CPUs: no comparison with it"),
    }
    assert!(script.status().expect("python3 runs").success());
}
