//! Keeps other runs away from an output that is replaced at the end of a run.
//!
//! The lock is on a hidden file of its own, because the output's temporary files are renamed and created again. The
//! system frees it when the process ends, so the file that a killed run leaves stops no later one.

use std::fs;
use std::path::Path;

use crate::error::{Error, Result};
use crate::store::ResultStore;

/// The right to write a file or a folder, until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct OutputLock(ResultStore);

impl OutputLock {
    /// Locks a file, which need not exist.
    ///
    /// # Errors
    /// If another run has the lock, or the file's folder cannot be written.
    pub fn file(output: &Path) -> Result<Self> {
        let name = output.file_name().unwrap_or_default().display();
        Self::new(&output.with_file_name(format!(".{name}.lock")), output)
    }

    /// Creates a folder if it is missing, and locks it.
    ///
    /// # Errors
    /// If another run has the lock, or the folder cannot be written.
    pub fn folder(output: &Path) -> Result<Self> {
        fs::create_dir_all(output).map_err(Error::writing(output))?;
        Self::new(&output.join(".assay.lock"), output)
    }

    fn new(path: &Path, output: &Path) -> Result<Self> {
        let mut store = ResultStore::open(path).map_err(Error::writing(output))?;
        store.lock(output)?;
        Ok(Self(store))
    }
}

impl Drop for OutputLock {
    /// Removes the file while it is still locked, so that no other run holds it by then.
    fn drop(&mut self) {
        let _ = fs::remove_file(self.0.path());
    }
}
