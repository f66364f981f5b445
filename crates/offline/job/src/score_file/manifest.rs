//! The record of a finished score file, in `.<name>.done` beside it. It is hidden, because pyarrow and Spark read all
//! other files of a folder as data. Field names are a file format.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use conversation::Policy;
use serde::{Deserialize, Serialize};

use super::header::ScoreHeader;
use crate::error::Result;
use crate::part::RowRange;
use crate::stats::ScoreStats;

/// The origin and the totals of a finished score file.
#[derive(Debug, Serialize, Deserialize)]
pub struct ScoreManifest {
    /// Everything that has determined the scores.
    #[serde(flatten)]
    pub header: ScoreHeader,
    #[serde(flatten)]
    pub(super) run: FinishedRun,
    /// The policy to which the header's format refers, so that the rows can be read without its files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<Policy>,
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

/// The facts of a run that follow from its header, but need its input or its model. Earlier releases record none.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FinishedRun {
    /// The rows of the input that the file has, if it is a part.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rows: Option<RowRange>,
    /// True if every score only compares a response with the others of its row.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_relative_scores: bool,
    /// True if a row had several responses without a preference, so that their order means nothing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_unranked_rows: bool,
}

const EXTENSION: &str = "done";

impl ScoreManifest {
    /// Reads the manifest of a score file; `None` if it is missing, damaged, or describes other contents.
    pub(super) fn read(scores: &Path) -> Option<Self> {
        let manifest = Self::read_file(&manifest_path(scores))?;
        (records::sha256(scores).ok()? == manifest.sha256).then_some(manifest)
    }

    /// Finds the manifest of a score file with this hash, which may have had another name in its folder. Without one,
    /// returns that of earlier contents under its name.
    pub(super) fn find(scores: &Path, sha256: &str) -> Option<Self> {
        let path = manifest_path(scores);
        let own = Self::read_file(&path);
        if own.as_ref().is_some_and(|manifest| manifest.sha256 == sha256) {
            return own;
        }

        let neighbors = path.with_file_name("").read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
        let mut paths = Vec::from_iter(neighbors.filter(|path| is_manifest(path)));
        paths.sort();
        paths.iter().filter_map(|path| Self::read_file(path)).find(|manifest| manifest.sha256 == sha256).or(own)
    }

    fn read_file(path: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(path).ok()?).ok()
    }

    pub(super) fn write(&self, scores: &Path) -> Result<()> {
        let path = manifest_path(scores);
        let json = serde_json::to_string_pretty(self)? + "\n";
        Ok(records::Writer::replace(&path, &json)?)
    }
}

/// Returns the path of the manifest. That of a link is beside its target.
pub(super) fn manifest_path(scores: &Path) -> PathBuf {
    let scores = scores.canonicalize().unwrap_or_else(|_| scores.to_owned());
    let mut name = OsString::from(".");
    name.push(scores.file_name().unwrap_or_default());
    scores.with_file_name(name).with_added_extension(EXTENSION)
}

fn is_manifest(path: &Path) -> bool {
    let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    is_hidden && path.extension().is_some_and(|extension| extension == EXTENSION) && path.is_file()
}
