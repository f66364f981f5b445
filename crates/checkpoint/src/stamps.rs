//! Notices that files were written or replaced, from their metadata alone.

use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{fmt, io};

use crate::directory::list_files;
use crate::file_names::{ADAPTER_CONFIG, is_checkpoint_file};
use crate::{Checkpoint, Error};

/// The state of some files at one moment.
#[derive(Debug, Clone, Default)]
pub struct FileStamps(Vec<FileState>);

/// The state of the file at a path.
#[derive(Debug, Clone)]
struct FileState {
    path: PathBuf,
    /// The path without links; None for a missing file, as is the stamp.
    target: Option<PathBuf>,
    stamp: Option<ChangeStamp>,
    was_settled: bool,
}

/// The metadata that changes when a file is written or replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChangeStamp {
    device: u64,
    inode: u64,
    pub(crate) size: u64,
    /// The time of modification since 1970, for file systems that keep no other.
    modified: Duration,
    /// The time of the last change since 1970. Unlike the time of modification, no copier can set it.
    changed: Duration,
}

/// Time without a change after which a folder counts as written.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// Time limit for a folder to become quiet.
const QUIET_TIMEOUT: Duration = Duration::from_secs(10);
/// Upper bound of a tick of the clock with which file systems set precise times.
const MAX_CLOCK_TICK: Duration = Duration::from_millis(100);

// === impl FileStamps ===

impl FileStamps {
    /// Reads the state of the files of checkpoints.
    pub fn of_checkpoints<'a>(checkpoints: impl IntoIterator<Item = &'a Checkpoint>) -> Self {
        Self::read(checkpoints.into_iter().flat_map(Checkpoint::files).map(Path::to_owned))
    }

    /// Waits until no file of a model has changed in these folders for two seconds, and returns their state. A name that
    /// is no folder is skipped.
    ///
    /// # Errors
    /// If files keep changing.
    pub fn wait_until_quiet(folders: &[&Path]) -> Result<Self, Error> {
        let start = Instant::now();
        let mut stamps = Self::of_folders(folders);
        loop {
            std::thread::sleep(QUIET_TIME.saturating_sub(stamps.age()));

            let later = Self::of_folders(folders);
            let Some(file) = later.first_difference(&stamps).or_else(|| stamps.first_difference(&later)) else {
                return Ok(later);
            };
            if start.elapsed() >= QUIET_TIMEOUT {
                return Err(Error::StillWritten(file.to_owned()));
            }
            stamps = later;
        }
    }

    /// Checks that all files are as they were.
    ///
    /// # Errors
    /// Names a file that was written, replaced or removed.
    pub fn check_unchanged(&self) -> Result<(), Error> {
        let now = Self::read(self.0.iter().map(|file| file.path.clone()));
        now.first_difference(self).map_or(Ok(()), |file| Err(Error::StillWritten(file.to_owned())))
    }

    fn read(paths: impl Iterator<Item = PathBuf>) -> Self {
        Self(paths.map(FileState::read).collect())
    }

    fn of_folders(folders: &[&Path]) -> Self {
        let model_files = |folder: &&Path| {
            let names = list_files(folder).unwrap_or_default();
            names.iter().filter(|name| may_become_model_file(name)).map(|name| folder.join(name)).collect::<Vec<_>>()
        };
        Self::read(folders.iter().flat_map(model_files))
    }

    /// Returns the time since the last change; zero if the clock of the file system is ahead.
    fn age(&self) -> Duration {
        self.0.iter().filter_map(|file| file.stamp.map(ChangeStamp::age)).min().unwrap_or(Duration::MAX)
    }

    /// Returns a file that `other` lacks, or has in another state.
    fn first_difference(&self, other: &Self) -> Option<&Path> {
        let file = self.0.iter().find(|file| !other.0.iter().any(|other| file.matches(other)))?;
        Some(&file.path)
    }
}

/// Returns true for the files of a model, and for the temporary names under which safetensors and copiers write them.
/// A trainer's log in the same folder may keep changing.
fn may_become_model_file(name: &str) -> bool {
    is_checkpoint_file(name) || name == ADAPTER_CONFIG || name.starts_with(".tmp") || name.contains(".safetensors")
}

// === impl FileState ===

impl FileState {
    fn read(path: PathBuf) -> Self {
        let stamp = ChangeStamp::read(&path);
        Self { target: path.canonicalize().ok(), path, stamp, was_settled: stamp.is_some_and(ChangeStamp::is_settled) }
    }

    fn matches(&self, other: &Self) -> bool {
        if self.path != other.path {
            return false;
        }
        match (self.stamp, other.stamp) {
            // Mounted buckets renumber closed files. A file that replaces a settled one has a later time of change.
            (Some(own), Some(stamp)) if self.was_settled && other.was_settled && self.target == other.target => {
                own == ChangeStamp { inode: own.inode, ..stamp }
            }
            _ => self.stamp == other.stamp,
        }
    }
}

// === impl ChangeStamp ===

impl ChangeStamp {
    /// Reads the stamp of a file, or of the target of a link; None if it is missing.
    fn read(path: &Path) -> Option<Self> {
        Some(Self::new(&std::fs::metadata(path).ok()?))
    }

    pub(crate) fn of_file(file: &File) -> io::Result<Self> {
        Ok(Self::new(&file.metadata()?))
    }

    fn new(metadata: &Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            size: metadata.len(),
            modified: since_1970(metadata.mtime(), metadata.mtime_nsec()),
            changed: since_1970(metadata.ctime(), metadata.ctime_nsec()),
        }
    }

    /// Returns true if the file system keeps fractions of a second.
    pub(crate) fn is_precise(self) -> bool {
        self.changed.subsec_nanos() != 0
    }

    /// Returns true if any later write changes the stamp. One in the same tick of the clock would not.
    pub(crate) fn is_settled(self) -> bool {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        now.abs_diff(self.changed) > if self.is_precise() { MAX_CLOCK_TICK } else { QUIET_TIME }
    }

    fn age(self) -> Duration {
        (UNIX_EPOCH + self.changed).elapsed().unwrap_or_default()
    }
}

impl fmt::Display for ChangeStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { device, inode, size, modified, changed } = self;
        write!(f, "{device} {inode} {size} {} {}", modified.as_nanos(), changed.as_nanos())
    }
}

fn since_1970(seconds: i64, nanoseconds: i64) -> Duration {
    Duration::new(seconds.try_into().unwrap_or_default(), nanoseconds.try_into().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_new_inode_number_alone_is_no_change_of_a_settled_file() {
        let before = FileState { was_settled: true, ..FileState::read("Cargo.toml".into()) };
        let stamp = before.stamp.unwrap();
        let renumbered = FileState { stamp: Some(ChangeStamp { inode: stamp.inode + 1, ..stamp }), ..before.clone() };

        assert!(renumbered.matches(&before));
        assert!(!renumbered.matches(&FileState { was_settled: false, ..before.clone() }));
        assert!(!renumbered.matches(&FileState { target: Some("other".into()), ..before }));
    }

    #[test]
    fn a_replaced_or_removed_file_is_named_and_a_log_is_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name| folder.path().join(name);
        fs::write(path("model.safetensors"), "old").unwrap();
        fs::write(path("train.log"), "step 1").unwrap();
        let stamps = FileStamps::of_folders(&[folder.path()]);

        fs::write(path("train.log"), "step 1, step 2").unwrap();
        assert!(stamps.check_unchanged().is_ok());

        fs::write(path(".tmp1"), "new").unwrap();
        assert!(FileStamps::of_folders(&[folder.path()]).first_difference(&stamps).is_some());
        fs::rename(path(".tmp1"), path("model.safetensors")).unwrap();
        assert!(stamps.check_unchanged().unwrap_err().to_string().contains("model.safetensors"));

        fs::remove_file(path("model.safetensors")).unwrap();
        assert!(stamps.check_unchanged().is_err());
    }
}
