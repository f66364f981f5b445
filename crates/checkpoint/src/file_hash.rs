//! Hashes every byte of a file, on all cores.
//!
//! The hash of a file is the BLAKE3 of its size and of the BLAKE3 of each block. Ranks load only their slices of the
//! weights, so this is a pass of its own. It leaves the file in the page cache for them.

mod store;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::thread;

use blake3::{Hash, Hasher};
use indicatif::ProgressBar;

use self::store::HashEntry;
use crate::Error;
use crate::progress::byte_progress;
use crate::stamps::ChangeStamp;

/// Hashes files, and reads a large one again only if it may have changed.
#[derive(Debug, Clone, Default)]
pub struct FileHasher {
    /// The folder that keeps the hashes of large files for later processes. It need not be writable.
    pub store: Option<PathBuf>,
    /// Show a progress bar on standard error, if that is a terminal.
    pub progress: bool,
}

/// The size of a block. Every digest depends on it.
const BLOCK_BYTES: u64 = 4 << 20;
/// The size of a read. The bytes are hashed while they are in the core's cache.
const READ_BYTES: usize = 128 << 10;
/// Maximum number of threads. More would wait for memory or for the disk.
const MAX_THREADS: usize = 32;
/// The size from which a file's hash is worth storing, and its progress worth showing.
const MIN_LARGE_FILE_BYTES: u64 = 16 << 20;

// === impl FileHasher ===

impl FileHasher {
    /// Returns the hash of a file, or of the target of a link.
    pub(crate) fn hash(&self, path: &Path) -> Result<Hash, Error> {
        // Opening makes a network file system fetch the current metadata.
        let file = File::open(path).map_err(Error::io(path))?;
        let stamp = ChangeStamp::of_file(&file).map_err(Error::io(path))?;
        let is_settled = stamp.is_settled();
        let is_large = stamp.size >= MIN_LARGE_FILE_BYTES;

        let entry = HashEntry::new(path, stamp, self.store.as_deref());
        if is_large && let Some(hash) = entry.read() {
            return Ok(hash);
        }

        if is_large {
            tracing::info!(file = %path.display(), bytes = stamp.size, "hashing");
            // A write through a memory mapping changes the stamp only if its page is clean. Read-only file systems may
            // refuse this, and have no such writes.
            let _ = file.sync_data();
        }
        let name = path.file_name().unwrap_or_default().display();
        let progress = byte_progress(self.progress && is_large, stamp.size).with_message(format!("hashing {name}"));
        let threads = thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
        let hashed = hash_blocks(&file, stamp.size, threads, &progress);
        progress.finish_and_clear();

        if ChangeStamp::of_file(&file).map_err(Error::io(path))? != stamp {
            return Err(Error::StillWritten(path.to_owned()));
        }
        let hash = hashed.map_err(Error::io(path))?;
        if is_large && is_settled && !is_on_tmpfs(&file) {
            entry.write(hash);
        }
        Ok(hash)
    }
}

/// True for a file on tmpfs, whose stamp proves nothing: a write through a memory mapping need not change it.
fn is_on_tmpfs(file: &File) -> bool {
    // TMPFS_MAGIC of statfs(2)
    rustix::fs::fstatfs(file).is_ok_and(|system| system.f_type == 0x0102_1994)
}

/// Hashes a file of this size. Each thread reads consecutive blocks, and their number does not change the result.
fn hash_blocks(file: &File, size: u64, threads: usize, progress: &ProgressBar) -> io::Result<Hash> {
    let starts: Vec<u64> = (0..size).step_by(BLOCK_BYTES as usize).collect();
    let blocks_per_thread = starts.len().div_ceil(threads).max(1);

    thread::scope(|scope| {
        let mut tasks = Vec::new();
        for starts in starts.chunks(blocks_per_thread) {
            let hashes = starts.iter().map(move |start| hash_block(file, *start, size, progress));
            tasks.push(thread::Builder::new().spawn_scoped(scope, || hashes.collect::<io::Result<Vec<_>>>())?);
        }

        let mut hasher = Hasher::new();
        hasher.update(&size.to_le_bytes());
        for task in tasks {
            for hash in task.join().map_err(|_| io::Error::other("a hashing thread has failed"))?? {
                hasher.update(hash.as_bytes());
            }
        }
        Ok(hasher.finalize())
    })
}

fn hash_block(file: &File, start: u64, file_size: u64, progress: &ProgressBar) -> io::Result<Hash> {
    let end = file_size.min(start + BLOCK_BYTES);
    let mut buffer = vec![0; READ_BYTES];
    let mut hasher = Hasher::new();

    for offset in (start..end).step_by(READ_BYTES) {
        let bytes = &mut buffer[..READ_BYTES.min((end - offset) as usize)];
        file.read_exact_at(bytes, offset)?;
        hasher.update(bytes);
    }
    progress.inc(end - start);
    Ok(hasher.finalize())
}

#[cfg(test)]
mod tests;
