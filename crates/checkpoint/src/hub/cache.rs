//! The folder of one repository in the cache, with the layout of Python's huggingface_hub: `blobs` by etag, `snapshots`
//! by commit, `refs` from revisions to commits.
//!
//! The cache may be read-only. Unchanged records are not written again, and a record that cannot be written causes a
//! warning.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use hf_hub::Repo;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::is_plain;
use crate::directory;

/// The folder of a repository.
pub(super) struct Folder(PathBuf);

/// The files of a commit: the part of Python's `trees/<commit>.json` that Assay needs.
#[derive(Deserialize)]
struct Tree {
    files: BTreeMap<String, IgnoredAny>,
}

// === impl Folder ===

impl Folder {
    pub(super) fn new(cache: &Path, repo: &Repo) -> Self {
        Self(cache.join(repo.folder_name()))
    }

    pub(super) fn snapshot(&self, commit: &str) -> PathBuf {
        self.0.join("snapshots").join(commit)
    }

    pub(super) fn blob(&self, etag: &str) -> PathBuf {
        self.0.join("blobs").join(etag)
    }

    /// Returns the file that Python's huggingface_hub locks while it downloads a blob.
    pub(super) fn lock(&self, etag: &str) -> PathBuf {
        let repository = self.0.file_name().unwrap_or_default();
        self.0.with_file_name(".locks").join(repository).join(format!("{etag}.lock"))
    }

    /// Returns the commit that is recorded for a revision.
    pub(super) fn recorded(&self, revision: &str) -> Option<String> {
        let commit = std::fs::read_to_string(self.0.join("refs").join(revision)).ok()?.trim().to_owned();
        is_plain(&commit).then_some(commit)
    }

    /// Records the commit of a revision.
    pub(super) fn record(&self, revision: &str, commit: &str) {
        if self.recorded(revision).as_deref() != Some(commit) {
            write(&self.0.join("refs").join(revision), commit);
        }
    }

    /// Returns the names of all files of a commit on the hub, if Assay or Python has recorded them.
    pub(super) fn names(&self, commit: &str) -> Option<Vec<String>> {
        if let Ok(text) = std::fs::read(self.names_file(commit))
            && let Ok(names) = serde_json::from_slice(&text)
        {
            return Some(names);
        }
        let text = std::fs::read(self.0.join("trees").join(format!("{commit}.json"))).ok()?;
        let tree: Tree = serde_json::from_slice(&text).ok()?;
        Some(tree.files.into_keys().filter(|file| directory::is_inside(file)).collect())
    }

    /// Records the names of all files of a commit on the hub.
    pub(super) fn record_names(&self, commit: &str, names: &[String]) {
        if self.names(commit).is_none() {
            write(&self.names_file(commit), &serde_json::json!(names).to_string());
        }
    }

    fn names_file(&self, commit: &str) -> PathBuf {
        self.0.join("names").join(format!("{commit}.json"))
    }
}

/// Writes a small file atomically: to a temporary file beside it, which is then renamed.
fn write(path: &Path, text: &str) {
    if let Err(error) = replace(path, text) {
        tracing::warn!(path = %path.display(), %error, "cannot write to the hub cache");
    }
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    static WRITES: AtomicU32 = AtomicU32::new(0);
    let beside = format!("tmp-{}-{}", std::process::id(), WRITES.fetch_add(1, Ordering::Relaxed));
    let beside = path.with_added_extension(beside);
    std::fs::create_dir_all(path.parent().unwrap_or(path))?;
    let written = std::fs::write(&beside, text).and_then(|()| std::fs::rename(&beside, path));
    if written.is_err() {
        // the temporary file has no use; the first error is the one to report
        let _ = std::fs::remove_file(&beside);
    }
    written
}
