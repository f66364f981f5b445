//! Several finished score files that are read as one, such as the parts of an input.

use std::collections::HashMap;
use std::path::PathBuf;

use reward::Readers;

use super::header::ScoreHeader;
use super::manifest::{ScoreManifest, manifest_path};
use crate::error::{Error, Result};
use crate::part::{InputPart, RowRange};
use crate::resume::warn_of_mixed_readers;

/// A score file, with its manifest if that can be found.
pub struct FinishedFile {
    /// The file.
    pub path: PathBuf,
    /// The origin of its scores.
    pub manifest: Option<ScoreManifest>,
    /// True if the file has changed since the manifest was written.
    pub is_edited: bool,
}

/// Score files, with the parts of each input in the order of their rows.
pub struct ScoreSet {
    /// The files of each input.
    inputs: Vec<Vec<FinishedFile>>,
}

// === impl FinishedFile ===

impl FinishedFile {
    /// Finds the manifest of a file.
    pub fn open(path: PathBuf) -> Self {
        // hashing would consume a pipe
        if path.is_file()
            && let Ok(sha256) = records::sha256(&path)
            && let Some(manifest) = ScoreManifest::find(&path, &sha256)
        {
            return Self { path, is_edited: manifest.sha256 != sha256, manifest: Some(manifest) };
        }
        Self { path, manifest: None, is_edited: false }
    }

    /// Returns true if every score is known to compare a response only with the others of its row.
    pub fn has_relative_scores(&self) -> bool {
        self.manifest.as_ref().is_some_and(|manifest| manifest.run.has_relative_scores)
    }

    /// Returns true if it is known to have samples without preferences.
    pub fn has_unranked_rows(&self) -> bool {
        self.manifest.as_ref().is_some_and(|manifest| manifest.run.has_unranked_rows)
    }

    /// Returns the digest of the reward that has scored it, if that is known.
    pub fn reward_digest(&self) -> Option<&str> {
        let header = &self.manifest.as_ref()?.header;
        if header.fingerprint.is_empty() { None } else { Some(header.reward.as_ref()?.digest()) }
    }

    /// Returns the readers that are known to have written into it.
    pub fn readers(&self) -> Readers {
        self.manifest.as_ref().map(|manifest| manifest.header.all_readers()).unwrap_or_default()
    }

    /// Returns the header, if it describes the present contents.
    fn header(&self) -> Option<&ScoreHeader> {
        if self.is_edited { None } else { Some(&self.manifest.as_ref()?.header) }
    }

    fn part(&self) -> InputPart {
        self.header().and_then(|header| header.part).unwrap_or(InputPart::WHOLE)
    }

    fn rows(&self) -> Option<RowRange> {
        self.manifest.as_ref()?.run.rows
    }

    fn required_header(&self) -> Result<&ScoreHeader> {
        if self.is_edited {
            return Err(self.error("has changed since it was scored, so rows may be missing or repeated".to_owned()));
        }
        let Some(header) = self.header() else {
            let manifest = manifest_path(&self.path);
            return Err(self.error(format!("is of unknown weights and columns: {} is missing", manifest.display())));
        };
        if header.fingerprint.is_empty() {
            return Err(self.error("may have scores of several versions of a model".to_owned()));
        }
        Ok(header)
    }

    fn error(&self, problem: String) -> Error {
        Error::InconsistentSet { path: self.path.clone(), problem }
    }
}

// === impl ScoreSet ===

impl ScoreSet {
    /// Reads the manifests of the files, and warns if they name several readers.
    pub fn open(paths: Vec<PathBuf>) -> Self {
        let mut inputs: Vec<Vec<FinishedFile>> = Vec::new();
        let mut positions = HashMap::new();
        for path in paths {
            let file = FinishedFile::open(path);
            let position = match file.header() {
                Some(header) if !header.input_hashes.is_empty() => {
                    *positions.entry((header.input_hashes.clone(), header.columns.clone())).or_insert(inputs.len())
                }
                _ => inputs.len(),
            };
            if position == inputs.len() {
                inputs.push(Vec::new());
            }
            inputs[position].push(file);
        }

        for parts in &mut inputs {
            parts.sort_by_key(FinishedFile::part);
        }
        warn_of_mixed_readers(&inputs.iter().flatten().map(FinishedFile::readers).collect());
        Self { inputs }
    }

    /// Returns the files in order.
    pub fn files(&self) -> impl Iterator<Item = &FinishedFile> {
        self.inputs.iter().flatten()
    }

    /// Checks that all scores are comparable, and that each row of an input is there once.
    ///
    /// # Errors
    /// With the first file that does not fit.
    pub fn check(&self) -> Result<()> {
        let Some(first) = self.files().next() else { return Ok(()) };
        // a single file has no others to agree with
        if first.header().is_none() && self.files().count() == 1 {
            return Ok(());
        }

        let expected = first.required_header()?;
        for file in self.files().skip(1) {
            if let Some(field) = file.required_header()?.changed_scoring(expected)? {
                let first = first.path.display();
                return Err(
                    file.error(format!("has {} {}, but {first} has {}", field.name, field.current, field.stored))
                );
            }
        }
        self.inputs.iter().try_for_each(|parts| check_parts(parts))
    }
}

/// Checks the sorted parts of one input.
fn check_parts(files: &[FinishedFile]) -> Result<()> {
    for (previous, file) in files.iter().zip(&files[1..]) {
        if file.part() == previous.part() || file.part().count != previous.part().count {
            let other = previous.path.display();
            return Err(file.error(format!(
                "repeats rows: it is part {} of an input, and {other} is {}",
                file.part(),
                previous.part()
            )));
        }
    }

    let first = &files[0];
    for index in 0..first.part().count {
        let expected = InputPart { index, ..first.part() };
        if files.get(index as usize).map(FinishedFile::part) != Some(expected) {
            return Err(first.error(format!("is part {} of an input whose part {expected} is missing", first.part())));
        }
    }
    check_rows(files)
}

/// Checks that each part has its share of the same number of rows.
fn check_rows(files: &[FinishedFile]) -> Result<()> {
    let Some(total) = files.iter().filter_map(FinishedFile::rows).map(|rows| rows.total).max() else { return Ok(()) };
    for file in files {
        let expected = file.part().rows(total);
        if let Some(rows) = file.rows()
            && rows != expected
        {
            return Err(file.error(format!("has {rows}, but part {} is {expected}: score it again", file.part())));
        }
    }
    Ok(())
}
