//! Keeps the hashes of files in a folder, for later processes.
//!
//! A hash is used again only for the same device, inode, size and times. The system sets the time of the last change at
//! each write, and no program can set it back. A stored hash also needs:
//! - the same boot, because inodes belong to one machine, and a crash can lose data that the metadata promises;
//! - a time with a fraction of a second, because images and mounted buckets make their times up.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use blake3::Hash;

use crate::stamps::ChangeStamp;

/// The place where the hash of a file in one state is kept.
pub(super) struct HashEntry {
    stamp: ChangeStamp,
    /// The file in the store.
    path: PathBuf,
}

const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";
const EXTENSION: &str = "blake3";
/// The age at which a stored hash is removed.
const MAX_AGE: Duration = Duration::from_secs(30 * 24 * 3600);

// === impl HashEntry ===

impl HashEntry {
    /// Returns None if the stamp proves too little. An entry with a `blob_name` also says that the blob was verified.
    pub(super) fn new(store: &Path, stamp: ChangeStamp, blob_name: Option<&str>) -> Option<Self> {
        if !stamp.is_precise() {
            return None;
        }
        let boot = fs::read_to_string(BOOT_ID_FILE).ok()?;
        let name = blake3::hash(format!("{boot} {stamp}{}", blob_name.unwrap_or_default()).as_bytes());
        Some(Self { stamp, path: store.join(format!("{name}.{EXTENSION}")) })
    }

    pub(super) fn read(&self) -> Option<Hash> {
        let text = fs::read_to_string(&self.path).ok()?;
        let hash = Hash::from_hex(text.lines().next()?).ok()?;
        (text == self.stored_text(hash)).then_some(hash)
    }

    pub(super) fn write(&self, hash: Hash) {
        if let Err(error) = write_and_prune(&self.path, &self.stored_text(hash)) {
            tracing::debug!(file = %self.path.display(), %error, "cannot update the stored hashes");
        }
    }

    /// Returns the hash, and a line that shows if the entry is damaged or half written.
    fn stored_text(&self, hash: Hash) -> String {
        format!("{hash}\n{}\n", blake3::hash(format!("{hash} {}", self.stamp).as_bytes()))
    }
}

/// Writes an entry, and removes the old ones beside it.
fn write_and_prune(file: &Path, text: &str) -> io::Result<()> {
    let store = file.parent().unwrap_or(file);
    fs::create_dir_all(store)?;
    fs::write(file, text)?;

    for entry in fs::read_dir(store)? {
        let path = entry?.path();
        let age = path.metadata()?.modified()?.elapsed().unwrap_or_default();
        if age > MAX_AGE && path.extension() == Some(EXTENSION.as_ref()) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}
