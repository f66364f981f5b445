//! Tickets for ranks in several processes that are connected only by NCCL. The leader of a group issues a ticket and
//! sends it to all ranks over its existing connections, so no further port is opened.

use std::io;

use crate::{Activations, Collective, Error};

/// The data that ranks need to form an NCCL communicator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ticket {
    /// Version of NCCL that all ranks must have, as NCCL encodes it: 23203 is 2.32.3.
    pub version: u32,
    /// Unique id of the communicator, 128 bytes.
    pub id: Vec<u8>,
}

/// A collective of ranks that only exchange data between GPUs.
pub struct NcclOnly {
    rank: usize,
    world_size: usize,
    ticket: Ticket,
}

// === impl Ticket ===

impl Ticket {
    /// Returns the version of the installed NCCL.
    ///
    /// # Errors
    /// If NCCL is missing, or this build is without CUDA.
    pub fn installed_version() -> Result<u32, Error> {
        #[cfg(feature = "cuda")]
        return crate::nccl::version();
        #[cfg(not(feature = "cuda"))]
        Err(without_cuda())
    }

    /// Issues a ticket for one communicator. Call this only when all ranks are ready: for each ticket, a thread of NCCL
    /// in this process waits for the ranks, forever if one is missing.
    ///
    /// # Errors
    /// Those of [`Self::installed_version`], and errors of NCCL.
    pub fn issue() -> Result<Self, Error> {
        #[cfg(feature = "cuda")]
        return Ok(Self { version: crate::nccl::version()?, id: crate::nccl::unique_id()? });
        #[cfg(not(feature = "cuda"))]
        Err(without_cuda())
    }
}

#[cfg(not(feature = "cuda"))]
fn without_cuda() -> Error {
    Error::Connection(io::Error::new(io::ErrorKind::Unsupported, "this build does not include CUDA, which NCCL needs"))
}

// === impl NcclOnly ===

impl NcclOnly {
    /// Creates the end of a rank in a collective of `world_size` ranks.
    pub fn new(rank: usize, world_size: usize, ticket: Ticket) -> Self {
        Self { rank, world_size, ticket }
    }
}

impl Collective for NcclOnly {
    fn rank(&self) -> usize {
        self.rank
    }

    fn world_size(&self) -> usize {
        self.world_size
    }

    fn all_reduce(&self, _activations: &mut Activations) -> Result<(), Error> {
        Err(only_on_gpus())
    }

    fn broadcast(&self, _numbers: Option<Vec<f32>>, _root: usize) -> Result<Vec<f32>, Error> {
        Err(only_on_gpus())
    }

    /// Does nothing. A [`Seat`](crate::Seat) cancels forming a communicator, and a formed communicator is aborted
    /// itself.
    fn abort(&self) {}

    fn ticket(&self) -> Option<&Ticket> {
        Some(&self.ticket)
    }
}

fn only_on_gpus() -> Error {
    Error::Connection(io::Error::new(
        io::ErrorKind::Unsupported,
        "ranks that are connected only by NCCL cannot exchange data outside of GPUs",
    ))
}
