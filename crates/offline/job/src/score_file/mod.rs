//! The output of `assay score`: one line for each row of the input, in the same order.
//!
//! While the file grows, a sidecar file has the [`ScoreHeader`] of its run. A run with the same header continues after
//! the last complete line, once it has [retried](retry) the temporary failures. An output that cannot grow line by line,
//! such as Parquet or CSV, is made from a temporary file `<output>.answers` at the end. A
//! [`ScoreManifest`] describes the finished file.

mod export;
mod findings;
mod header;
mod line;
mod manifest;
mod reader;
mod results;
mod retry;
mod scored;
mod set;
mod totals;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::v1::Output;
use records::Writer;
use reward::Readers;

pub use self::export::JoinedInput;
pub use self::findings::{Finding, Findings, Occurrences};
pub use self::header::{ScoreHeader, ScoreSettings};
use self::line::OutputLine;
pub use self::manifest::{FinishedRun, ScoreManifest};
pub use self::reader::{ScoreLine, ScoreLines};
pub use self::results::{RowResults, is_reserved_name};
use self::retry::Retry;
pub use self::scored::{ScoredFile, StoredRow};
pub use self::set::{FinishedFile, ScoreSet};
use self::totals::{RunTotals, StoredCounts};
use crate::error::{Error, Result};
use crate::input::InputRow;
use crate::part::RowRange;
use crate::resume::{first_changed_field, warn_of_mixed_readers};
use crate::row::ScoredRow;
use crate::scoring::RowSink;
use crate::stats::ScoreStats;
use crate::store::{ResultStore, read_sidecar, sidecar_path};

/// A file of scores or features that is being written.
pub struct ScoreFile {
    /// The path of the complete output.
    path: PathBuf,
    /// The lines so far: the output itself, or a temporary file beside it.
    store: ResultStore,
    with_input: bool,
    kind: Output,
    /// The start of a run that replaces an existing output, until it has a score.
    postponed: Option<PostponedStart>,
    /// The lines of an interrupted run that are scored again, until the last of them is.
    retry: Option<Retry>,
    /// The lines of that run that stay.
    resumed: RunTotals,
    /// The lines of this run.
    written: RunTotals,
    /// The readers of both.
    readers: Readers,
    /// The findings of both. Set their fallback reward and ranges before [`begin`](Self::begin).
    pub findings: Findings,
}

/// The header and the lines of a run that has changed no file yet.
struct PostponedStart {
    header: Option<ScoreHeader>,
    lines: Vec<u8>,
}

/// Maximum size of these lines. A run with more replaces the output although it has no score.
const MAX_POSTPONED_BYTES: usize = 16 << 20;

// === impl ScoreFile ===

impl ScoreFile {
    /// Opens a file, whose extension sets its format. Existing contents are not changed before [`begin`](Self::begin).
    /// `with_input` tells if [`finish`](Self::finish) will get the files of the input.
    ///
    /// # Errors
    /// If the file cannot be opened for writing.
    pub fn open(path: &Path, kind: Output, with_input: bool) -> Result<Self> {
        let store_path = store_path(path, with_input);
        let store = ResultStore::open(&store_path).map_err(Error::writing(&store_path))?;

        Ok(Self::new(path, store, kind, with_input))
    }

    /// Returns the hashes of the input files of the interrupted run that [`begin`](Self::begin) would continue, if any.
    pub fn interrupted_inputs(path: &Path, with_input: bool) -> Vec<String> {
        let header = interrupted_header(&store_path(path, with_input));
        header.ok().flatten().map(|header| header.input_hashes).unwrap_or_default()
    }

    /// Creates an output that only appends to an open file, such as standard output.
    pub fn from_stream(name: &Path, stream: File, kind: Output) -> Self {
        Self::new(name, ResultStore::from_stream(name, stream), kind, false)
    }

    fn new(path: &Path, store: ResultStore, kind: Output, with_input: bool) -> Self {
        Self {
            path: path.to_owned(),
            store,
            with_input,
            kind,
            postponed: None,
            retry: None,
            resumed: RunTotals::default(),
            written: RunTotals::default(),
            readers: Readers::default(),
            findings: Findings::default(),
        }
    }

    /// Applies `escape` to each line if the output is a terminal. Ids and errors quote the text of rows.
    pub fn escape_on_terminal(&mut self, escape: fn(&str) -> String) {
        self.store.escape_on_terminal(escape);
    }

    /// Returns false for a stream, a pipe or a device. These need no [`begin`](Self::begin).
    pub fn is_resumable(&self) -> bool {
        self.store.is_resumable()
    }

    /// Keeps the lines of an interrupted run with the same header. Any other contents stay until the first score.
    ///
    /// A run without a header neither resumes nor can be resumed. `earlier_fingerprints` are those that earlier releases
    /// gave to the same weights.
    ///
    /// # Errors
    /// If an interrupted run has another header or damaged lines.
    pub fn begin(&mut self, header: Option<&ScoreHeader>, earlier_fingerprints: &[String]) -> Result<()> {
        if let Some(header) = header
            && let Some(stored_header) = interrupted_header(self.store.path())?
        {
            let is_upgraded = stored_header.fingerprint != header.fingerprint
                || (stored_header.reward.is_none() && header.reward.is_some());
            self.readers = stored_header.all_readers();
            if let Some(setting) = header.changed_setting(stored_header, earlier_fingerprints)? {
                return Err(Error::OtherSettings { path: self.store.path().to_owned(), setting });
            }
            let has_new_reader = self.readers.merge(&header.readers);
            if is_upgraded || has_new_reader {
                self.write_sidecar(header.clone())?;
            }
            warn_of_mixed_readers(&self.readers);
            return self.resume();
        }

        self.readers = header.map(|header| header.readers.clone()).unwrap_or_default();
        self.postponed = Some(PostponedStart { header: header.cloned(), lines: Vec::new() });
        if self.path.metadata().is_ok_and(|output| output.len() > 0) { Ok(()) } else { self.start() }
    }

    /// Replaces the contents of the store with those of the postponed start, if there is one.
    fn start(&mut self) -> Result<()> {
        let Some(PostponedStart { header, lines }) = self.postponed.take() else { return Ok(()) };
        self.store.clear()?;
        retry::discard(self.store.path())?;
        match header {
            Some(header) => self.write_sidecar(header)?,
            None => self.store.remove_sidecar(),
        }
        self.store.append_lines(&lines).and_then(|()| self.store.flush()).map_err(Error::writing(&self.path))
    }

    fn write_sidecar(&self, header: ScoreHeader) -> Result<()> {
        let header = ScoreHeader { readers: self.readers.clone(), ..header };
        self.store.write_sidecar(&header)
    }

    fn resume(&mut self) -> Result<()> {
        retry::merge(&mut self.store)?;

        let path = self.store.path().to_owned();
        let mut failed_rows = 0;
        let result = self.store.resume(|number, line| {
            let line = StoredCounts::parse(number, &line)?;
            if line.has_temporary_failure() {
                failed_rows += 1;
            } else {
                self.findings.count(&line.facts(), &format_args!("{}:{number}", self.path.display()));
                self.resumed.count_stored_line(line);
            }
            Ok(())
        });
        if let Err(source) = result {
            return Err(Error::Damaged { path, source });
        }

        tracing::warn!("{} has the results of {} rows: resuming after them", path.display(), self.resumed.rows);
        if failed_rows > 0 {
            tracing::warn!("{failed_rows} more rows lack scores because of an outage or a timeout: scoring them again");
            self.retry = Some(Retry::open(&path, failed_rows)?);
        }
        Ok(())
    }

    /// Tells for each row of the input if it must be scored, after [`begin`](Self::begin).
    ///
    /// # Errors
    /// If the lines cannot be opened. If they cannot be read later, the iterator ends, and [`finish`](Self::finish) fails.
    pub fn wanted_rows(&self) -> Result<impl Iterator<Item = bool> + Send + use<>> {
        let mut pending = self.retry.as_ref().map_or(0, |retry| retry.pending);
        let mut lines = if pending > 0 { Some(retry::read_lines(self.store.path())?) } else { None };
        let stored_rows = self.rows() + pending;

        Ok((0..).map_while(move |row| {
            if pending == 0 {
                return Some(row >= stored_rows);
            }
            let line: StoredCounts = serde_json::from_slice(&lines.as_mut()?.next()?.ok()?).ok()?;
            pending -= usize::from(line.has_temporary_failure());
            Some(line.has_temporary_failure())
        }))
    }

    /// Returns the number of rows that are done, including those of an interrupted run.
    pub fn rows(&self) -> usize {
        self.resumed.rows + self.written.rows
    }

    /// Returns the counts of this run alone.
    pub fn stats(&self) -> &ScoreStats {
        &self.written.stats
    }

    /// Returns the counts of all lines, with the rate of this run, which took `duration`.
    pub fn total_stats(&self, duration: Duration) -> ScoreStats {
        let mut stats = ScoreStats { readers: self.readers.clone(), ..self.written.stats.clone() };
        stats.set_duration(duration);
        stats.add_resumed(&self.resumed.stats);
        stats
    }

    /// Returns the error of the first conversation without a score.
    pub fn first_failure(&self) -> Option<&str> {
        self.resumed.first_failure.as_deref().or(self.written.first_failure.as_deref())
    }

    /// Completes the output after the job has ended, and removes the files that a later run would resume from.
    /// Each line also gets the columns of its row in `joined_input`.
    ///
    /// # Errors
    /// If the output cannot be written, the joined input has changed, or an outage has left no score to replace it with.
    pub fn finish(&mut self, joined_input: &JoinedInput) -> Result<()> {
        if self.retry.is_some() {
            return Err(Error::InputShrank);
        }
        if self.postponed.is_some() && self.written.has_temporary_failure {
            let failure = self.first_failure().unwrap_or_default().to_owned();
            return Err(Error::NoNewScore { path: self.path.clone(), failure });
        }
        self.start()?;

        let store_path = self.store.path();
        if store_path != self.path {
            export::write_output(store_path, joined_input, &self.path)?;
            fs::remove_file(store_path).map_err(|source| Error::Remove { path: store_path.to_owned(), source })?;
        } else if self.store.is_resumable() && records::is_table_name(&self.path) {
            export::write_output(store_path, joined_input, &self.path)?;
        }

        self.store.remove_sidecar();
        Ok(())
    }

    /// Writes the manifest, after [`finish`](Self::finish).
    ///
    /// # Errors
    /// If the output cannot be read, or the manifest cannot be written.
    pub fn write_manifest(
        &self,
        mut header: ScoreHeader,
        run: FinishedRun,
        stats: ScoreStats,
        accepted_length: u32,
    ) -> Result<()> {
        header.readers.merge(&self.readers);
        let manifest = ScoreManifest {
            policy: header.settings.reading().format.policy().cloned(),
            header,
            run,
            stats,
            first_failure: self.first_failure().map(str::to_owned),
            has_temporary_failure: self.resumed.has_temporary_failure || self.written.has_temporary_failure,
            exceeded_length: (self.resumed.has_too_long || self.written.has_too_long).then_some(accepted_length),
            with_input: self.with_input,
            sha256: records::sha256(&self.path)?,
        };
        manifest.write(&self.path)
    }

    /// Returns true if an earlier run has finished the output.
    pub fn is_finished(&self) -> bool {
        ScoreManifest::read(&self.path).is_some()
    }

    /// Refuses to replace a finished output that has other scores than a run with this header would write.
    ///
    /// # Errors
    /// If it has.
    pub fn check_finished(&self, header: &ScoreHeader) -> Result<()> {
        let Some(manifest) = ScoreManifest::read(&self.path) else { return Ok(()) };
        let Some(field) = first_changed_field(header, &manifest.header)? else { return Ok(()) };
        let problem = format!("was scored with a different {}: choose another --output", field.name);
        Err(Error::InconsistentSet { path: self.path.clone(), problem })
    }

    /// Returns the manifest of the existing output, if a run with this header and these rows would write the same again.
    /// `accepted_length` is the number of tokens that its replicas hold.
    ///
    /// # Errors
    /// If a header cannot be converted to JSON.
    pub fn finished_manifest(
        &self,
        header: &ScoreHeader,
        rows: Option<RowRange>,
        accepted_length: u32,
    ) -> Result<Option<ScoreManifest>> {
        let Some(manifest) = ScoreManifest::read(&self.path) else { return Ok(None) };
        let path = self.path.display();

        match describe_change(&manifest, header, rows, accepted_length, self.with_input)? {
            Some(reason) => tracing::warn!("{path} {reason}: scoring it again"),
            None if manifest.has_temporary_failure => {
                tracing::warn!("{path} lacks scores because of an outage or a timeout");
            }
            None => {
                tracing::warn!("{path} is finished: skipping it");
                return Ok(Some(manifest));
            }
        }
        Ok(None)
    }

    /// Marks an output as interrupted if such a run has finished it with temporary failures, so that
    /// [`begin`](Self::begin) keeps its scores. An output that is made at the end stays until then anyway.
    ///
    /// # Errors
    /// If the mark cannot be written.
    pub fn reopen_after_outage(
        &self,
        header: &ScoreHeader,
        rows: Option<RowRange>,
        accepted_length: u32,
    ) -> Result<()> {
        let has_own_lines = self.store.path() == self.path && !records::is_table_name(&self.path);
        if has_own_lines
            && let Some(manifest) = ScoreManifest::read(&self.path)
            && manifest.has_temporary_failure
            && describe_change(&manifest, header, rows, accepted_length, self.with_input)?.is_none()
        {
            self.store.write_sidecar(&manifest.header)?;
        }
        Ok(())
    }
}

/// Says why a run would write other lines than the finished one; None if it would not, apart from outages.
fn describe_change(
    manifest: &ScoreManifest,
    header: &ScoreHeader,
    rows: Option<RowRange>,
    accepted_length: u32,
    with_input: bool,
) -> Result<Option<String>> {
    Ok(Some(if let Some(field) = first_changed_field(header, &manifest.header)? {
        format!("was scored with a different {}", field.name)
    } else if manifest.header.all_readers() != header.readers {
        "was scored with another version of the reader".to_owned()
    } else if manifest.run.rows.is_some() && manifest.run.rows != rows {
        "has other rows".to_owned()
    } else if manifest.with_input != with_input {
        "has other columns".to_owned()
    } else if manifest.exceeded_length.is_some_and(|length| length < accepted_length) {
        "lacks the scores of long conversations, which the replicas may hold now".to_owned()
    } else {
        return Ok(None);
    }))
}

/// Returns the path of the lines of an output: its own, or that of a temporary file.
fn store_path(path: &Path, with_input: bool) -> PathBuf {
    let is_pipe_or_device = fs::metadata(path).is_ok_and(|metadata| !metadata.is_file());
    // earlier releases write lines under the name of a table: their run is continued there, and then converted
    let has_interrupted_lines = records::is_table_name(path) && path.is_file() && sidecar_path(path).exists();
    let writes_directly = is_pipe_or_device || has_interrupted_lines || (Writer::is_plain(path) && !with_input);
    if writes_directly { path.to_owned() } else { path.with_added_extension("answers") }
}

/// Returns the header of an interrupted run that has left lines in a store.
fn interrupted_header(store: &Path) -> io::Result<Option<ScoreHeader>> {
    let has_lines = fs::metadata(store)?.len() > 0;
    Ok(read_sidecar(store).filter(|_| has_lines))
}

impl Drop for ScoreFile {
    /// Removes the temporary file if the run has ended before its first line.
    fn drop(&mut self) {
        let has_no_lines = self.rows() == 0 || self.postponed.is_some();
        let is_unused = self.store.path() != self.path && has_no_lines && self.store.is_empty().unwrap_or(false);
        if is_unused {
            let _ = fs::remove_file(self.store.path());
            self.store.remove_sidecar();
        }
    }
}

impl RowSink for ScoreFile {
    type Tag = InputRow;

    fn record_readers(&mut self, readers: &Readers) -> Result<()> {
        if self.readers.merge(readers)
            && self.is_resumable()
            && self.postponed.is_none()
            && let Some(header) = read_sidecar(self.store.path())
        {
            self.write_sidecar(header)?;
        }
        warn_of_mixed_readers(&self.readers);
        Ok(())
    }

    fn accept(&mut self, row: ScoredRow<InputRow>) -> Result<()> {
        let line = OutputLine::new(&row, self.kind);
        // these need no replica, so the next row may well fail
        let has_score = row.outcomes.iter().flatten().any(|score| !score.is_fallback && !score.is_cached);
        if self.postponed.as_ref().is_some_and(|start| has_score || start.lines.len() > MAX_POSTPONED_BYTES) {
            self.start()?;
        }

        let kept = if let Some(start) = &mut self.postponed {
            start.lines.extend(serde_json::to_vec(&line)?.into_iter().chain([b'\n']));
            Ok(None)
        } else if let Some(retry) = &mut self.retry {
            retry.replace_next(&line, &row.outcomes)
        } else {
            self.store.append(&line).map(|()| None)
        };

        if let Some(kept) = kept.map_err(Error::writing(&self.path))? {
            self.findings.count(&kept.facts(), &row.tag.place);
            self.resumed.count_stored_line(kept);
        } else {
            self.findings.count(&line.facts(), &row.tag.place);
            self.written.count_row(&row.outcomes, line.first_error());
        }

        if let Some(mut retry) = self.retry.take_if(|retry| retry.pending == 0) {
            retry.copy.flush().map_err(Error::writing(&self.path))?;
            retry::merge(&mut self.store)?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        let store = self.retry.as_mut().map_or(&mut self.store, |retry| &mut retry.copy);
        store.flush().map_err(Error::writing(&self.path))
    }
}

#[cfg(test)]
mod tests;
