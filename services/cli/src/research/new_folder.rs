//! Removes the output folder of a command that has failed before it had a result. Results stay, so that a run can continue.

use std::fs::{self, File};
use std::io;
use std::path::Path;

/// Runs a command. If it creates `folder`, writes nothing to it and fails, the folder is removed.
pub(super) fn remove_after_failure<T, E>(folder: &Path, command: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    let is_new = folder.symlink_metadata().is_err();
    let result = command();
    if result.is_err() && is_new && is_unused(folder).unwrap_or(false) {
        // the command's error matters more than this one
        let _ = fs::remove_dir_all(folder);
    }
    result
}

/// Returns true if all files at or below a path are empty, and no other run has locked one.
fn is_unused(path: &Path) -> io::Result<bool> {
    let metadata = path.symlink_metadata()?;
    if !metadata.is_dir() {
        return Ok(metadata.is_file() && metadata.len() == 0 && File::open(path)?.try_lock().is_ok());
    }

    for entry in fs::read_dir(path)? {
        if !is_unused(&entry?.path())? {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_folder_without_results_is_removed() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("output");

        for (results, stays) in [("", false), ("a score", true), ("", true)] {
            let fail = || {
                fs::create_dir_all(folder.join("data")).unwrap();
                fs::write(folder.join("data/scores.jsonl"), results).unwrap();
                Err::<(), _>("failed")
            };
            assert_eq!(remove_after_failure(&folder, fail), Err("failed"));
            assert_eq!(folder.exists(), stays);
        }
    }
}
