//! Errors of a training run: those of its steps, and those of its files.

use std::io;
use std::path::PathBuf;

/// The cause of an error, which may come from any of several libraries.
pub(super) type Cause = Box<dyn std::error::Error + Send + Sync>;

/// An error that ends a training run.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The trainer has failed.
    #[error(transparent)]
    Trainer(#[from] crate::Error),
    /// No prompt can be held out.
    #[error("all pairs have the same prompt: at least two prompts are needed, so that one can be held out")]
    SinglePrompt,
    /// No linear head fits the features of the pairs.
    #[error("cannot fit an initial reward head")]
    InitialHead(#[source] Cause),
    /// A file cannot be read or created.
    #[error("{}", path.display())]
    Open {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// A file of tensors cannot be written.
    #[error("cannot write {}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The reason.
        source: Cause,
    },
    /// The file with the state of an earlier run is invalid.
    #[error("{} is damaged: to start over, choose another output folder, or remove this one", path.display())]
    DamagedState {
        /// The file.
        path: PathBuf,
        /// The reason, unless an entry is just missing.
        source: Option<Cause>,
    },
    /// The tensors of a state cannot be read.
    #[error(transparent)]
    StateTensors(#[from] safetensors::SafeTensorError),
    /// The settings of a whole checkpoint cannot be written.
    #[error(transparent)]
    Checkpoint(#[from] checkpoint::Error),
    /// The settings of an adapter cannot be written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A value cannot be converted to JSON.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}
