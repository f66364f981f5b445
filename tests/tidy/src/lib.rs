//! Finds the source files of the repository. The tests of this crate check the rules for them that no linter knows.
//!
//! It depends on no crate of the product, so that `make tidy` takes seconds. `test_text.py` checks links and scripts.
#![allow(clippy::unwrap_used, reason = "a test panics on the first failure")]

#[cfg(test)]
mod crate_map;
#[cfg(test)]
mod features;
#[cfg(test)]
mod imports;
#[cfg(test)]
mod placement;
#[cfg(test)]
mod versions;

use std::fs;
use std::path::{Path, PathBuf};

fn repo_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap().to_owned()
}

fn relative(path: &Path, root: &Path) -> String {
    path.strip_prefix(root).unwrap_or(path).to_string_lossy().replace('\\', "/")
}

/// Returns the files that people wrote, with their paths from the root.
pub fn files() -> Vec<(String, PathBuf)> {
    let root = repo_root();
    let mut folders = vec![root.clone()];
    let mut found = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            let name = relative(&path, &root);

            let is_hidden =
                name.starts_with('.') && ![".ci", ".github", ".cargo"].iter().any(|own| name.starts_with(own));
            let is_generated =
                name == "target" || path.join("pyvenv.cfg").exists() || path.join("CACHEDIR.TAG").exists();
            let is_checkpoint = name.starts_with("tests/golden/") && path.is_dir();
            if is_hidden || is_generated || is_checkpoint {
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
pub fn assert_no_problems(found: &[String]) {
    assert!(found.is_empty(), "\n  {}\n", found.join("\n  "));
}
