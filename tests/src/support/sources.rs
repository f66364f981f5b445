//! Finds the source files of the repository, and reports their problems.

use std::fs;
use std::path::{Path, PathBuf};

use tests::{EOS_PAD, GOLDEN, MULTI_QUERY, golden, repo_root};

/// Returns the names and texts of all Rust files.
pub(crate) fn sources() -> Vec<(String, String)> {
    let rust = files().into_iter().filter(|(name, _)| name.ends_with(".rs"));
    rust.filter_map(|(name, path)| Some((name, fs::read_to_string(path).ok()?))).collect()
}

pub(crate) fn relative(path: &Path, root: &Path) -> String {
    path.strip_prefix(root).unwrap_or(path).to_string_lossy().replace('\\', "/")
}

/// Returns the files that people wrote, with their paths from the root.
pub(crate) fn files() -> Vec<(String, PathBuf)> {
    let root = repo_root();
    let mut folders = vec![root.clone()];
    let mut found = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            let name = relative(&path, &root);

            let is_hidden = name.starts_with('.') && !matches!(name.as_str(), ".ci" | ".github" | ".cargo");
            let is_generated =
                name == "target" || path.join("pyvenv.cfg").exists() || path.join("CACHEDIR.TAG").exists();
            let is_data = GOLDEN
                .iter()
                .chain([&EOS_PAD, &MULTI_QUERY, &"adapters", &"encoders"])
                .any(|checkpoint| path == golden(checkpoint));
            if is_hidden || is_generated || is_data {
                continue;
            }

            if path.is_dir() {
                folders.push(path);
            } else {
                found.push((name, path));
            }
        }
    }
    found
}

/// Fails the test with a list of the problems, if there are any.
#[track_caller]
pub(crate) fn assert_no_problems(found: &[String]) {
    assert!(found.is_empty(), "\n  {}\n", found.join("\n  "));
}
