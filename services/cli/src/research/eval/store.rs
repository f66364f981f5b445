//! Scores on disk: a header line, and one line for each comparison, written as soon as it is scored. A later run
//! continues the file.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use evaluate::{Benchmark, ScoredComparison, named};
use proto::v1::Model;
use records::{BadRow, BadRows, Row, Rows};
use serde::{Deserialize, Serialize};

use super::output::make;
use crate::research::InputFile;
use crate::resume::{difference, renew, whole_lines};

/// The origin of the scores: the first line of the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) benchmark: String,
    pub(super) data: Vec<InputFile>,
    /// Name of the model.
    pub(super) model: String,
    /// Fingerprint of everything else that determines the scores.
    pub(super) fingerprint: String,
    /// Number format of the model, if it ran in this process.
    pub(super) dtype: Option<String>,
    /// Handling of the BOS token in the first conversation. The template treats all conversations the same.
    pub(super) bos: String,
    /// Maximum tokens in a conversation, and the side on which longer ones are truncated.
    pub(super) max_length: u32,
    pub(super) truncate: String,
    pub(super) strict_special_tokens: bool,
}

/// The contents of a file of scores or results.
pub(super) struct Results {
    /// The path, as in the flag.
    pub(super) path: PathBuf,
    /// None for files of other tools.
    pub(super) header: Option<Header>,
    /// Name of the model.
    pub(super) name: String,
    pub(super) scored: Vec<ScoredComparison>,
    /// Published results without individual scores.
    pub(super) published: Vec<Row>,
    pub(super) bad: BadRows,
}

/// The scores of a run, in memory and optionally in a file.
pub(super) struct Store {
    /// None if the scores are kept only in memory.
    file: Option<(File, PathBuf)>,
    header: Option<Header>,
    /// Scores by the number of their comparison.
    pub(super) scored: BTreeMap<u64, ScoredComparison>,
}

/// Name of the file of scores in the output folder.
const SCORES: &str = "scores.jsonl";
/// Start of the header. A file that starts differently is not overwritten.
const START: &[u8] = b"{\"benchmark\":";

// === impl Results ===

impl Results {
    /// Reads a file, or the scores in a folder.
    pub(super) fn read(path: &Path) -> Result<Self> {
        let file = if path.is_dir() { path.join(SCORES) } else { path.to_owned() };
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let (scored, published, bad) = (Vec::new(), Vec::new(), BadRows::default());
        let mut results = Self { path: path.to_owned(), header: None, name, scored, published, bad };
        for row in Rows::open(&file)? {
            if let Err(row) = row?.and_then(|row| results.take(row)) {
                results.bad.add(row);
            }
        }
        // files of other tools have no numbers
        let uncounted = results.scored.iter_mut().zip(1..).filter(|(one, _)| one.number == 0);
        uncounted.for_each(|(one, number)| one.number = number);
        results.scored.sort_by_key(|one| one.number);
        Ok(results)
    }

    fn take(&mut self, row: Row) -> Result<(), BadRow> {
        let has_scores = row.columns().any(|column| column.starts_with("score"));
        if self.scored.is_empty() && row.written("fingerprint").is_some() {
            let header: Header = serde_json::from_str(row.text()).map_err(|error| row.bad(error.to_string()))?;
            self.name.clone_from(&header.model);
            self.header = Some(header);
        } else if row.written("model").is_some() && !has_scores {
            self.published.push(row);
        } else {
            self.scored.extend(ScoredComparison::read(&row)?);
            if let (None, Ok(Some(model))) = (&self.header, row.get("model")) {
                self.name = model;
            }
        }
        Ok(())
    }

    /// Returns the benchmark that the file names, if it does.
    pub(super) fn benchmark(&self) -> Option<&'static Benchmark> {
        named(&self.header.as_ref()?.benchmark)
    }

    /// Refuses scores of another benchmark.
    pub(super) fn check(&self, benchmark: &Benchmark) -> Result<()> {
        match self.benchmark().filter(|own| own.name != benchmark.name) {
            Some(own) => bail!("{} has scores for {}, not for {}", self.path.display(), own.title, benchmark.title),
            None => Ok(()),
        }
    }
}

// === impl Header ===

impl Header {
    /// True if the data is the same, even if the files have other names.
    pub(super) fn has_data_of(&self, other: &Self) -> bool {
        let hashes = |header: &Self| header.data.iter().map(|source| source.sha256.clone()).collect::<Vec<_>>();
        hashes(self) == hashes(other)
    }
}

// === impl Store ===

impl Store {
    /// Opens the scores in a folder and reads existing ones. Without a folder, scores are kept only in memory.
    pub(super) fn open(folder: Option<&Path>) -> Result<Self> {
        let Some(folder) = folder else { return Ok(Self { file: None, header: None, scored: BTreeMap::new() }) };
        make(folder)?;
        let path = folder.join(SCORES);
        let file = opened(&path).with_context(|| format!("cannot write {}", path.display()))?;
        let Results { header, scored, bad, .. } = Results::read(&path)?;
        if let Some(bad) = bad.first().first() {
            bail!("{bad}: name another --output");
        }
        if scored.is_empty() {
            // the header is written together with the first score
            file.set_len(0)?;
            return Ok(Self { file: Some((file, path)), header: None, scored: BTreeMap::new() });
        }
        let scored = scored.into_iter().map(|one| (one.number, one)).collect();
        Ok(Self { file: Some((file, path)), header, scored })
    }

    /// Accepts existing scores of a model that earlier kernels have computed.
    pub(super) fn renew(&mut self, model: &Model) {
        if let Some(before) = &mut self.header {
            renew(&mut before.fingerprint, &model.fingerprint, &model.earlier_fingerprints);
        }
    }

    /// Sets the origin of new scores. It must match that of existing ones; a fingerprint that is not known yet is
    /// accepted.
    pub(super) fn begin(&mut self, mut header: Header) -> Result<()> {
        if let Some(before) = &self.header {
            // files and models may be renamed, but their contents must be the same
            if header.has_data_of(before) {
                header.data.clone_from(&before.data);
            }
            if header.fingerprint.is_empty() {
                header.fingerprint.clone_from(&before.fingerprint);
            }
            // the fingerprint covers the number format, wherever the scores are computed
            header.dtype.clone_from(&before.dtype);
            header.model.clone_from(&before.model);
            if let Some((name, now, before)) = difference(&header, before)? {
                bail!("{name} is {now}, but was {before} for the existing scores: choose another --output");
            }
        }
        self.header = Some(header);
        Ok(())
    }

    /// Stores the scores of a comparison.
    pub(super) fn add(&mut self, scored: ScoredComparison, fingerprint: &str) -> Result<()> {
        let Some(mut header) = self.header.take() else { bail!("the origin of the scores is not set") };
        if self.scored.is_empty() {
            fingerprint.clone_into(&mut header.fingerprint);
            self.write(&header)?;
        }
        let known = &self.header.insert(header).fingerprint;
        ensure!(
            known == fingerprint,
            "a new score has fingerprint {fingerprint}, but the existing scores have {known}: they cannot be compared"
        );
        self.write(&scored)?;
        self.scored.insert(scored.number, scored);
        Ok(())
    }

    /// Returns the header and all scores.
    pub(super) fn close(self) -> (Option<Header>, BTreeMap<u64, ScoredComparison>) {
        (self.header, self.scored)
    }

    fn write(&mut self, line: &impl Serialize) -> Result<()> {
        let Some((file, path)) = &mut self.file else { return Ok(()) };
        let line = serde_json::to_string(line)? + "\n";
        file.write_all(line.as_bytes()).with_context(|| format!("cannot write {}", path.display()))
    }
}

/// Opens a file of scores for appending, locks it, and removes an incomplete last line.
fn opened(path: &Path) -> io::Result<File> {
    let mut file = OpenOptions::new().read(true).append(true).create(true).open(path)?;
    file.try_lock().map_err(|_| io::Error::other("another run is writing it"))?;
    let mut start = Vec::new();
    (&file).take(START.len() as u64).read_to_end(&mut start)?;
    if !START.starts_with(&start) {
        return Err(io::Error::other("it is not a score file of `assay eval`: choose another --output"));
    }
    file.rewind()?;
    let length = whole_lines(&file).map(|line| Ok(line?.len() as u64)).sum::<io::Result<u64>>()?;
    file.set_len(length)?;
    Ok(file)
}

#[cfg(test)]
mod tests;
