//! The scores of an evaluation on disk: a header line, and one line for each comparison, written as soon as it is
//! scored. A later run continues the file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use evaluate::ScoredComparison;
use job::{ChangedField, ResultStore};
use proto::v1::Model;
use records::{RowLocation, Unparsed};
use reward::Readers;
use serde::Serialize;

use super::output::create_folder;
use super::results::{Header, Results, SCORES_FILE};

/// Start of the header. A file that starts differently is not overwritten.
const HEADER_START: &[u8] = b"{\"benchmark\":";

/// The scores of earlier runs, before this run knows its own header.
#[derive(Default)]
pub(super) struct OpenedStore {
    /// `None` if the scores are kept only in memory.
    file: Option<ResultStore>,
    stored_header: Option<Header>,
    scored: BTreeMap<u64, ScoredComparison>,
}

/// The scores of a run, in memory and optionally in a file.
pub(super) struct ComparisonStore {
    /// `None` if the scores are kept only in memory.
    file: Option<ResultStore>,
    pub(super) header: Header,
    /// The readers that the header must name before another score is added.
    next_readers: Readers,
    shared_prompts: BTreeMap<u64, u64>,
    /// Scores by the number of their comparison.
    pub(super) scored: BTreeMap<u64, ScoredComparison>,
}

// === impl OpenedStore ===

impl OpenedStore {
    /// Reads the existing scores in a folder. Without a folder, scores are kept only in memory.
    pub(super) fn open(folder: Option<&Path>) -> Result<Self> {
        let Some(folder) = folder else { return Ok(Self::default()) };
        create_folder(folder)?;

        let path = folder.join(SCORES_FILE);
        let (mut file, results) = resume_file(&path).with_context(|| format!("cannot write {}", path.display()))?;
        if let Some(bad_row) = results.bad_rows.first().first() {
            bail!("{bad_row}: name another --output");
        }

        if results.scored.is_empty() {
            // the header is written together with the first score
            file.clear()?;
            return Ok(Self { file: Some(file), ..Self::default() });
        }

        let scored = results.scored.into_iter().map(|comparison| (comparison.number, comparison)).collect();
        Ok(Self { file: Some(file), stored_header: results.header, scored })
    }

    /// Accepts existing scores that earlier kernels have computed with the weights of `model`.
    pub(super) fn upgrade_fingerprint(&mut self, model: &Model) {
        if let Some(stored) = &mut self.stored_header {
            job::upgrade_fingerprint(&mut stored.fingerprint, &model.fingerprint, &model.earlier_fingerprints);
        }
    }

    /// Sets the header of this run. It must match that of existing scores; an unknown fingerprint matches any.
    ///
    /// `with_rubrics` are the numbers of the comparisons that have a rubric. Scores that may ignore it are removed.
    pub(super) fn begin(
        mut self,
        mut header: Header,
        with_rubrics: impl IntoIterator<Item = u64>,
    ) -> Result<ComparisonStore> {
        let own_readers = header.readers.clone();
        let mut may_ignore_rubrics = false;
        let mut lacks_unreadable = false;
        if let Some(stored) = &mut self.stored_header {
            may_ignore_rubrics = header.reads_row_rubrics && !stored.reads_row_rubrics;
            stored.reads_row_rubrics = header.reads_row_rubrics;
            stored.comparisons = header.comparisons;
            lacks_unreadable = stored.unreadable_after.is_empty() && !header.unreadable_after.is_empty();
            if lacks_unreadable {
                stored.unreadable_after.clone_from(&header.unreadable_after);
            }
            header.readers.clone_from(&stored.readers);

            // the releases that have recorded no reward did not normalize
            let normalize = header.reward.as_ref().and_then(|reward| reward.inputs().get("normalize"));
            if stored.reward.is_none() && normalize.is_some_and(|value| value == "true") {
                bail!("normalize is true, but the existing scores are raw: choose another --output");
            }

            // files and models may be renamed, but their contents must be the same
            if header.has_same_data(stored) {
                header.data.clone_from(&stored.data);
            }
            if stored.columns.is_none() && header.columns.take().is_some() {
                tracing::warn!(
                    "an older assay did not record the columns of the existing scores: they must be the same"
                );
            }
            header.model.clone_from(&stored.model);
            if header.fingerprint.is_empty() {
                header.fingerprint.clone_from(&stored.fingerprint);
            }
            // the fingerprint covers the number format, wherever the scores are computed
            header.dtype.clone_from(&stored.dtype);
            // it also covers the BOS rule, whose effect is unknown if an option refuses the first row
            header.bos.clone_from(&stored.bos);

            if let Some(ChangedField { name, current, stored }) = job::first_changed_field(&header, stored)? {
                bail!("{name} is {current}, but was {stored} for the existing scores: choose another --output");
            }
        }

        let next_readers = header.readers.clone();
        let mut store = ComparisonStore {
            file: self.file,
            header,
            next_readers,
            shared_prompts: BTreeMap::new(),
            scored: self.scored,
        };
        store.expect_readers(&own_readers);
        if may_ignore_rubrics {
            store.remove_outdated(with_rubrics)?;
        } else if lacks_unreadable {
            store.rewrite()?;
        }
        Ok(store)
    }
}

/// Opens a file of scores, and reads its complete lines.
fn resume_file(path: &Path) -> io::Result<(ResultStore, Results)> {
    let mut file = ResultStore::open(path)?;

    let mut start = Vec::new();
    File::open(path)?.take(HEADER_START.len() as u64).read_to_end(&mut start)?;
    if !HEADER_START.starts_with(&start) {
        return Err(io::Error::other("it is not a score file of `assay eval`: choose another --output"));
    }

    let name: Arc<str> = path.display().to_string().into();
    let mut results = Results::new(path);
    file.resume(|number, line| {
        let row = Unparsed::new(RowLocation { file: Arc::clone(&name), number }, line);
        if !row.is_blank() {
            results.add(row.parse());
        }
        Ok(())
    })?;

    Ok((file, results))
}

// === impl ComparisonStore ===

impl ComparisonStore {
    /// Takes the readers of the next scores. A run that adds no score leaves the file as it is.
    pub(super) fn expect_readers(&mut self, readers: &Readers) {
        self.next_readers.merge(readers);
        job::warn_of_mixed_readers(&self.next_readers);
    }

    /// Records which comparisons share a prompt, also for existing scores that lack this.
    pub(super) fn set_shared_prompts(&mut self, shared_prompts: BTreeMap<u64, u64>) -> job::Result<()> {
        self.shared_prompts = shared_prompts;
        let mut has_changed = false;
        for comparison in self.scored.values_mut() {
            let prompt_of = self.shared_prompts.get(&comparison.number).copied();
            has_changed |= std::mem::replace(&mut comparison.prompt_of, prompt_of) != prompt_of;
        }
        if has_changed { self.rewrite() } else { Ok(()) }
    }

    /// Removes the scores of these comparisons, and writes the file again with the header of this run.
    fn remove_outdated(&mut self, numbers: impl IntoIterator<Item = u64>) -> Result<()> {
        let removed = numbers.into_iter().filter_map(|number| self.scored.remove(&number)).count();
        if removed > 0 {
            tracing::warn!("an older assay may have ignored the rubrics of {removed} rows: they are scored again");
        }
        Ok(self.rewrite()?)
    }

    /// Writes the file again, because its first line has changed.
    fn rewrite(&mut self) -> job::Result<()> {
        let Some(file) = &mut self.file else { return Ok(()) };

        let mut lines = String::new();
        if !self.scored.is_empty() {
            lines = serde_json::to_string(&self.header)? + "\n";
        }
        for comparison in self.scored.values() {
            lines += &(serde_json::to_string(comparison)? + "\n");
        }
        file.replace(&lines)
    }

    /// Stores the scores of a comparison. The first one sets the fingerprint that all others must have.
    pub(super) fn add(&mut self, mut comparison: ScoredComparison, fingerprint: &str) -> job::Result<()> {
        if self.header.readers.merge(&self.next_readers) {
            self.rewrite()?;
        }
        if self.scored.is_empty() {
            fingerprint.clone_into(&mut self.header.fingerprint);
            write_line(self.file.as_mut(), &self.header)?;
        }
        if fingerprint != self.header.fingerprint {
            let stored = self.header.fingerprint.clone();
            return Err(job::Error::MixedFingerprints { new: fingerprint.to_owned(), stored });
        }

        comparison.prompt_of = self.shared_prompts.get(&comparison.number).copied();
        write_line(self.file.as_mut(), &comparison)?;
        self.scored.insert(comparison.number, comparison);
        Ok(())
    }
}

/// Writes a line at once, if there is a file.
fn write_line(file: Option<&mut ResultStore>, line: &impl Serialize) -> job::Result<()> {
    let Some(file) = file else { return Ok(()) };
    file.append(line).and_then(|()| file.flush()).map_err(job::Error::writing(file.path()))
}

#[cfg(test)]
mod tests;
