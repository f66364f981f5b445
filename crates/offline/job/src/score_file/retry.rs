//! Replaces the lines of an interrupted run that have failed for a temporary reason.
//!
//! The new lines and those between them go to a copy, `<store>.retry`. Its complete lines stand for as many at the start
//! of the store, which does not change meanwhile. So [`merge`] works at any time, also for the copy of a killed run.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Split};
use std::path::{Path, PathBuf};

use super::line::OutputLine;
use super::totals::StoredCounts;
use crate::error::{Error, Result};
use crate::row::ScoreOutcome;
use crate::store::ResultStore;

/// The lines that wait for a new result, and the copy that takes it.
pub(super) struct Retry {
    /// Number of these lines.
    pub(super) pending: usize,
    pub(super) copy: ResultStore,
    /// The lines of the store that the copy lacks.
    stored: Split<BufReader<File>>,
}

impl Retry {
    /// Starts the copy of a store in which `pending` lines have a temporary failure.
    pub(super) fn open(store: &Path, pending: usize) -> Result<Self> {
        let path = copy_path(store)?;
        let copy = ResultStore::open(&path).map_err(Error::writing(&path))?;
        // some mounts refuse this
        let _ = fs::set_permissions(&path, store.metadata()?.permissions());
        Ok(Self { pending, copy, stored: read_lines(store)? })
    }

    /// Replaces the next line with a temporary failure. Keeps and returns that line if it has a score that the new lacks.
    pub(super) fn replace_next(
        &mut self,
        new: &OutputLine<'_>,
        outcomes: &[ScoreOutcome],
    ) -> io::Result<Option<StoredCounts>> {
        self.pending -= 1;
        loop {
            let mut line = self.stored.next().ok_or(io::ErrorKind::UnexpectedEof)??;
            line.push(b'\n');
            let old: StoredCounts = serde_json::from_slice(&line)?;
            if old.has_temporary_failure() && !old.has_score_missing_from(outcomes) {
                return self.copy.append(new).map(|()| None);
            }

            self.copy.append_lines(&line)?;
            if old.has_temporary_failure() {
                return Ok(Some(old));
            }
        }
    }
}

/// Completes the copy of a store, if there is one, and renames it to the store.
pub(super) fn merge(store: &mut ResultStore) -> Result<()> {
    let path = copy_path(store.path())?;
    if !path.exists() {
        return Ok(());
    }

    let mut copy = ResultStore::open(&path).map_err(Error::writing(&path))?;
    let mut stored = BufReader::new(File::open(store.path())?);
    let skip_stored =
        |number, line: Vec<u8>| StoredCounts::parse(number, &line).and(stored.skip_until(b'\n')).map(drop);
    copy.resume(skip_stored).map_err(|source| Error::Damaged { path: path.clone(), source })?;
    store.replace_by(copy, stored).map_err(Error::writing(&path))
}

/// Removes the copy that a killed run has left, so that it is not merged into the lines of another run.
pub(super) fn discard(store: &Path) -> io::Result<()> {
    let path = copy_path(store)?;
    if path.exists() { fs::remove_file(path) } else { Ok(()) }
}

pub(super) fn read_lines(store: &Path) -> io::Result<Split<BufReader<File>>> {
    Ok(BufReader::new(File::open(store)?).split(b'\n'))
}

/// Returns the path of the copy. That of a link is beside its target.
fn copy_path(store: &Path) -> io::Result<PathBuf> {
    Ok(store.canonicalize()?.with_added_extension("retry"))
}
