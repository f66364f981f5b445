//! The errors with which a gateway fails to start or to serve.

use runtime::config::{self, Unusable};

/// An error that keeps a gateway from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// An option has an invalid value.
    #[error(transparent)]
    Option(#[from] Unusable),
    /// The keys cannot be read.
    #[error(transparent)]
    Keys(#[from] config::Error),
    /// The weights of pinned keys cannot be read.
    #[error("cannot read the weights of pinned keys from {}: {error}", path.display())]
    Pins {
        /// The file.
        path: std::path::PathBuf,
        /// The reason.
        error: std::io::Error,
    },
    /// The audit log cannot be written.
    #[error("keys.audit: {0}")]
    Audit(std::io::Error),
    /// No model is configured.
    #[error("no model is served")]
    NoModels,
    /// Two models have the same name.
    #[error("two models are called {0:?}")]
    SameName(String),
    /// A model has no name, or a maximum length of 0.
    #[error("the model {0:?} has an empty name or a maximum length of 0")]
    Model(String),
    /// A reward lacks the model of a part or of a check.
    #[error("no model is served for {0:?}")]
    NoMember(String),
    /// The tokenizer threads cannot be started.
    #[error("cannot start the tokenizer threads")]
    Threads(#[from] std::io::Error),
}

/// An error that keeps a gateway from serving.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The reflection service rejects its own protocol.
    #[error(transparent)]
    Reflection(#[from] tonic_reflection::server::Error),
}
