//! Downloads the files of one commit into the cache. A download that was interrupted is resumed.
//!
//! A download holds two locks: that of Python's huggingface_hub, and that of the crate hf-hub, whose `.part` files it
//! shares. So it can run beside both.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use indicatif::{ProgressBar, ProgressStyle};
use sha2::{Digest, Sha256};
use ureq::Body;
use ureq::http::Response;

use super::failure::{FetchFailure, header};
use super::is_plain;
use super::link::HubClient;
use crate::Error;

const BUFFER: usize = 1 << 18;

/// A downloader for the files of one commit.
pub(super) struct CommitFiles<'a> {
    link: &'a HubClient<'a>,
    id: String,
    snapshot: PathBuf,
}

/// A file's metadata from the hub.
struct Remote {
    file: String,
    url: String,
    etag: String,
    size: u64,
}

// === impl CommitFiles ===

impl<'a> CommitFiles<'a> {
    pub(super) fn new(link: &'a HubClient<'a>, commit: &str) -> Result<Self, Error> {
        if !is_plain(commit) {
            return Err(Error::Protocol {
                what: "the list of files".to_owned(),
                repo: link.repository.name.clone(),
                reason: format!("{commit:?} is not a commit"),
            });
        }
        Ok(Self { link, id: commit.to_owned(), snapshot: link.repository.folder.snapshot(commit) })
    }

    /// Fetches the files that the snapshot lacks.
    pub(super) fn fetch(&self, files: &[&str]) -> Result<(), Error> {
        let missing = files.iter().filter(|file| !self.snapshot.join(file).exists());
        let remotes =
            missing.map(|file| self.link.request_metadata(file, || self.probe(file))).collect::<Result<Vec<_>, _>>()?;
        if remotes.is_empty() {
            return Ok(());
        }
        let bar = self.bar(remotes.iter().map(|remote| remote.size).sum());
        let mut done = 0;
        for remote in &remotes {
            bar.set_message(remote.file.clone());
            self.fetch_one(remote, &|bytes| bar.set_position(done + bytes))?;
            done += remote.size;
        }
        bar.finish_and_clear();
        Ok(())
    }

    fn bar(&self, size: u64) -> ProgressBar {
        if !self.link.options.progress {
            return ProgressBar::hidden();
        }
        let template = "{msg} [{wide_bar}] {bytes}/{total_bytes} {bytes_per_sec} ({eta})";
        let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
        ProgressBar::new(size).with_style(style)
    }

    /// Requests a file's hash and size.
    fn probe(&self, file: &str) -> Result<Remote, FetchFailure> {
        let protocol = |reason: &str| FetchFailure::Protocol(reason.to_owned());
        let url = self.link.file(&self.id, file);
        let response = self.link.describe(&url)?;
        let etag = header(&response, "x-linked-etag").or(header(&response, "etag"));
        let etag = etag.ok_or_else(|| protocol("the response has no etag"))?;
        let etag = etag.trim_start_matches("W/").replace('"', "");
        if !is_plain(&etag) {
            return Err(protocol("the etag of the response is not a valid file name"));
        }
        let size = match size(&response) {
            None if response.status().is_redirection() => {
                size_of_range(&self.link.follow(&url, Some("bytes=0-0"), self.link.patience())?)
            }
            size => size,
        };
        let size = size.ok_or_else(|| protocol("the response does not state the file size"))?;
        Ok(Remote { file: file.to_owned(), url, etag, size })
    }

    fn fetch_one(&self, remote: &Remote, arrived: &dyn Fn(u64)) -> Result<(), Error> {
        let blob = self.link.repository.folder.blob(&remote.etag);
        let pointer = self.snapshot.join(&remote.file);
        let python_lock = self.link.repository.folder.lock(&remote.etag);
        for path in [&blob, &pointer, &python_lock] {
            let folder = path.parent().unwrap_or(path);
            std::fs::create_dir_all(folder).map_err(Error::io(folder))?;
        }

        let _held_for_python = lock_file(&python_lock, &remote.file)?;
        let _held = lock_file(&blob.with_extension("lock"), &remote.file)?;
        if pointer.exists() {
            return Ok(());
        }
        if length(&blob) != remote.size {
            let part = blob.with_extension("part");
            self.link.retry(&remote.file, || length(&part), || self.transfer(remote, &part, arrived))?;
            self.verify(remote, &part)?;
            std::fs::rename(&part, &blob).map_err(Error::io(&blob))?;
        }
        let up = "../".repeat(Path::new(&remote.file).components().count() + 1);
        place(&blob, &PathBuf::from(format!("{up}blobs/{}", remote.etag)), &pointer)
    }

    /// Downloads the missing rest of a file and appends it to `part`.
    fn transfer(&self, remote: &Remote, part: &Path, arrived: &dyn Fn(u64)) -> Result<(), FetchFailure> {
        let mut file = OpenOptions::new().create(true).append(true).open(part).map_err(Error::io(part))?;
        let mut have = file.metadata().map_err(Error::io(part))?.len();
        if have == remote.size {
            return Ok(());
        }
        if have > remote.size {
            file.set_len(0).map_err(Error::io(part))?;
            have = 0;
        }
        let range = format!("bytes={have}-");
        let response = self.link.follow(&remote.url, Some(&range), self.link.options.timeout)?;
        let goes_on = header(&response, "content-range").is_some_and(|it| it.starts_with(&format!("bytes {have}-")));
        if have > 0 && !goes_on {
            file.set_len(0).map_err(Error::io(part))?;
            have = 0;
        }
        let mut body = response.into_body().into_reader().take(remote.size - have);
        let mut buffer = vec![0; BUFFER];
        while have < remote.size {
            arrived(have);
            let read = body.read(&mut buffer).map_err(|error| FetchFailure::Network(error.to_string()))?;
            if read == 0 {
                return Err(FetchFailure::Network(format!("ended after {have} of {} bytes", remote.size)));
            }
            file.write_all(&buffer[..read]).map_err(Error::io(part))?;
            have += read as u64;
        }
        arrived(have);
        Ok(())
    }

    /// Compares the content with the hub's SHA-256. Only large files have one; of the others, only the size was
    /// checked.
    fn verify(&self, remote: &Remote, part: &Path) -> Result<(), Error> {
        if remote.etag.len() != 64 || !remote.etag.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(());
        }
        let found = sha256(part).map_err(Error::io(part))?;
        if found == remote.etag.to_ascii_lowercase() {
            return Ok(());
        }
        std::fs::remove_file(part).map_err(Error::io(part))?;
        Err(Error::Damaged {
            file: remote.file.clone(),
            repo: self.link.repository.name.clone(),
            found,
            expected: remote.etag.clone(),
        })
    }
}

/// Returns the SHA-256 of a file in hex.
fn sha256(path: &Path) -> std::io::Result<String> {
    let mut hasher = Sha256::new();
    let mut file = File::open(path)?;
    let mut buffer = vec![0; BUFFER];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hasher.finalize().iter().map(|byte| format!("{byte:02x}")).collect()),
            read => hasher.update(&buffer[..read]),
        }
    }
}

/// Returns the size of the whole file from its metadata.
fn size(response: &Response<Body>) -> Option<u64> {
    let linked = header(response, "x-linked-size").and_then(|size| size.parse().ok());
    linked.or_else(|| size_of_range(response).filter(|_| !response.status().is_redirection()))
}

fn size_of_range(response: &Response<Body>) -> Option<u64> {
    match header(response, "content-range") {
        Some(range) => range.rsplit('/').next()?.parse().ok(),
        // Ranges are not supported: this is the length of the whole file.
        None => header(response, "content-length")?.parse().ok(),
    }
}

fn length(path: &Path) -> u64 {
    std::fs::metadata(path).map_or(0, |metadata| metadata.len())
}

/// Locks a file. Waits without a limit while another process has the lock; the lock of a dead process is free.
fn lock_file(lock: &Path, file: &str) -> Result<File, Error> {
    let handle = File::create(lock).map_err(Error::io(lock))?;
    match handle.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            tracing::info!(file, "waiting for another process that is fetching this file");
            handle.lock().map_err(Error::io(lock))?;
        }
        // Some network file systems have no locks. The checksum then detects damage by concurrent writers.
        Err(TryLockError::Error(error)) => tracing::warn!(%error, file, "fetching without a lock"),
    }
    Ok(handle)
}

/// Creates the snapshot's entry for a blob: a symbolic or hard link, or the file itself if the file system has no
/// links.
pub(super) fn place(blob: &Path, target: &Path, pointer: &Path) -> Result<(), Error> {
    if pointer.is_symlink() {
        std::fs::remove_file(pointer).map_err(Error::io(pointer))?;
    }
    let linked = std::os::unix::fs::symlink(target, pointer).or_else(|_| std::fs::hard_link(blob, pointer));
    linked.or_else(|_| std::fs::rename(blob, pointer)).map_err(Error::io(pointer))
}
