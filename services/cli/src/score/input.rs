//! The input of a job: files, or a pipe that can be read only once.

use std::fs::{File, Metadata};
use std::io::{self, IsTerminal as _};
use std::iter;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context as _, Result, ensure};
use client::Client;
use conversation::{ColumnNames, Conversations, RowReader};
use job::{InputPart, InputRow, JobRow, JoinedInput, RowRange};
use parking_lot::Mutex;
use records::{RowStart, Rows, Unparsed};

use super::STANDARD_STREAM;
use super::connection::row_reader;
use super::empty::EmptyResponses;
use crate::args::RubricArgs;
use crate::sources;

/// An input whose files have been found and checked.
pub(crate) struct JobInput {
    /// The name of the whole input in errors.
    pub(super) name: PathBuf,
    /// Pairs of a default name and the column that is read in its place.
    pub(super) columns: Vec<(String, String)>,
    pub(super) rubric: RubricArgs,
    /// The metadata of each file, or of the pipe.
    pub(super) metadata: Vec<Metadata>,
    pub(super) part: Option<InputPart>,
    /// The rows of that part, once they are counted.
    pub(super) rows: Option<RowRange>,
    /// The place of the first of these rows.
    start: RowStart,
    source: RowSource,
}

enum RowSource {
    Pipe { pipe: File, name: String },
    Files(Vec<PathBuf>),
}

/// The progress of the thread that reads the input. It is ahead of the scoring.
#[derive(Debug, Default)]
pub(super) struct ReadProgress {
    /// Bytes of the files that had been read when the last row was.
    file_bytes: AtomicU64,
    /// Bytes of text in all rows so far.
    text_bytes: AtomicU64,
    pub(super) empty_responses: Mutex<EmptyResponses>,
    has_unranked_rows: AtomicBool,
}

// === impl JobInput ===

impl JobInput {
    pub(super) fn stdin() -> Result<Self> {
        let stdin = io::stdin();
        if stdin.is_terminal() {
            tracing::warn!(
                "reading conversations from the terminal, one JSON object per line; use --input to read a file"
            );
        }

        let pipe = File::from(stdin.as_fd().try_clone_to_owned().context("standard input")?);
        Self::from_pipe(Path::new(STANDARD_STREAM), pipe)
    }

    /// Checks that all files can be read. A single one may also be a named pipe.
    pub(crate) fn open(files: Vec<PathBuf>) -> Result<Self> {
        let mut metadata = Vec::new();
        for path in &files {
            let file = File::open(path).with_context(|| format!("cannot open {}", path.display()))?;
            let file_metadata = file.metadata()?;
            if !file_metadata.is_file() {
                ensure!(files.len() == 1, "{} is not a regular file: it must be the only --input", path.display());
                return Self::from_pipe(path, file);
            }
            metadata.push(file_metadata);
        }

        let name = files.first().cloned().unwrap_or_default();
        Ok(Self::new(name, metadata, RowSource::Files(files)))
    }

    fn from_pipe(name: &Path, pipe: File) -> Result<Self> {
        let metadata = vec![pipe.metadata()?];
        Ok(Self::new(name.to_owned(), metadata, RowSource::Pipe { pipe, name: name.display().to_string() }))
    }

    fn new(name: PathBuf, metadata: Vec<Metadata>, source: RowSource) -> Self {
        let rubric = RubricArgs::default();
        Self { name, columns: Vec::new(), rubric, metadata, part: None, rows: None, start: RowStart::default(), source }
    }

    pub(super) fn named(self, name: &Path) -> Self {
        Self { name: name.to_owned(), ..self }
    }

    pub(crate) fn with_columns(self, columns: Vec<(String, String)>) -> Self {
        Self { columns, ..self }
    }

    pub(crate) fn with_rubric(self, rubric: RubricArgs) -> Self {
        Self { rubric, ..self }
    }

    /// Keeps only one part of the rows.
    pub(super) fn with_part(self, part: InputPart) -> Result<Self> {
        ensure!(self.files().is_some(), "--part counts the rows first: --input must be files");
        Ok(Self { part: Some(part), ..self })
    }

    /// Finds the rows of the part, if there is one. This reads the files once.
    pub(super) fn count_rows(&mut self) {
        if let (Some(part), Some(files)) = (self.part, self.files()) {
            let names = ColumnNames::new(self.columns.clone());
            let (total_rows, start) = RowStart::count(files, &names, |total_rows| part.rows(total_rows).start);
            self.rows = Some(part.rows(total_rows));
            self.start = start;
        }
    }

    /// Warns of each file without rows.
    pub(super) fn warn_of_empty_files(&self) {
        let names = ColumnNames::new(self.columns.clone());
        for file in self.files().unwrap_or_default() {
            if Rows::open_with_names(file, &names).is_ok_and(|mut rows| rows.next_unparsed().is_none()) {
                tracing::warn!("{} has no rows", file.display());
            }
        }
    }

    /// Returns the first file that no longer has its hash. Only those that were written since their opening are read.
    pub(super) fn changed_file(&self, hashes: &[String]) -> Option<&Path> {
        for ((file, opened), hash) in self.files()?.iter().zip(&self.metadata).zip(hashes) {
            let Ok(now) = file.metadata() else { continue };
            let is_written = now.len() != opened.len() || now.modified().ok() != opened.modified().ok();
            if is_written && records::sha256(file).is_ok_and(|now| now != *hash) {
                return Some(file);
            }
        }
        None
    }

    /// Returns the reader of its rows for the client's model.
    pub(super) fn reader(&self, client: &Client) -> RowReader {
        RowReader { rubric: self.rubric.json(), ..row_reader(client, self.columns.clone()) }
    }

    /// Returns the rows to copy to the output, with the cells of tables as they are scored.
    pub(super) fn joined(&self, client: &Client, check_columns: &[String]) -> JoinedInput {
        JoinedInput {
            files: self.files().unwrap_or_default().to_vec(),
            names: self.reader(client).names.clone(),
            first_row: self.start,
            number_columns: [&client.model().number_columns, check_columns].concat(),
        }
    }

    /// Returns the files; `None` for a pipe.
    pub(super) fn files(&self) -> Option<&[PathBuf]> {
        match &self.source {
            RowSource::Files(files) => Some(files),
            RowSource::Pipe { .. } => None,
        }
    }

    /// Returns the size of all files in bytes; `None` for a pipe.
    pub(super) fn size(&self) -> Option<u64> {
        self.files().map(|_| self.metadata.iter().map(Metadata::len).sum())
    }

    /// Returns the rows for which `wanted` is true. Reading them updates `progress`.
    pub(super) fn read_rows<W: Iterator<Item = bool> + Send>(
        &self,
        wanted: W,
        reader: RowReader,
        progress: Arc<ReadProgress>,
    ) -> io::Result<impl Iterator<Item = JobRow<InputRow>> + Send + use<W>> {
        let names = reader.names.clone();
        let file_bytes = Arc::new(AtomicU64::new(0));
        let rows: Box<dyn Iterator<Item = Unparsed> + Send> = match &self.source {
            RowSource::Pipe { pipe, name } => Box::new(read_pipe(pipe.try_clone()?, name.clone(), names)),
            RowSource::Files(files) => {
                let file_bytes = Arc::clone(&file_bytes);
                let count_bytes = move |bytes| {
                    file_bytes.fetch_add(bytes, Ordering::Relaxed);
                };
                Box::new(self.start.rows(files.clone(), names, count_bytes))
            }
        };

        let row_count = self.rows.map_or(usize::MAX, |rows| rows.end - rows.start);
        Ok(wanted.zip(rows.take(row_count)).filter(|(is_wanted, _)| *is_wanted).map(move |(_, row)| {
            progress.record_row(file_bytes.load(Ordering::Relaxed), row.bytes());
            let row = job::parse_row(row, &reader);
            progress.empty_responses.lock().count(&row.inputs);
            if row.conversations.len() > 1
                && !progress.has_unranked_rows()
                && row.source.as_ref().is_some_and(|source| Conversations::are_unranked(source, &reader.names))
            {
                progress.has_unranked_rows.store(true, Ordering::Relaxed);
            }
            row
        }))
    }
}

fn read_pipe(pipe: File, name: String, columns: ColumnNames) -> impl Iterator<Item = Unparsed> + Send {
    // detecting the format waits for the first bytes, so it is left to the thread that reads the rows
    let open = move || {
        let rows = Rows::from_file(&name, pipe, &columns, |_| ())?.with_blank_lines();
        if rows.is_table() {
            sources::warn_of_table(&name);
        }
        Ok(rows)
    };

    Rows::chain_files(iter::once_with(open))
}

/// Returns the share of a row in the text of the input. The line end makes empty rows count too.
pub(super) fn text_bytes(row_bytes: usize) -> u64 {
    row_bytes as u64 + 1
}

// === impl ReadProgress ===

impl ReadProgress {
    pub(super) fn has_unranked_rows(&self) -> bool {
        self.has_unranked_rows.load(Ordering::Relaxed)
    }

    /// Records a row of `row_bytes`, after `file_bytes` of the input have been read.
    fn record_row(&self, file_bytes: u64, row_bytes: usize) {
        self.file_bytes.store(file_bytes, Ordering::Relaxed);
        self.text_bytes.fetch_add(text_bytes(row_bytes), Ordering::Relaxed);
    }

    /// Estimates the position in the files after rows with `scored_text_bytes`. The files are read in large blocks and
    /// may be compressed, so this is an interpolation.
    pub(super) fn file_position(&self, scored_text_bytes: u64) -> u64 {
        let file_bytes = self.file_bytes.load(Ordering::Relaxed);
        let text_bytes = self.text_bytes.load(Ordering::Relaxed);
        (file_bytes as f64 * scored_text_bytes as f64 / text_bytes.max(1) as f64) as u64
    }
}

#[cfg(test)]
mod tests;
