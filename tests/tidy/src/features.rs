//! Checks the features of dependencies: all tests share one build of them, and none changes a score.

use std::collections::BTreeSet;
use std::process::Command;

use crate::{assert_no_problems, repo_root};

/// Returns each linked crate with its features, for a value of `CRATE`.
fn linked_crates(selection: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(repo_root().join("scripts/dev-cargo.sh"));
    cargo.args(["tree", "--edges", "no-build,no-proc-macro", "--prefix", "none", "--format", "{p} [{f}]"]);
    let output =
        cargo.env("CRATE", selection).env("CARGO_TERM_COLOR", "never").current_dir(repo_root()).output().unwrap();
    assert!(output.status.success(), "cargo tree: {}", String::from_utf8_lossy(&output.stderr));

    let tree = String::from_utf8(output.stdout).unwrap();
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn the_command_turns_on_the_features_of_the_whole_workspace() {
    let of_command = linked_crates("assay");
    assert!(of_command.len() > 100, "{of_command:?}");

    let remedy = "has more features in the workspace: add them to the dev-dependencies of services/cli";
    let problems: Vec<_> = of_command.difference(&linked_crates("")).map(|name| format!("{name} {remedy}")).collect();
    assert_no_problems(&problems);
}

/// With AVX-512, that feature changes the bits of DeBERTa in f32, and so its fingerprint. Other machines do not show it.
#[test]
fn nothing_turns_on_the_avx512_kernels_of_gemm() {
    let crates = linked_crates("");
    let gemm: Vec<_> = crates.iter().filter(|name| name.starts_with("gemm")).collect();
    assert!(!gemm.is_empty(), "{crates:?}");

    let has_avx512 = gemm.into_iter().filter(|name| name.contains("x86-v4"));
    let remedy =
        "would change the fingerprint of DeBERTa: `cargo tree --edges features --invert gemm` shows who asks for it";
    assert_no_problems(&Vec::from_iter(has_avx512.map(|name| format!("{name} {remedy}"))));
}
