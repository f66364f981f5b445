//! Measures the speed of `assay score` on this machine's CPU, as ratios that are comparable between machines: `make
//! bench`.
//!
//! A Gemma-2 model with random parameters is written to a temporary folder.
//! - The forward pass of each workload alternates with a loop of fused multiply-adds, so that both run under the same
//!   conditions. Its speed is reported as a share of that peak.
//! - The cost of adapters beside their base is measured, and the speed of small steps with weights of 16 bits.
//! - The same share is measured at the width of the 27B.
//! - The command's start-up time and memory are measured.
//!
//! `tests/benches/scripts/bench-peers.sh` compares the command with other programs.
#![allow(
    clippy::expect_used,
    clippy::print_stdout,
    reason = "a benchmark prints its results, and stops at the first error"
)]

mod adapters;
mod command;
mod formats;
mod forward;
mod wide;
mod workload;

use tests::random_model;

/// Number of threads for each program.
const THREADS: usize = 2;
/// Maximum tokens of a step.
const MAX_STEP_TOKENS: usize = 8192;

fn main() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let model = random_model::write(&folder.path().join("gemma2")).expect("a writable folder");

    println!(
        "\nGemma-2, hidden 1024, 8 layers, intermediate 4096, f32, {THREADS} threads, steps of {MAX_STEP_TOKENS} tokens"
    );
    let workloads = workload::all();
    forward::bench(&model, &workloads);
    adapters::bench(&model, &workloads[workload::RAGGED], &folder.path().join("adapters"));
    formats::bench(&model, &folder.path().join("formats"));
    wide::bench(&folder.path().join("wide"));
    command::bench(&model, &workloads, &folder.path().join("work"));
}
