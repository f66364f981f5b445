//! The private folder of a job. Its files appear whole or not at all, also on NFS.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::NamedTempFile;

/// A folder that only this user can use.
#[derive(Clone)]
pub(super) struct JobFolder(PathBuf);

const PRIVATE_MODE: u32 = 0o700;
/// The bits of a mode for the group and for others.
const SHARED_BITS: u32 = 0o077;

impl JobFolder {
    /// Opens the folder, and creates it if it is missing.
    pub(super) fn open(path: &Path) -> Result<Self> {
        let metadata = make_private(path).with_context(|| format!("cannot use the folder {}", path.display()))?;
        ensure!(
            metadata.uid() == rustix::process::geteuid().as_raw() && metadata.mode() & SHARED_BITS == 0,
            "other users have access to {}, which gets the job's secrets: name a new folder for the job",
            path.display()
        );
        Ok(Self(std::path::absolute(path)?))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Creates a folder within, unless it exists.
    pub(super) fn create_folder(&self, name: &str) -> Result<()> {
        Self::open(&self.0.join(name)).map(drop)
    }

    /// Reads a JSON file; None if it is missing.
    pub(super) fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        let path = self.0.join(name);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            bytes => bytes.with_context(|| format!("cannot read {}", path.display()))?,
        };
        // the parser's message could quote a secret
        let value = serde_json::from_slice(&bytes).ok();
        value.map(Some).with_context(|| format!("{} is damaged: name a new folder for the job", path.display()))
    }

    /// Stores a value unless another node was first. Returns the value that holds.
    pub(super) fn propose<T: Serialize + DeserializeOwned>(&self, name: &str, value: &T) -> Result<T> {
        let path = self.create(name, &serde_json::to_string_pretty(value)?)?;
        self.read(name)?.with_context(|| format!("{} was removed", path.display()))
    }

    /// Writes a file unless it exists, and returns its path.
    pub(super) fn create(&self, name: &str, text: &str) -> Result<PathBuf> {
        let path = self.0.join(name);
        match self.write_temporary(text).and_then(|file| Ok(file.persist_noclobber(&path)?)) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                Err(error).with_context(|| format!("cannot write {}", path.display()))
            }
            _ => Ok(path),
        }
    }

    /// Writes a JSON file, also if it exists.
    pub(super) fn replace(&self, name: &str, value: &impl Serialize) -> Result<()> {
        self.replace_text(name, &serde_json::to_string(value)?)
    }

    /// Writes a file, also if it exists.
    pub(super) fn replace_text(&self, name: &str, text: &str) -> Result<()> {
        let path = self.0.join(name);
        let written = self.write_temporary(text).and_then(|file| Ok(file.persist(&path)?));
        written.map(drop).with_context(|| format!("cannot write {}", path.display()))
    }

    /// Replaces each file below a path by a copy, in the order of their names. A process that has them open no longer
    /// changes or locks them.
    pub(super) fn replace_by_copies(&self, path: &Path) -> io::Result<()> {
        if path.is_dir() {
            let mut entries = path.read_dir()?.collect::<io::Result<Vec<_>>>()?;
            entries.sort_by_key(fs::DirEntry::file_name);
            return entries.iter().try_for_each(|entry| self.replace_by_copies(&entry.path()));
        }

        let mut copy = NamedTempFile::new_in(&self.0)?;
        io::copy(&mut File::open(path)?, copy.as_file_mut())?;
        copy.as_file().sync_all()?;
        copy.persist(path)?;
        Ok(())
    }

    /// Returns the time of the file system, whose clock all nodes share. The write also renews NFS's cached listing.
    pub(super) fn now(&self) -> io::Result<SystemTime> {
        NamedTempFile::new_in(&self.0)?.as_file().metadata()?.modified()
    }

    /// Returns the time of a file's last change. NFS asks its server only for a file that is opened.
    pub(super) fn modified(&self, name: &str) -> io::Result<SystemTime> {
        File::open(self.0.join(name))?.metadata()?.modified()
    }

    fn write_temporary(&self, text: &str) -> io::Result<NamedTempFile> {
        let mut file = NamedTempFile::new_in(&self.0)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        Ok(file)
    }
}

/// Creates a private folder, or closes an empty one. A folder with other content keeps its mode.
fn make_private(path: &Path) -> io::Result<fs::Metadata> {
    DirBuilder::new().recursive(true).mode(PRIVATE_MODE).create(path)?;
    if fs::read_dir(path)?.next().is_none() {
        fs::set_permissions(path, Permissions::from_mode(PRIVATE_MODE))?;
    }
    fs::metadata(path)
}
