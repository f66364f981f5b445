//! Checks that the tests of one crate use the same build of its dependencies as the tests of the workspace.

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
