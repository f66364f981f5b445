//! Forms an NCCL communicator of the ranks of an existing collective. Rank 0 distributes its version and an id. Then
//! each rank polls NCCL until all ranks have joined, one has left, or the timeout expires.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::barrier::LocalBarrier;
use super::calls::RankCalls;
use super::library::{Id, Library, format_version};
use super::types::ID_BYTES;
use super::{Limits, Nccl};
use crate::{Collective, Error};
use cuda::driver::CudaStream;

/// Forms the communicator on this rank.
pub(super) fn form<C: Collective + ?Sized>(
    control: &C,
    stream: &Arc<CudaStream>,
    limits: Limits,
    cancelled: &AtomicBool,
) -> Result<Nccl, Error> {
    let Limits { timeout, max_blocks } = limits;
    let rank = control.rank();
    let world_size = control.world_size();
    let library = Library::get()?;
    let id = match control.ticket() {
        Some(ticket) => {
            check_version(library.version()?, ticket.version)?;
            parse_id(&ticket.id)?
        }
        None => agree_on_id(control, library)?,
    };

    let barrier = LocalBarrier::join(&id);
    let calls = RankCalls::new(library, stream);
    let comm = Mutex::new(Some(calls.init(&id, rank, world_size, max_blocks)?));
    let nccl = Nccl { rank, world_size, timeout, calls, barrier, comm };
    let departed_rank = || cancelled.load(Ordering::SeqCst).then_some(rank).or_else(|| control.departed_rank());
    nccl.wait_until_done("form a communicator", timeout, &departed_rank)?;

    if control.ticket().is_none() {
        // nobody may leave before all ranks are done, because the others would take it for a failure
        broadcast_bytes(control, (rank == 0).then_some(&[0]))?;
    }
    Ok(nccl)
}

/// Checks the size of an id that rank 0 has sent.
fn parse_id(bytes: &[u8]) -> Result<Id, Error> {
    let problem = || format!("rank 0's id has {} bytes, {ID_BYTES} are expected", bytes.len());
    bytes.try_into().map_err(|_| Error::Nccl { operation: "form a communicator", problem: problem() })
}

/// Distributes an id from rank 0 over the collective. Used by ranks of one process.
///
/// For each generated id, a thread of NCCL on rank 0 waits for all ranks, forever if one is missing. So the id is
/// generated only after all ranks have loaded the library.
fn agree_on_id<C: Collective + ?Sized>(control: &C, library: &Library) -> Result<Id, Error> {
    let own_version = library.version()?;
    let is_leader = control.rank() == 0;
    let leader_version = broadcast_bytes(control, is_leader.then_some(&own_version.to_le_bytes()))?;
    check_version(own_version, u32::from_le_bytes(leader_version))?;

    let id = is_leader.then(|| library.unique_id()).transpose()?;
    broadcast_bytes(control, id.as_ref())
}

/// Checks that the versions match. NCCL's own errors for different versions are less clear.
fn check_version(own_version: u32, leader_version: u32) -> Result<(), Error> {
    if own_version == leader_version {
        return Ok(());
    }

    let problem =
        format!("this rank has NCCL {}, rank 0 has {}", format_version(own_version), format_version(leader_version));
    Err(Error::Nccl { operation: "form a communicator", problem })
}

/// Sends rank 0's bytes to all ranks. Each byte is sent as an f32, the type that collectives transfer.
pub(super) fn broadcast_bytes<C: Collective + ?Sized, const N: usize>(
    control: &C,
    bytes: Option<&[u8; N]>,
) -> Result<[u8; N], Error> {
    let numbers = bytes.map(|bytes| bytes.map(f32::from).to_vec());
    numbers_to_bytes(control.broadcast(numbers, 0)?)
}

/// Converts the received numbers back to bytes.
pub(super) fn numbers_to_bytes<const N: usize>(numbers: Vec<f32>) -> Result<[u8; N], Error> {
    let malformed = || io::Error::new(io::ErrorKind::InvalidData, format!("rank 0 did not send {N} bytes"));
    let numbers: [f32; N] = numbers.try_into().map_err(|_| Error::Connection(malformed()))?;

    let bytes = numbers.map(|number| number as u8);
    let is_exact = numbers.iter().zip(bytes).all(|(&number, byte)| number == f32::from(byte));
    if is_exact { Ok(bytes) } else { Err(Error::Connection(malformed())) }
}
