//! Checks that all files name the versions of the workspace's `Cargo.toml`.

use std::fs;

use crate::{assert_no_problems, repo_root};

/// The version of the program, and of all crates of the workspace.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

#[test]
fn images_and_pages_name_the_version_of_the_program() {
    let named = [
        ("helm/assay/Chart.yaml", "appVersion: "),
        ("deploy/compose/compose.yaml", "ASSAY_IMAGE:-assay:"),
        ("docs/guide/kubernetes.md", "/assay:"),
        ("docs/guide/kubernetes.md", "/assay-cuda:"),
        ("docs/upgrade.md", "## To "),
        ("clients/python/src/assay_reward/__init__.py", "__version__ = \""),
    ];

    let missing = named.into_iter().filter(|(file, before)| {
        let text = fs::read_to_string(repo_root().join(file)).unwrap();
        !text.contains(&format!("{before}{VERSION}"))
    });
    assert_no_problems(
        &missing.map(|(file, before)| format!("{file}: expected {before:?} before {VERSION}")).collect::<Vec<_>>(),
    );
}
