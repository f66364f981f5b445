//! Communication between the ranks of one replica.
//!
//! Tensor parallelism needs two operations: an all-reduce after each row-parallel matmul, and a broadcast from rank 0.
//! [`Collective`] is their interface. Ranks are added up pairwise, (0 + 1) + (2 + 3), so a score does not depend on the
//! timing of ranks or on the type of connection, nor on the number of ranks if each computes a subtree of one sum.
//!
//! - [`Solo`] is a single rank.
//! - [`threads()`] connects threads of one process.
//! - [`Tcp`] connects processes.
//! - [`Seat`] is a rank's place in a collective that can be replaced.
//! - `Nccl` (feature `cuda`) runs operations on the memory of GPUs, queued on a stream. Any collective can form one.
//! - [`NcclOnly`] connects ranks only by NCCL. They use a [`Ticket`] to find each other.

mod activations;
#[cfg(feature = "cuda")]
mod nccl;
mod rows;
mod seat;
mod tcp;
mod threads;
mod ticket;

#[cfg(feature = "cuda")]
use std::sync::Arc;
#[cfg(feature = "cuda")]
use std::sync::atomic::AtomicBool;
#[cfg(feature = "cuda")]
use std::time::Duration;

pub use activations::{Activations, LINE_BYTES};
#[cfg(feature = "cuda")]
use cuda::driver::CudaStream;
#[cfg(feature = "cuda")]
pub use nccl::{Dtype, Nccl, RowFormat};
pub use rows::RowSplit;
pub use seat::Seat;
pub use tcp::{Tcp, TcpGroup};
pub use threads::{Threads, threads};
pub use ticket::{NcclOnly, Ticket};

/// An error of a collective operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another rank has failed or was stopped, so no further operation can succeed.
    #[error("rank {rank} has left the collective")]
    RankLeft {
        /// The rank that left first.
        rank: usize,
    },
    /// The root has passed no numbers to a broadcast, or there is no such rank.
    #[error("rank {root} has nothing to broadcast to a world of {world_size}")]
    NothingToBroadcast {
        /// The root of the broadcast.
        root: usize,
        /// The number of ranks.
        world_size: usize,
    },
    /// The ranks cannot connect, or a peer has sent invalid data.
    #[error("the connection between the ranks: {0}")]
    Connection(std::io::Error),
    /// The shapes of the ranks' activations differ.
    #[error("{own:?} and {others:?} rows and columns cannot be added up")]
    Shape {
        /// Rows and columns of the previous ranks.
        own: (usize, usize),
        /// Rows and columns of the next rank.
        others: (usize, usize),
    },
    /// A library that is needed for GPUs cannot be loaded.
    #[cfg(feature = "cuda")]
    #[error("{library} cannot be loaded: {problem}")]
    Library {
        /// The name of the library.
        library: &'static str,
        /// The error of the system's loader.
        problem: String,
    },
    /// A call of NCCL or of the CUDA driver has failed.
    #[cfg(feature = "cuda")]
    #[error("nccl: {operation}: {problem}")]
    Nccl {
        /// The failed operation.
        operation: &'static str,
        /// The error of NCCL or of the driver.
        problem: String,
    },
    /// The other ranks have not joined an operation in time.
    #[cfg(feature = "cuda")]
    #[error("nccl: {operation}: timeout: the other ranks did not join within {timeout:?}")]
    Overdue {
        /// The operation that timed out.
        operation: &'static str,
        /// The timeout.
        timeout: Duration,
    },
}

/// The operations between the ranks of one replica. Every rank must call the same operations in the same order.
pub trait Collective: Send + Sync {
    /// Returns the number of this rank, starting at 0.
    fn rank(&self) -> usize;

    /// Returns the number of ranks.
    fn world_size(&self) -> usize;

    /// Replaces the activations of each rank by the sum over all ranks. The ranks are added pairwise: (0 + 1) + (2 + 3),
    /// and so on. The sum has the same bits on every rank.
    ///
    /// # Errors
    /// [`Error::RankLeft`] if a rank has left, [`Error::Shape`] if the shapes differ. The activations are undefined
    /// after an error.
    fn all_reduce(&self, activations: &mut Activations) -> Result<(), Error>;

    /// Returns the numbers that rank `root` has passed. Ignores those of other ranks.
    ///
    /// # Errors
    /// [`Error::RankLeft`] if a rank has left, [`Error::NothingToBroadcast`] if `root` has passed none.
    fn broadcast(&self, numbers: Option<Vec<f32>>, root: usize) -> Result<Vec<f32>, Error>;

    /// Ends the collective. May be called on any thread. Ranks that wait in an operation return with an error.
    fn abort(&self);

    /// Returns the ticket for forming an NCCL communicator, if the ranks have no other connection.
    fn ticket(&self) -> Option<&Ticket> {
        None
    }

    /// Returns a rank that is known to have left. Does not wait, so it may miss a rank that has just left.
    #[cfg(feature = "cuda")]
    fn departed_rank(&self) -> Option<usize> {
        None
    }

    /// Forms an NCCL communicator of the same ranks. All ranks must call this. Each call forms a new communicator,
    /// except on a [`Seat`]: there, each collective has a single communicator, on the stream of the first call.
    ///
    /// `max_blocks` limits the blocks of NCCL's kernels, each of which takes a multiprocessor. All ranks must pass the
    /// same number.
    ///
    /// # Errors
    /// Those of [`Nccl::form`]. The collective has ended after an error.
    #[cfg(feature = "cuda")]
    fn nccl(&self, stream: &Arc<CudaStream>, max_blocks: Option<usize>) -> Result<Arc<Nccl>, Error> {
        let limits = nccl::Limits { timeout: nccl::CONNECT_TIMEOUT, max_blocks };
        Nccl::form_cancellable(self, stream, limits, &AtomicBool::new(false)).map(Arc::new)
    }
}

/// A collective of a single rank.
#[derive(Debug, Clone, Copy, Default)]
pub struct Solo;

impl Collective for Solo {
    fn rank(&self) -> usize {
        0
    }

    fn world_size(&self) -> usize {
        1
    }

    fn all_reduce(&self, _activations: &mut Activations) -> Result<(), Error> {
        Ok(())
    }

    fn broadcast(&self, numbers: Option<Vec<f32>>, root: usize) -> Result<Vec<f32>, Error> {
        numbers.filter(|_| root == 0).ok_or(Error::NothingToBroadcast { root, world_size: 1 })
    }

    fn abort(&self) {}
}

#[cfg(test)]
mod tests;
