//! Communication between GPUs over NCCL, without copies to the host.
//!
//! An [`Nccl`] is formed over any other [`Collective`], which distributes the communicator's id. It belongs to one
//! stream, on which its operations are queued. No function waits for a GPU, but operations wait for the other ranks in
//! this process, so each rank needs a thread.
//!
//! NCCL runs in non-blocking mode, so that another thread can abort a communicator at any time. Calls that are "in
//! progress" are polled until they are complete. docs/design/gpu.md describes the order of sums and its cost.
//! NCCL leaks a thread if a rank never joins, so the ranks connect only when all of them are running.
//!
//! CUDA and NCCL are loaded at first use. If they are missing, functions return [`Error::Library`].

#![allow(unsafe_code, reason = "NCCL is a C library that works on the memory of GPUs")]

mod barrier;
mod calls;
mod forming;
mod library;
mod slot;
mod transfers;
mod types;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::{Collective, Error, RowSplit};
use barrier::LocalBarrier;
use calls::{Comm, RankCalls};
use cuda::driver::CudaStream;
use library::{Library, Status};
pub(crate) use slot::CommunicatorSlot;
use transfers::{LocalCopy, Transfer};

/// Timeout for forming a communicator, and for operations that connect ranks for the first time. NCCL is loaded from
/// disk and examines all GPUs, connections and its own kernels. This usually takes seconds, on some machines a minute.
/// A rank that has left is detected immediately over the other collective.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for the regular shutdown of a communicator with operations in the stream.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The type of numbers in the memory of a GPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dtype {
    /// 32 bits.
    F32,
    /// 16 bits with 5 exponent bits.
    F16,
    /// 16 bits with 8 exponent bits.
    Bf16,
}

/// The format of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowFormat {
    /// Number of elements in a row.
    pub width: usize,
    /// Type of the elements.
    pub dtype: Dtype,
}

/// The limits of a communicator.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Timeout for forming it, and for operations that connect ranks for the first time.
    pub(crate) timeout: Duration,
    /// Maximum number of blocks of its kernels. None leaves it to NCCL.
    pub(crate) max_blocks: Option<usize>,
}

/// One rank's end of an NCCL communicator, on one stream.
///
/// A CUDA graph that contains an operation of a communicator must be destroyed before the communicator ends, or
/// directly after it. NCCL frees no memory while such a graph exists, and the graph cannot be used with another
/// communicator.
pub struct Nccl {
    rank: usize,
    world_size: usize,
    timeout: Duration,
    calls: RankCalls,
    barrier: Arc<LocalBarrier>,
    /// None after an abort. The lock is held for one call of NCCL at a time, which never waits for other ranks.
    comm: Mutex<Option<Comm>>,
}

/// Returns the version of the installed NCCL.
pub(crate) fn version() -> Result<u32, Error> {
    Library::get()?.version()
}

/// Generates the unique id of a new communicator.
pub(crate) fn unique_id() -> Result<Vec<u8>, Error> {
    Ok(Library::get()?.unique_id()?.to_vec())
}

// === impl Dtype ===

impl Dtype {
    /// Returns the size of a number in bytes.
    pub fn bytes(self) -> usize {
        match self {
            Self::F32 => 4,
            Self::F16 | Self::Bf16 => 2,
        }
    }
}

// === impl RowFormat ===

impl RowFormat {
    /// Returns the size of `rows` rows in bytes.
    fn bytes(self, rows: usize) -> u64 {
        (rows * self.width * self.dtype.bytes()) as u64
    }
}

// === impl Nccl ===

impl Nccl {
    /// Returns the version of the installed NCCL, such as "2.30.3".
    ///
    /// # Errors
    /// [`Error::Library`] if NCCL cannot be loaded.
    pub fn available() -> Result<String, Error> {
        Ok(library::format_version(version()?))
    }

    /// Forms a communicator of the ranks of `control`. All ranks must call this, each with a stream on its GPU.
    ///
    /// `timeout` limits the time for forming the communicator, and for later operations that connect ranks for the
    /// first time.
    ///
    /// # Errors
    /// - [`Error::Library`] if NCCL is missing
    /// - [`Error::RankLeft`] if a rank has left
    /// - [`Error::Overdue`] after the timeout
    /// - [`Error::Nccl`] if NCCL fails
    ///
    /// After an error `control` is aborted, so that no rank waits for this one. Either all ranks have the communicator,
    /// or none.
    pub fn form<C>(control: &C, stream: &Arc<CudaStream>, timeout: Duration) -> Result<Self, Error>
    where
        C: Collective + ?Sized,
    {
        Self::form_cancellable(control, stream, Limits { timeout, max_blocks: None }, &AtomicBool::new(false))
    }

    /// Forms a communicator like [`Self::form`]. Returns [`Error::RankLeft`] soon after another thread sets
    /// `cancelled`.
    pub(crate) fn form_cancellable<C>(
        control: &C,
        stream: &Arc<CudaStream>,
        limits: Limits,
        cancelled: &AtomicBool,
    ) -> Result<Self, Error>
    where
        C: Collective + ?Sized,
    {
        forming::form(control, stream, limits, cancelled).inspect_err(|_| control.abort())
    }

    /// Returns the number of this rank, starting at 0.
    pub fn rank(&self) -> usize {
        self.rank
    }

    /// Returns the number of ranks.
    pub fn world_size(&self) -> usize {
        self.world_size
    }

    /// Sends each rank its slice of this rank's rows. `send` has `split.rows()` rows. `receive` gets one slice of
    /// `split.range(self.rank()).len()` rows from each rank, in rank order. The caller adds them in this order, so that
    /// the sum is reproducible.
    ///
    /// # Errors
    /// [`Error::RankLeft`] after an abort. [`Error::Nccl`] if NCCL fails, or if `split` is for another number of ranks.
    /// As in all operations, the communicator is aborted after an error of NCCL.
    ///
    /// # Safety
    /// - Both buffers are memory of the stream's GPU, large enough for the rows, and do not overlap.
    /// - Only the stream uses them until it has completed the operation.
    /// - All ranks call the same operations with the same rows in the same order.
    pub unsafe fn exchange(&self, send: u64, receive: u64, split: RowSplit, row: RowFormat) -> Result<(), Error> {
        self.check_split("exchange", split)?;
        let (local, peers) = transfers::exchange(self.rank, split, row, send, receive);
        // SAFETY: guaranteed by the caller
        unsafe { self.transfer("exchange", local, &peers, row) }
    }

    /// Sends this rank's slice to all ranks and receives theirs. `slice` has `split.range(self.rank()).len()` rows,
    /// `output` gets `split.rows()` rows. The slice may already be at its place in `output`.
    ///
    /// # Errors
    /// Those of [`Self::exchange`].
    ///
    /// # Safety
    /// The conditions of [`Self::exchange`], except that the slice may be at its place in `output`.
    pub unsafe fn all_gather(&self, slice: u64, output: u64, split: RowSplit, row: RowFormat) -> Result<(), Error> {
        self.check_split("all-gather", split)?;

        if split.is_even() {
            let slice_format = RowFormat { width: split.range(self.rank).len() * row.width, dtype: row.dtype };
            // SAFETY: guaranteed by the caller
            let call = |comm: &Comm| unsafe { self.calls.all_gather(comm, slice, output, slice_format) };
            return self.run("all-gather", call);
        }

        let (local, peers) = transfers::all_gather(self.rank, split, row, slice, output);
        // SAFETY: guaranteed by the caller
        unsafe { self.transfer("all-gather", local, &peers, row) }
    }

    /// Checks that the communicator still works. Results of the stream are valid only if a check after the computation
    /// succeeds, because the kernels of an aborted communicator end early and leave undefined data in their buffers.
    ///
    /// # Errors
    /// [`Error::RankLeft`] after an abort, [`Error::Nccl`] if NCCL has detected an error.
    pub fn check(&self) -> Result<(), Error> {
        self.with_comm(|comm| self.calls.state(comm)).map(drop).or_else(|error| self.fail(error))
    }

    /// Aborts the communicator. May be called on any thread. Pending and later operations of this rank end with an
    /// error. Other ranks must abort their communicators themselves.
    pub fn abort(&self) {
        // Until NCCL returns, it may still enqueue a pending operation. The lock keeps that operation from failing
        // earlier, because its caller then frees the buffers.
        let mut locked = self.comm.lock();
        if let Some(comm) = locked.take() {
            self.calls.abort(comm);
        }
    }

    /// Copies this rank's own part, and exchanges the others.
    ///
    /// # Safety
    /// Only the stream may use the buffers until it has completed the operation.
    unsafe fn transfer(
        &self,
        operation: &'static str,
        local: LocalCopy,
        peers: &[Transfer],
        row: RowFormat,
    ) -> Result<(), Error> {
        // The copy blocks if the stream is full, so it must not hold the lock that an abort needs.
        // SAFETY: guaranteed by the caller
        unsafe { self.calls.copy(local, row) }.or_else(|error| self.fail(error))?;
        // SAFETY: as above
        self.run(operation, |comm| unsafe { self.calls.transfer(comm, peers, row) })
    }

    /// Makes a call together with the other ranks in this process, and waits until it is complete on all of them.
    fn run(&self, operation: &'static str, call: impl FnOnce(&Comm) -> Result<Status, Error>) -> Result<(), Error> {
        self.meet_local_ranks(operation)?;
        match self.with_comm(call) {
            Ok(Status::Done) => {}
            Ok(Status::InProgress) => self.wait_until_done(operation, self.timeout, &|| None)?,
            Err(error) => return self.fail(error),
        }
        self.meet_local_ranks(operation)
    }

    /// Waits for the other ranks in this process, until an abort or the timeout.
    fn meet_local_ranks(&self, operation: &'static str) -> Result<(), Error> {
        self.barrier.wait(|waited| {
            if waited >= self.timeout {
                return self.fail(Error::Overdue { operation, timeout: self.timeout });
            }
            self.with_comm(|_| Ok(()))
        })
    }

    /// Polls until the last call is complete, or `departed_rank` returns a rank that has left.
    fn wait_until_done(
        &self,
        operation: &'static str,
        timeout: Duration,
        departed_rank: &dyn Fn() -> Option<usize>,
    ) -> Result<(), Error> {
        let start = Instant::now();
        loop {
            match self.with_comm(|comm| self.calls.state(comm)) {
                Ok(Status::Done) => return Ok(()),
                Ok(Status::InProgress) => {}
                Err(Error::Nccl { problem, .. }) => return self.fail(Error::Nccl { operation, problem }),
                Err(error) => return self.fail(error),
            }

            if let Some(rank) = departed_rank() {
                return self.fail(Error::RankLeft { rank });
            }
            if start.elapsed() >= timeout {
                return self.fail(Error::Overdue { operation, timeout });
            }
            pause_before_poll(start.elapsed());
        }
    }

    fn with_comm<T>(&self, call: impl FnOnce(&Comm) -> Result<T, Error>) -> Result<T, Error> {
        self.comm.lock().as_ref().ok_or(Error::RankLeft { rank: self.rank }).and_then(call)
    }

    fn fail(&self, error: Error) -> Result<(), Error> {
        self.abort();
        Err(error)
    }

    fn check_split(&self, operation: &'static str, split: RowSplit) -> Result<(), Error> {
        if split.world_size() == self.world_size {
            return Ok(());
        }
        let problem = format!("rows are split over {} ranks, and there are {}", split.world_size(), self.world_size);
        Err(Error::Nccl { operation, problem })
    }
}

/// Waits before the next poll. Most calls complete within microseconds, where sleeping would take too long. Forming
/// takes about a second.
fn pause_before_poll(waited: Duration) {
    match waited.as_micros() {
        0..1_000 => std::thread::yield_now(),
        1_000..100_000 => std::thread::sleep(Duration::from_micros(50)),
        _ => std::thread::sleep(Duration::from_millis(2)),
    }
}

impl Drop for Nccl {
    fn drop(&mut self) {
        let finalized = match self.with_comm(|comm| self.calls.finalize(comm)) {
            Ok(Status::Done) => Ok(()),
            Ok(Status::InProgress) => self.wait_until_done("finalize", SHUTDOWN_TIMEOUT, &|| None),
            Err(error) => self.fail(error),
        };

        let comm = self.comm.lock().take();
        if let (Ok(()), Some(comm)) = (finalized, comm) {
            self.calls.destroy(comm);
        }
    }
}

#[cfg(test)]
mod tests;
