//! Several finished score files that are read as one, such as the parts of an input.

use std::collections::HashMap;
use std::path::PathBuf;

use super::header::ScoreHeader;
use super::manifest::{ScoreManifest, manifest_path};
use crate::error::{Error, Result};
use crate::part::InputPart;

/// A score file, with its header if a manifest has recorded it.
pub struct FinishedFile {
    /// The file.
    pub path: PathBuf,
    /// The origin of its scores.
    pub header: Option<ScoreHeader>,
}

/// Score files, with the parts of each input in the order of their rows.
pub struct ScoreSet {
    /// The files of each input.
    inputs: Vec<Vec<FinishedFile>>,
}

// === impl FinishedFile ===

impl FinishedFile {
    fn part(&self) -> InputPart {
        self.header.as_ref().and_then(|header| header.part).unwrap_or(InputPart::WHOLE)
    }

    fn required_header(&self) -> Result<&ScoreHeader> {
        let Some(header) = &self.header else {
            let manifest = manifest_path(&self.path);
            return Err(
                self.error(format!("is of unknown weights and columns: {} is missing or outdated", manifest.display()))
            );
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
    /// Reads the manifests of the files.
    pub fn open(paths: Vec<PathBuf>) -> Self {
        let mut inputs: Vec<Vec<FinishedFile>> = Vec::new();
        let mut positions = HashMap::new();
        for path in paths {
            let header = ScoreManifest::read(&path).map(|manifest| manifest.header);
            let position = match &header {
                Some(header) if !header.input_hashes.is_empty() => {
                    *positions.entry((header.input_hashes.clone(), header.columns.clone())).or_insert(inputs.len())
                }
                _ => inputs.len(),
            };
            if position == inputs.len() {
                inputs.push(Vec::new());
            }
            inputs[position].push(FinishedFile { path, header });
        }

        for parts in &mut inputs {
            parts.sort_by_key(FinishedFile::part);
        }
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
            return Err(file.error(format!("is part {} of an input, and {other} is {}", file.part(), previous.part())));
        }
    }

    let first = &files[0];
    for index in 0..first.part().count {
        let expected = InputPart { index, ..first.part() };
        if files.get(index as usize).map(FinishedFile::part) != Some(expected) {
            return Err(first.error(format!("is part {} of an input whose part {expected} is missing", first.part())));
        }
    }
    Ok(())
}
