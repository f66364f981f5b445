//! Downloads the files of one commit into the cache. A download that was interrupted is resumed.
//!
//! A download holds two locks: that of Python's huggingface_hub, and that of the crate hf-hub 0.5.
//! So it can run beside both. It does not rely on them: see `partial.rs`.

use std::cell::RefCell;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use blake3::Hash;
use indicatif::DecimalBytes;
use rustix::fs::StatVfsMountFlags;

use super::cache::unique_path;
use super::client::{HubClient, MAX_CONNECTIONS};
use super::is_safe_name;
use super::partial::{OtherDownload, PartialBlob};
use super::remote_file::RemoteFile;
use super::transfer::Transfer;
use crate::blob::is_sha256;
use crate::file_hash::FileHasher;
use crate::progress::Phase;
use crate::{Error, parallel};

/// A downloader for the files of one commit.
pub(super) struct Downloader<'a> {
    client: &'a HubClient<'a>,
    commit: String,
    snapshot: PathBuf,
}

// === impl Downloader ===

impl<'a> Downloader<'a> {
    pub(super) fn new(client: &'a HubClient<'a>, commit: &str) -> Result<Self, Error> {
        if !is_safe_name(commit) {
            return Err(Error::Protocol {
                resource: "the list of files".to_owned(),
                repo: client.repository.name.clone(),
                reason: format!("{commit:?} is not a commit"),
            });
        }
        Ok(Self { client, commit: commit.to_owned(), snapshot: client.repository.cache.snapshot_path(commit) })
    }

    /// Downloads those of the files that the snapshot lacks.
    pub(super) fn download(&self, names: &[impl AsRef<str>]) -> Result<(), Error> {
        let client = self.client;
        let mut names: Vec<&str> = names.iter().map(AsRef::as_ref).collect();
        names.retain(|name| !self.snapshot.join(name).exists());
        if names.is_empty() {
            return Ok(());
        }

        let files = parallel::try_map(&names, MAX_CONNECTIONS, |name| {
            client.retry_metadata(name, || RemoteFile::request(client, &self.commit, name))
        })?;
        self.check_space(&files)?;

        let activity = format!("downloading {}", client.repository.name);
        let total_bytes = files.iter().map(|file| file.size).fold(0, u64::saturating_add);
        let cache = client.repository.cache_dir.display();
        tracing::info!(files = files.len(), %cache, "{activity}: {}", DecimalBytes(total_bytes));
        let phase = Phase::with_bytes(activity, total_bytes, client.options.progress);

        let unfinished_files = &AtomicUsize::new(files.len());
        let downloaded = parallel::try_map(&files, MAX_CONNECTIONS, |file| {
            self.download_file(&Transfer { client, file, unfinished_files }, &phase)?;
            unfinished_files.fetch_sub(1, Ordering::Relaxed);
            phase.add_bytes(file.size);
            Ok(())
        });
        downloaded.map(drop)
    }

    /// Refuses files that do not fit on the disk of the cache.
    fn check_space(&self, files: &[RemoteFile]) -> Result<(), Error> {
        fs::create_dir_all(&self.snapshot).map_err(Error::io(&self.snapshot))?;
        let Ok(disk) = rustix::fs::statvfs(&self.snapshot) else { return Ok(()) };
        // Mounted buckets may report no size, and a read-only cache has an error of its own.
        if disk.f_blocks == 0 || disk.f_flag.contains(StatVfsMountFlags::RDONLY) {
            return Ok(());
        }

        let repository = self.client.repository;
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        let mut needed_bytes = files.iter().map(|file| file.size).fold(0, u64::saturating_add);
        // Looking for partial files reads the folder, which is slow for a data set of many files.
        if needed_bytes > free_bytes {
            for file in files {
                let blob = repository.cache.blob_path(&file.etag);
                let partial_bytes = OtherDownload::list(&blob).last().map(|other| other.size);
                needed_bytes = needed_bytes.saturating_sub(size_on_disk(&blob).or(partial_bytes).unwrap_or(0));
            }
        }

        if needed_bytes <= free_bytes {
            return Ok(());
        }
        Err(Error::NoSpace {
            repo: repository.name.clone(),
            cache: repository.cache_dir.clone(),
            needed_bytes,
            free_bytes,
        })
    }

    /// Downloads a file's blob unless the cache has it, and adds the file to the snapshot.
    fn download_file(&self, transfer: &Transfer<'_>, phase: &Phase) -> Result<(), Error> {
        let file = transfer.file;
        let cache = &self.client.repository.cache;
        let blob = cache.blob_path(&file.etag);
        let python_lock = cache.python_lock_path(&file.etag);
        let entry = self.snapshot.join(&file.name);
        for path in [&blob, &entry, &python_lock] {
            let folder = path.parent().unwrap_or(path);
            fs::create_dir_all(folder).map_err(Error::io(folder))?;
        }

        let _python_guard = lock(&python_lock, &file.name)?;
        let _guard = lock(&blob.with_extension("lock"), &file.name)?;
        let hash = self.download_blob(transfer, &blob, phase)?;

        if !entry.exists() {
            let to_repo_folder = "../".repeat(Path::new(&file.name).components().count() + 1);
            link_blob(&blob, Path::new(&format!("{to_repo_folder}blobs/{}", file.etag)), &entry)?;
        }
        match hash {
            Some(hash) => FileHasher::new(self.client.options.hash_store.clone(), false).remember(&entry, hash),
            None => Ok(()),
        }
    }

    /// Completes a blob. Returns its hash if this process has written it.
    fn download_blob(&self, transfer: &Transfer<'_>, blob: &Path, phase: &Phase) -> Result<Option<Hash>, Error> {
        let file = transfer.file;
        let is_cached = || self.snapshot.join(&file.name).exists() || size_on_disk(blob) == Some(file.size);
        if size_on_disk(blob).is_some_and(|size| size != file.size) {
            fs::remove_file(blob).map_err(Error::io(blob))?;
        }

        // Only a SHA-256 can confirm the bytes of another process.
        let mut others = OtherDownload::wait_for_all(blob, phase);
        let mut abandoned = others.pop_if(|other| is_sha256(&file.etag) && other.size <= file.size && !is_cached());
        others.into_iter().for_each(OtherDownload::remove);

        // Only the first round claims a file, so two slow nodes do not keep taking it from each other.
        while !is_cached() {
            let is_resumed = abandoned.is_some();
            let mut partial = PartialBlob::open(blob, file.size, abandoned.take(), phase)?;
            match self.complete(transfer, &mut partial).and_then(|hash| Ok(partial.publish(blob)?.then_some(hash))) {
                Ok(hash) => return Ok(hash),
                Err(_) if partial.is_lost() => {
                    tracing::warn!(file = file.name, "another process has taken over the download: starting again");
                }
                Err(error @ Error::Damaged { .. }) => {
                    partial.discard()?;
                    if !is_resumed {
                        return Err(error);
                    }
                    tracing::warn!(file = file.name, "the resumed download is damaged: starting again");
                }
                Err(error) => {
                    partial.abandon();
                    return Err(error);
                }
            }
        }
        Ok(None)
    }

    /// Fetches the rest of a file, and compares it with the hub's SHA-256 if there is one.
    fn complete(&self, transfer: &Transfer<'_>, partial: &mut PartialBlob<'_>) -> Result<Hash, Error> {
        let RemoteFile { name, etag, .. } = transfer.file;
        partial.hash_existing()?;

        let partial = RefCell::new(partial);
        self.client.retry(name, || partial.borrow().hasher.size(), || transfer.resume(&mut partial.borrow_mut()))?;

        partial.into_inner().hasher.verify(etag).map_err(|found| Error::Damaged {
            file: name.clone(),
            repo: self.client.repository.name.clone(),
            found,
            expected: etag.clone(),
        })
    }
}

fn size_on_disk(path: &Path) -> Option<u64> {
    Some(path.metadata().ok()?.len())
}

/// Takes the lock for the download of `file`. Waits without a limit while another process has it; the lock of a dead
/// process is free.
fn lock(lock_path: &Path, file: &str) -> Result<File, Error> {
    let lock_file = File::create(lock_path).map_err(Error::io(lock_path))?;
    match lock_file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            tracing::info!(file, "waiting for another process that is fetching this file");
            lock_file.lock().map_err(Error::io(lock_path))?;
        }
        // Some network file systems have no locks.
        Err(TryLockError::Error(error)) => tracing::debug!(%error, file, "fetching without a lock"),
    }
    Ok(lock_file)
}

/// Creates the snapshot's entry for a blob: a symbolic or hard link, or the file itself if the file system has no
/// links.
pub(super) fn link_blob(blob: &Path, relative_blob: &Path, entry: &Path) -> Result<(), Error> {
    // One rename, because another node may create or read the entry at the same time.
    let link = unique_path(entry, "tmp");
    let is_linked = std::os::unix::fs::symlink(relative_blob, &link).or_else(|_| fs::hard_link(blob, &link)).is_ok();
    fs::rename(if is_linked { &link } else { blob }, entry).map_err(Error::io(entry))
}
