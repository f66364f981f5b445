//! Errors that end a job. The error of a single conversation is a [`ScoreFailure`](client::ScoreFailure).

use std::io;
use std::path::{Path, PathBuf};

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error that ends a job.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Standard input is closed.
    #[error("cannot read standard input")]
    StandardInput(#[source] io::Error),
    /// The client cannot go on.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// The model reads no conversation, so every later one would fail too.
    #[error("{0}")]
    Unreadable(String),
    /// The thread that reads the rows cannot be started.
    #[error("cannot start the reader's thread")]
    StartReader(#[source] io::Error),
    /// The thread that reads the rows has panicked, so the input is incomplete.
    #[error("the reader's thread has panicked")]
    ReaderPanicked,
    /// A file cannot be opened or written.
    #[error("cannot write {}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// A temporary file cannot be removed.
    #[error("cannot remove {}", path.display())]
    Remove {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// Another process holds the lock of a file.
    #[error("another run is writing {}", .0.display())]
    Locked(PathBuf),
    /// A file has the results of a run with another header.
    #[error("{} has results of an interrupted run with a different {setting}: remove it to start over", path.display())]
    OtherSettings {
        /// The file.
        path: PathBuf,
        /// The first setting that differs.
        setting: String,
    },
    /// The results of an interrupted run cannot be read.
    #[error("{}: remove it to start over", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// An outage or a timeout has left a run without any score.
    #[error("no row has got a new score, so {} is not replaced; the first failure: {failure}", path.display())]
    NoNewScore {
        /// The existing output.
        path: PathBuf,
        /// The error of the first conversation.
        failure: String,
    },
    /// A score comes from another model than the stored ones.
    #[error("a new score has fingerprint {new}, but the existing scores have {stored}: they cannot be compared")]
    MixedFingerprints {
        /// The fingerprint of the new score.
        new: String,
        /// The fingerprint of the stored scores.
        stored: String,
    },
    /// A score file cannot be used together with the others.
    #[error("{} {problem}", path.display())]
    InconsistentSet {
        /// The file.
        path: PathBuf,
        /// The reason.
        problem: String,
    },
    /// The input has lost rows while it was being scored.
    #[error("--input has fewer rows than when it was scored")]
    InputShrank,
    /// A file of rows cannot be read or written.
    #[error(transparent)]
    Rows(#[from] records::Error),
    /// A stored line is invalid.
    #[error(transparent)]
    BadRow(#[from] records::BadRow),
    /// A header cannot be converted to JSON.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// An open file cannot be inspected or truncated.
    #[error(transparent)]
    Io(#[from] io::Error),
}

// === impl Error ===

impl Error {
    /// Returns a function that turns an I/O error into the failure to write `path`.
    pub fn writing(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Write { path: path.to_owned(), source }
    }

    /// Returns true if the reader of the output has closed the pipe, as `head` does.
    pub fn is_broken_pipe(&self) -> bool {
        matches!(self, Self::Write { source, .. } if source.kind() == io::ErrorKind::BrokenPipe)
    }
}
