//! The errors of opening and running a model. Each message is complete: it includes its cause.

use std::path::Path;

use runtime::net::error_with_causes;

/// An error of opening or running a model.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file is missing, or cannot be fetched.
    #[error(transparent)]
    Checkpoint(#[from] checkpoint::Error),
    /// config.json or adapter_config.json is invalid, or has a setting that is not implemented.
    #[error(transparent)]
    Architecture(#[from] architecture::Error),
    /// The weights or the device cannot be used.
    #[error(transparent)]
    Model(#[from] model::Error),
    /// The files of a model or an adapter cannot be used.
    #[error("{place}: {problem}")]
    Files {
        /// The file, folder or repository.
        place: String,
        /// The problem, and what to do.
        problem: String,
    },
    /// The base that an adapter names cannot be used.
    #[error(
        "the adapter {adapter} names the base {base:?}, which cannot be used: {cause}; to choose the base yourself, pass \
         --model BASE --adapter {adapter}"
    )]
    Base {
        /// The folder of the adapter.
        adapter: String,
        /// The name in its config.
        base: String,
        /// The error of the base.
        cause: Box<Self>,
    },
    /// A named adapter cannot be used.
    #[error("the adapter {name:?}: {cause}")]
    Adapter {
        /// The name for clients.
        name: String,
        /// Its error.
        cause: Box<Self>,
    },
    /// A judge cannot be used.
    #[error("the judge {judge}: {problem}")]
    Judge {
        /// Its file, or the name of a built-in one.
        judge: String,
        /// The problem, and what to do.
        problem: String,
    },
    /// An option of a reward does not suit its model. The message begins with the place of the option.
    #[error("{0}")]
    RewardOption(String),
    /// The settings do not fit each other, the model or the machine.
    #[error("{0}")]
    Settings(String),
    /// A gateway or a replica in this process has failed.
    #[error("{0}")]
    Stopped(String),
}

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub(crate) fn in_file(path: &Path, problem: impl ToString) -> Self {
        Self::Files { place: path.display().to_string(), problem: problem.to_string() }
    }

    pub(crate) fn stopped(context: &str, cause: &(dyn std::error::Error + 'static)) -> Self {
        Self::Stopped(format!("{context}: {}", error_with_causes(cause)))
    }
}
