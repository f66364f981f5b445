//! Keeps other runs away from an output.
//!
//! The lock is on a hidden file of its own, because the output's temporary files are renamed and created again. The
//! system frees it when the process ends, so the file that a killed run leaves stops no later one.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::error::{Error, Result};

/// Maximum number of attempts to lock a file that other runs remove.
const MAX_ATTEMPTS: usize = 3;

/// The right to write a file or a folder, until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct OutputLock {
    path: PathBuf,
    _file: File,
}

impl OutputLock {
    /// Locks a file, which need not exist, or the target of a link. Devices and pipes take no lock.
    ///
    /// # Errors
    /// If another run has the lock.
    pub fn file(output: &Path) -> Result<Option<Self>> {
        if output.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            return Ok(None);
        }
        // the target of a link may not exist yet
        let target = output.canonicalize().or_else(|_| output.read_link().map(|link| output.with_file_name(link)));
        let target = target.unwrap_or_else(|_| output.to_owned());
        let name = target.file_name().unwrap_or_default().display();
        Self::new(target.with_file_name(format!(".{name}.lock")), output)
    }

    /// Creates a folder if it is missing, and locks it.
    ///
    /// # Errors
    /// If another run has the lock, or the folder cannot be created.
    pub fn folder(output: &Path) -> Result<Option<Self>> {
        fs::create_dir_all(output).map_err(Error::writing(output))?;
        Self::new(output.join(".assay.lock"), output)
    }

    /// A place without locks is no reason to refuse a run. If the output cannot be written either, the run says so.
    fn new(path: PathBuf, output: &Path) -> Result<Option<Self>> {
        for _ in 0..MAX_ATTEMPTS {
            let created = File::options().write(true).create(true).truncate(false).open(&path);
            // the file of another user's run may only be readable
            let Ok(file) = created.or_else(|_| File::open(&path)) else { return Ok(None) };
            if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
                break;
            }
            // the previous run may have removed the file meanwhile, and a third one created it again
            let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
            if path.metadata().map(identity).ok() == file.metadata().map(identity).ok() {
                return Ok(Some(Self { path, _file: file }));
            }
        }
        Err(Error::Locked(output.to_owned()))
    }
}

impl Drop for OutputLock {
    /// Removes the file while it is still locked, so that no other run holds it by then.
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_shares_the_lock_of_its_target_and_a_device_has_none() {
        let folder = tempfile::tempdir().unwrap();
        let [file, link] = ["out.jsonl", "link.jsonl"].map(|name| folder.path().join(name));
        std::os::unix::fs::symlink(&file, &link).unwrap();

        let first = OutputLock::file(&file).unwrap();
        assert!(matches!(OutputLock::file(&link), Err(Error::Locked(_))));
        drop(first);
        assert!(OutputLock::file(&link).unwrap().is_some());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);

        assert!(OutputLock::file(Path::new("/dev/null")).unwrap().is_none());
    }
}
