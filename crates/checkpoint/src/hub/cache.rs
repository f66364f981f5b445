//! The folder of one repository in the cache, with the layout of Python's huggingface_hub: `blobs` by etag, `snapshots`
//! by commit, `refs` from revisions to commits.
//!
//! The cache may be read-only. Unchanged records are not written again, and a record that cannot be written causes a
//! warning.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::path::{Path, PathBuf};

use hf_hub::Repo;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::is_safe_name;
use crate::directory;

/// The folder of a repository.
pub(super) struct RepoCache(PathBuf);

/// The files of a commit: the part of Python's `trees/<commit>.json` that Assay needs.
#[derive(Deserialize)]
struct Tree {
    files: BTreeMap<String, IgnoredAny>,
}

// === impl Folder ===

impl RepoCache {
    pub(super) fn new(cache: &Path, repo: &Repo) -> Self {
        Self(cache.join(repo.folder_name()))
    }

    pub(super) fn snapshot_path(&self, commit: &str) -> PathBuf {
        self.0.join("snapshots").join(commit)
    }

    /// Returns the copies of a file in the snapshots of all commits.
    pub(super) fn copies(&self, file: &str) -> Vec<PathBuf> {
        let Ok(snapshots) = std::fs::read_dir(self.0.join("snapshots")) else { return Vec::new() };
        snapshots.flatten().map(|snapshot| snapshot.path().join(file)).filter(|path| path.is_file()).collect()
    }

    pub(super) fn blob_path(&self, etag: &str) -> PathBuf {
        self.0.join("blobs").join(etag)
    }

    /// Returns the file that Python's huggingface_hub locks while it downloads a blob.
    pub(super) fn python_lock_path(&self, etag: &str) -> PathBuf {
        let folder_name = self.0.file_name().unwrap_or_default();
        self.0.with_file_name(".locks").join(folder_name).join(format!("{etag}.lock"))
    }

    /// Returns the commit that is recorded for a revision.
    pub(super) fn recorded_commit(&self, revision: &str) -> Option<String> {
        let commit = std::fs::read_to_string(self.0.join("refs").join(revision)).ok()?.trim().to_owned();
        is_safe_name(&commit).then_some(commit)
    }

    /// Records the commit of a revision.
    pub(super) fn record_commit(&self, revision: &str, commit: &str) {
        if self.recorded_commit(revision).as_deref() != Some(commit) {
            write_record(&self.0.join("refs").join(revision), commit);
        }
    }

    /// Returns the names of all files of a commit on the hub, if Assay or Python has recorded them.
    pub(super) fn recorded_file_names(&self, commit: &str) -> Option<Vec<String>> {
        if let Ok(text) = std::fs::read(self.file_list_path(commit))
            && let Ok(names) = serde_json::from_slice(&text)
        {
            return Some(names);
        }

        let text = std::fs::read(self.0.join("trees").join(format!("{commit}.json"))).ok()?;
        let tree: Tree = serde_json::from_slice(&text).ok()?;
        Some(tree.files.into_keys().filter(|file| directory::stays_inside(file)).collect())
    }

    /// Records the names of all files of a commit on the hub.
    pub(super) fn record_file_names(&self, commit: &str, names: &[String]) {
        if self.recorded_file_names(commit).is_none() {
            write_record(&self.file_list_path(commit), &serde_json::json!(names).to_string());
        }
    }

    /// True if Python has recorded that a commit has no such file.
    pub(super) fn is_known_absent(&self, commit: &str, file: &str) -> bool {
        self.0.join(".no_exist").join(commit).join(file).exists()
    }

    fn file_list_path(&self, commit: &str) -> PathBuf {
        self.0.join("names").join(format!("{commit}.json"))
    }
}

/// Returns a new path beside `path`. It is random, because containers that share a cache have the same process ids.
pub(super) fn unique_path(path: &Path, extension: &str) -> PathBuf {
    path.with_added_extension(format!("{:016x}.{extension}", RandomState::new().hash_one(path)))
}

/// Writes a record of the cache, or warns that it cannot.
fn write_record(path: &Path, text: &str) {
    if let Err(error) = replace_atomically(path, text) {
        tracing::warn!(path = %path.display(), %error, "cannot write to the hub cache");
    }
}

/// Writes a small file atomically: to a temporary file beside it, which is then renamed.
fn replace_atomically(path: &Path, text: &str) -> io::Result<()> {
    let temporary = unique_path(path, "tmp");
    std::fs::create_dir_all(path.parent().unwrap_or(path))?;

    let written = std::fs::write(&temporary, text).and_then(|()| std::fs::rename(&temporary, path));
    if written.is_err() {
        // The first error is the one to report.
        let _ = std::fs::remove_file(&temporary);
    }
    written
}
