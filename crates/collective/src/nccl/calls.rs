//! NCCL calls on a rank's stream. Each function makes the rank's GPU the current one and then calls the library.

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::ptr::{NonNull, null, null_mut};
use std::sync::Arc;

use super::library::{Id, Library, Status};
use super::transfers::{LocalCopy, Transfer};
use super::types::{cudaStream_t, ncclComm_t, ncclConfig_t, ncclDataType_t, ncclUniqueId};
use super::{Dtype, RowFormat};
use crate::Error;
use cuda::driver::{CudaStream, DriverError};

/// NCCL's handle of a communicator. `destroy` and `abort` take it by value, so it cannot be freed twice.
#[derive(Debug)]
pub(super) struct Comm(NonNull<c_void>);

// SAFETY: NCCL accepts calls for a communicator from any thread, one at a time. A `Comm` cannot be copied, and calls
// need a reference to it, which `Nccl` provides only under a lock.
unsafe impl Send for Comm {}

/// NCCL's functions for one rank and its stream. None of them waits for other ranks.
pub(super) struct RankCalls {
    library: &'static Library,
    stream: Arc<CudaStream>,
}

/// `NCCL_API_MAGIC`, `NCCL_CONFIG_UNDEF_INT`, and the version whose [`ncclConfig_t`] has the fields below. An older
/// library reads the fields that it knows. A newer one uses defaults for fields that this version does not have.
const CONFIG_MAGIC: c_uint = 0xcafe_beef;
const UNDEFINED: c_int = c_int::MIN;
const CONFIG_VERSION: c_uint = 2_28_00;

// === impl RankCalls ===

impl RankCalls {
    /// Creates the interface for a stream.
    pub(super) fn new(library: &'static Library, stream: &Arc<CudaStream>) -> Self {
        Self { library, stream: Arc::clone(stream) }
    }

    /// Starts forming a communicator. [`Self::state`] reports when it is complete.
    pub(super) fn init(
        &self,
        id: &Id,
        rank: usize,
        world_size: usize,
        max_blocks: Option<usize>,
    ) -> Result<Comm, Error> {
        self.bind()?;

        let id = ncclUniqueId { internal: id.map(|byte| byte as c_char) };
        let mut comm: ncclComm_t = null_mut();
        let mut config = config(max_blocks);
        // SAFETY: NCCL copies the configuration, and the pointer is valid for writing the communicator
        let code = unsafe { (self.library.init)(&mut comm, world_size as c_int, id, rank as c_int, &mut config) };

        let status = self.library.status("ncclCommInitRankConfig", code);
        match (status, NonNull::new(comm)) {
            (Ok(_), Some(comm)) => Ok(Comm(comm)),
            (Ok(_), None) => {
                Err(Error::Nccl { operation: "ncclCommInitRankConfig", problem: "no communicator returned".to_owned() })
            }
            (Err(error), comm) => {
                if let Some(comm) = comm {
                    self.abort(Comm(comm));
                }
                Err(error)
            }
        }
    }

    /// Returns the state of the last call, or an error if the communicator has failed.
    pub(super) fn state(&self, comm: &Comm) -> Result<Status, Error> {
        let mut state = 0;
        // SAFETY: the communicator is alive, because there is a reference to it
        let code = unsafe { (self.library.get_async_error)(raw(comm), &mut state) };
        self.library.check("ncclCommGetAsyncError", code)?;
        self.library.status("an operation", state)
    }

    /// Starts the regular shutdown of a communicator.
    pub(super) fn finalize(&self, comm: &Comm) -> Result<Status, Error> {
        // SAFETY: as above
        self.library.status("ncclCommFinalize", unsafe { (self.library.finalize)(raw(comm)) })
    }

    /// Frees a finalized communicator.
    pub(super) fn destroy(&self, comm: Comm) {
        // SAFETY: nobody else has the communicator. The result is not checked with `state`, because that would use
        // freed memory.
        unsafe { (self.library.destroy)(raw(&comm)) };
    }

    /// Frees a communicator in any state and stops its kernels.
    pub(super) fn abort(&self, comm: Comm) {
        // SAFETY: as above
        unsafe { (self.library.abort)(raw(&comm)) };
    }

    /// Concatenates the slices of all ranks in rank order. `row` is the format of a slice, taken as one row.
    ///
    /// # Safety
    /// Only the stream may use the buffers until it has completed the operation. The output buffer must have space for
    /// all slices.
    pub(super) unsafe fn all_gather(
        &self,
        comm: &Comm,
        slice: u64,
        output: u64,
        row: RowFormat,
    ) -> Result<Status, Error> {
        self.bind()?;

        let from = slice as *const c_void;
        let to = output as *mut c_void;
        // SAFETY: the caller guarantees that the stream may use the buffers
        let code =
            unsafe { (self.library.all_gather)(from, to, row.width, nccl_dtype(row.dtype), raw(comm), self.stream()) };
        self.library.status("ncclAllGather", code)
    }

    /// Copies this rank's own part.
    ///
    /// # Safety
    /// Only the stream may use the buffers until it has completed the copy.
    pub(super) unsafe fn copy(&self, local: LocalCopy, row: RowFormat) -> Result<(), Error> {
        if local.from != local.to && local.rows > 0 {
            let bytes = row.bytes(local.rows) as usize;
            // SAFETY: the caller guarantees that the stream may use the buffers
            unsafe { self.stream.copy(local.to, local.from, bytes) }?;
        }
        Ok(())
    }

    /// Sends parts to other ranks and receives theirs, all at once.
    ///
    /// # Safety
    /// Only the stream may use the buffers until it has completed the operation.
    pub(super) unsafe fn transfer(&self, comm: &Comm, peers: &[Transfer], row: RowFormat) -> Result<Status, Error> {
        self.bind()?;
        if peers.is_empty() {
            return Ok(Status::Done);
        }

        let library = self.library;
        let dtype = nccl_dtype(row.dtype);
        let queue = |transfer: &Transfer| match *transfer {
            Transfer::Send { peer, address, rows } => {
                let from = address as *const c_void;
                let count = rows * row.width;
                let peer = peer as c_int;
                // SAFETY: the caller guarantees that the stream may read this buffer
                let code = unsafe { (library.send)(from, count, dtype, peer, raw(comm), self.stream()) };
                library.check("ncclSend", code)
            }
            Transfer::Receive { peer, address, rows } => {
                let to = address as *mut c_void;
                let count = rows * row.width;
                let peer = peer as c_int;
                // SAFETY: the caller guarantees that the stream may write this buffer
                let code = unsafe { (library.receive)(to, count, dtype, peer, raw(comm), self.stream()) };
                library.check("ncclRecv", code)
            }
        };
        self.group(|| peers.iter().try_for_each(queue))
    }

    /// Makes the stream's GPU the current one on this thread, as NCCL requires.
    fn bind(&self) -> Result<(), Error> {
        Ok(self.stream.context().bind()?)
    }

    fn stream(&self) -> cudaStream_t {
        self.stream.as_ptr().cast()
    }

    /// Runs `queue` within a group of NCCL calls. Ends the group even after an error, because an open group would
    /// include later calls.
    fn group(&self, queue: impl FnOnce() -> Result<(), Error>) -> Result<Status, Error> {
        // SAFETY: a group belongs to this thread, and ends below
        self.library.check("ncclGroupStart", unsafe { (self.library.group_start)() })?;
        let queued = queue();
        // SAFETY: the group has been started above
        let ended = self.library.status("ncclGroupEnd", unsafe { (self.library.group_end)() });
        queued.and(ended)
    }
}

impl From<DriverError> for Error {
    fn from(error: DriverError) -> Self {
        Self::Nccl { operation: "the CUDA driver", problem: error.to_string() }
    }
}

fn raw(comm: &Comm) -> ncclComm_t {
    comm.0.as_ptr()
}

fn nccl_dtype(dtype: Dtype) -> ncclDataType_t {
    match dtype {
        Dtype::F32 => ncclDataType_t::ncclFloat32,
        Dtype::F16 => ncclDataType_t::ncclFloat16,
        Dtype::Bf16 => ncclDataType_t::ncclBfloat16,
    }
}

/// Returns a configuration with non-blocking calls, a limit of blocks if there is one, and otherwise NCCL's defaults.
pub(super) fn config(max_blocks: Option<usize>) -> ncclConfig_t {
    ncclConfig_t {
        size: size_of::<ncclConfig_t>(),
        magic: CONFIG_MAGIC,
        version: CONFIG_VERSION,
        blocking: 0,
        cgaClusterSize: UNDEFINED,
        minCTAs: UNDEFINED,
        maxCTAs: max_blocks.map_or(UNDEFINED, |blocks| blocks as c_int),
        netName: null(),
        splitShare: UNDEFINED,
        trafficClass: UNDEFINED,
        commName: null(),
        collnetEnable: UNDEFINED,
        CTAPolicy: UNDEFINED,
        shrinkShare: UNDEFINED,
        nvlsCTAs: UNDEFINED,
        nChannelsPerNetPeer: UNDEFINED,
        nvlinkCentricSched: UNDEFINED,
    }
}
