//! Errors of workers and ranks.

/// An error that keeps a replica or some of its ranks from starting or from going on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A rank could not load the model or compute a step.
    #[error(transparent)]
    Model(#[from] model::Error),
    /// The threads of a rank could not be started.
    #[error("cannot start the threads of rank {rank}: {problem}")]
    Threads {
        /// The rank.
        rank: usize,
        /// The system's error message.
        problem: String,
    },
    /// The thread of a rank has ended. The replica cannot compute any more.
    #[error("rank {0} has stopped")]
    RankStopped(usize),
    /// A rank did not return from a step.
    #[error("a rank has been stuck in a step for {0:?}")]
    Stuck(std::time::Duration),
    /// The device of a rank has failed. Only a new process can use it again.
    #[error("the device of rank {rank} is lost: {problem}")]
    DeviceLost {
        /// The rank.
        rank: usize,
        /// The device's error message.
        problem: String,
    },
    /// The registry refused the worker.
    #[error(transparent)]
    Registry(#[from] discovery::Error),
    /// A name or an address is invalid.
    #[error("{0}")]
    Option(String),
}

// === impl Error ===

impl Error {
    /// Returns true if only a new process can go on.
    pub(crate) fn is_fatal(&self) -> bool {
        matches!(self, Self::DeviceLost { .. } | Self::Stuck(_))
    }
}

impl From<discovery::InvalidKey> for Error {
    fn from(error: discovery::InvalidKey) -> Self {
        Self::Registry(error.into())
    }
}
