//! Errors of workers and ranks.

use crate::fault::Fault;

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
    #[error("a rank has been stuck in a step for {timeout:?}{location}")]
    Stuck {
        /// The time that it was waited for.
        timeout: std::time::Duration,
        /// The suffix that names the GPUs.
        location: String,
    },
    /// The device of a rank has failed. Only a new process can use it again.
    #[error(
        "the device of rank {rank} is lost: {problem}; if another GPU fails too, the bug is Assay's: report the error of \
         a run with one rank and CUDA_LAUNCH_BLOCKING=1, and let vLLM compute the model meanwhile \
         (docs/runbook.md#gpu-errors)"
    )]
    DeviceLost {
        /// The rank.
        rank: usize,
        /// The device's error message.
        problem: String,
    },
    /// The replica computes wrong scores, or none.
    #[error("{place}: {fault}")]
    Fault {
        /// The replica and its devices.
        place: String,
        /// The finding.
        fault: Fault,
        /// True if a rank has not returned from its step.
        is_stuck: bool,
    },
    /// A step could not read its weights from disk.
    #[error("{0}")]
    UnreadableWeights(String),
    /// The memory that was planned for the weights is no longer there.
    #[error("other versions have taken the memory for these weights: unload one, or raise --weights-memory")]
    WeightsMemory,
    /// The files have changed while they were read.
    #[error(transparent)]
    Files(#[from] checkpoint::Error),
    /// The files are not those that the generation stands for.
    #[error(transparent)]
    Content(#[from] generations::ContentError),
    /// The files of a named adapter are not those that the generation has served with.
    #[error(
        "the adapter {name:?} has other files than generation {generation} has served with: put the former files back, \
         load a new generation, or restart the process"
    )]
    OtherAdapter {
        /// The name for clients.
        name: String,
        /// The generation.
        generation: u64,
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
        matches!(self, Self::DeviceLost { .. }) || self.is_stuck()
    }

    /// Returns true if a rank has not returned from its step.
    pub(crate) fn is_stuck(&self) -> bool {
        matches!(self, Self::Stuck { .. } | Self::Fault { is_stuck: true, .. })
    }
}

impl From<discovery::InvalidKey> for Error {
    fn from(error: discovery::InvalidKey) -> Self {
        Self::Registry(error.into())
    }
}
