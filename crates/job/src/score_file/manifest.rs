//! The record of a finished score file, in `.<name>.done` beside it. It is hidden, because pyarrow and Spark read all
//! other files of a folder as data. Field names are a file format.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::header::ScoreHeader;
use crate::error::{Error, Result};
use crate::stats::ScoreStats;

/// The origin and the totals of a finished score file.
#[derive(Debug, Serialize, Deserialize)]
pub struct ScoreManifest {
    /// Everything that has determined the scores.
    #[serde(flatten)]
    pub header: ScoreHeader,
    /// The counts and times of the job.
    pub stats: ScoreStats,
    /// The error of the first conversation without a score.
    pub first_failure: Option<String>,
    pub(super) has_temporary_failure: bool,
    /// The number of tokens that the replicas held, if a conversation had more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) exceeded_length: Option<u32>,
    pub(super) with_input: bool,
    /// SHA-256 of the score file, which any program may have replaced since.
    pub(super) sha256: String,
}

impl ScoreManifest {
    /// Reads the manifest of a score file; `None` if it is missing, damaged, or describes other contents.
    pub(super) fn read(scores: &Path) -> Option<Self> {
        let manifest: Self = serde_json::from_slice(&fs::read(manifest_path(scores)).ok()?).ok()?;
        (records::sha256(scores).ok()? == manifest.sha256).then_some(manifest)
    }

    pub(super) fn write(&self, scores: &Path) -> Result<()> {
        let path = manifest_path(scores);
        fs::write(&path, serde_json::to_string_pretty(self)? + "\n").map_err(Error::writing(&path))
    }
}

/// Returns the path of the manifest. That of a link is beside its target.
pub(super) fn manifest_path(scores: &Path) -> PathBuf {
    let scores = scores.canonicalize().unwrap_or_else(|_| scores.to_owned());
    let mut name = OsString::from(".");
    name.push(scores.file_name().unwrap_or_default());
    scores.with_file_name(name).with_added_extension("done")
}
