//! A file of results, one line of JSON each, that a later run can continue.
//!
//! A run opens the store under the [lock of its output](crate::OutputLock). If the stored header matches its own, it [resumes](ResultStore::resume) after
//! the last complete line. Otherwise it [clears](ResultStore::clear) the store or gives up. Then it appends lines.
//!
//! The caller chooses the types of the header and of the lines. The header is either the first line, or a sidecar
//! file `<path>.run` if the format must have results only.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, IsTerminal as _, Read, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use records::Writer;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::Result;

/// A file of results that grows line by line.
#[derive(Debug)]
pub struct ResultStore {
    path: PathBuf,
    writer: BufWriter<File>,
    is_resumable: bool,
    /// Escapes the control characters in a line; `None` unless the file is a terminal.
    escape: Option<fn(&str) -> String>,
}

// === impl ResultStore ===

impl ResultStore {
    /// Opens or creates a file. Existing contents are not changed yet.
    ///
    /// # Errors
    /// If the file cannot be opened for writing.
    pub fn open(path: &Path) -> io::Result<Self> {
        // not for reading: a named pipe that we could read ourselves would never report that its reader has left
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        let is_resumable = file.metadata()?.is_file();

        Ok(Self { path: path.to_owned(), writer: BufWriter::new(file), is_resumable, escape: None })
    }

    /// Creates a store that only appends to an open file, such as standard output.
    pub fn from_stream(name: &Path, stream: File) -> Self {
        Self { path: name.to_owned(), writer: BufWriter::new(stream), is_resumable: false, escape: None }
    }

    /// Applies `escape` to each new line if the file is a terminal.
    pub(crate) fn escape_on_terminal(&mut self, escape: fn(&str) -> String) {
        self.escape = self.writer.get_ref().is_terminal().then_some(escape);
    }

    /// Returns the path of the file, or the name of the stream.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns false for a stream, a pipe or a device. These can only be appended to.
    pub fn is_resumable(&self) -> bool {
        self.is_resumable
    }

    /// Returns true if the file has no bytes.
    ///
    /// # Errors
    /// If the size of the file cannot be read.
    pub fn is_empty(&self) -> io::Result<bool> {
        Ok(self.writer.get_ref().metadata()?.len() == 0)
    }

    /// Passes each complete line to `read_line`, with its number and its line end. New lines follow the last of them:
    /// an incomplete line, which a killed process may have left, is cut off.
    ///
    /// # Errors
    /// If the file cannot be read or truncated, or `read_line` fails.
    pub fn resume(&mut self, mut read_line: impl FnMut(u64, Vec<u8>) -> io::Result<()>) -> io::Result<()> {
        let mut reader = BufReader::new(File::open(&self.path)?);
        let mut complete_bytes = 0;

        for number in 1.. {
            let mut line = Vec::new();
            reader.read_until(b'\n', &mut line)?;
            if !line.ends_with(b"\n") {
                break;
            }
            complete_bytes += line.len() as u64;
            read_line(number, line)?;
        }

        self.truncate(complete_bytes)
    }

    /// Removes all lines.
    ///
    /// # Errors
    /// If the file cannot be truncated.
    pub fn clear(&mut self) -> io::Result<()> {
        self.truncate(0)
    }

    /// Replaces all lines atomically, also behind a link. New lines follow these.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn replace(&mut self, lines: &str) -> Result<()> {
        Writer::replace(&self.path.canonicalize()?, lines)?;
        self.writer = BufWriter::new(File::options().append(true).open(&self.path)?);
        Ok(())
    }

    /// Appends `rest` to another store, and renames that to this one, also behind a link. New lines follow these.
    pub(crate) fn replace_by(&mut self, mut other: Self, mut rest: impl Read) -> io::Result<()> {
        io::copy(&mut rest, &mut other.writer)?;
        other.flush()?;
        other.writer.get_ref().sync_all()?;
        fs::rename(&other.path, self.path.canonicalize()?)?;
        self.writer = other.writer;
        Ok(())
    }

    fn truncate(&mut self, length: u64) -> io::Result<()> {
        self.writer.seek(SeekFrom::Start(length))?;
        self.writer.get_ref().set_len(length)
    }

    /// Appends a line. It is buffered until [`flush`](Self::flush).
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn append(&mut self, line: &impl Serialize) -> io::Result<()> {
        match self.escape {
            Some(escape) => self.writer.write_all(escape(&serde_json::to_string(line)?).as_bytes())?,
            None => serde_json::to_writer(&mut self.writer, line)?,
        }
        self.writer.write_all(b"\n")
    }

    /// Appends lines that have their line ends.
    pub(crate) fn append_lines(&mut self, lines: &[u8]) -> io::Result<()> {
        self.writer.write_all(lines)
    }

    /// Writes the buffered lines to the file.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }

    pub(crate) fn write_sidecar(&self, header: &impl Serialize) -> Result<()> {
        Ok(Writer::replace(&sidecar_path(&self.path), &serde_json::to_string(header)?)?)
    }

    /// Removes the sidecar file if there is one, so that no later run continues these lines.
    pub(crate) fn remove_sidecar(&self) {
        if self.is_resumable {
            let _ = fs::remove_file(sidecar_path(&self.path));
        }
    }
}

/// Returns the path of the file with the header of a store.
pub fn sidecar_path(store: &Path) -> PathBuf {
    store.with_added_extension("run")
}

/// Reads the header of a store; `None` if its file is missing or damaged.
pub(crate) fn read_sidecar<H: DeserializeOwned>(store: &Path) -> Option<H> {
    let json = fs::read(sidecar_path(store)).ok()?;
    serde_json::from_slice(&json).ok()
}

#[cfg(test)]
mod tests;
