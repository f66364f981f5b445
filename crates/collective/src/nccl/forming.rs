//! Forms an NCCL communicator of the ranks of an existing collective. Rank 0 distributes its version and an id. Then
//! each rank polls NCCL until all ranks have joined, one has left, or the timeout expires.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::Nccl;
use super::calls::RankCalls;
use super::library::{ID, Id, Library};
use crate::driver::CudaStream;
use crate::{Collective, Error, Ticket};

/// Forms the communicator on this rank.
pub(super) fn form<C: Collective + ?Sized>(
    control: &C,
    stream: &Arc<CudaStream>,
    timeout: Duration,
    cancelled: &AtomicBool,
) -> Result<Nccl, Error> {
    let (rank, world_size) = (control.rank(), control.world_size());
    let library = Library::get()?;
    let id = match control.ticket() {
        Some(ticket) => id_of(ticket, library.version()?)?,
        None => agree(control, library)?,
    };
    let calls = RankCalls::new(library, stream);
    let comm = Mutex::new(Some(calls.init(&id, rank, world_size)?));
    let nccl = Nccl { rank, world_size, timeout, calls, comm };
    let left = || cancelled.load(Ordering::SeqCst).then_some(rank).or_else(|| control.left());
    nccl.wait_until_done("form a communicator", timeout, &left)?;
    if control.ticket().is_none() {
        // nobody may leave before all ranks are done, because the others would take it for a failure
        share(control, (rank == 0).then_some(&[0]))?;
    }
    Ok(nccl)
}

/// Returns the id of a ticket, if its version of NCCL is the same as this rank's.
fn id_of(ticket: &Ticket, own: u32) -> Result<Id, Error> {
    check_version(own, ticket.version)?;
    let problem = || format!("rank 0's id has {} bytes, {ID} are expected", ticket.id.len());
    let id = ticket.id.as_slice().try_into();
    id.map_err(|_| Error::Nccl { operation: "form a communicator", problem: problem() })
}

/// Distributes an id from rank 0 over the collective. Used by ranks of one process, and by workers with protocol 1.
///
/// For each generated id, a thread of NCCL on rank 0 waits for all ranks, forever if one is missing. So the id is
/// generated only after all ranks have loaded the library.
fn agree<C: Collective + ?Sized>(control: &C, library: &Library) -> Result<Id, Error> {
    let (own, leads) = (library.version()?, control.rank() == 0);
    let leaders = share(control, leads.then_some(&own.to_le_bytes()))?;
    check_version(own, u32::from_le_bytes(leaders))?;
    let id = leads.then(|| library.unique_id()).transpose()?;
    share(control, id.as_ref())
}

/// Checks that the versions match. NCCL's own errors for different versions are less clear.
fn check_version(own: u32, leaders: u32) -> Result<(), Error> {
    let problem = || format!("this rank has NCCL {}, rank 0 has {}", dotted(own), dotted(leaders));
    match own == leaders {
        true => Ok(()),
        false => Err(Error::Nccl { operation: "form a communicator", problem: problem() }),
    }
}

/// Sends rank 0's bytes to all ranks. Each byte is sent as an f32, the type that collectives transfer.
pub(super) fn share<C: Collective + ?Sized, const N: usize>(
    control: &C,
    bytes: Option<&[u8; N]>,
) -> Result<[u8; N], Error> {
    let numbers = bytes.map(|bytes| bytes.map(f32::from).to_vec());
    bytes_of(control.broadcast(numbers, 0)?)
}

/// Converts the received numbers back to bytes.
pub(super) fn bytes_of<const N: usize>(numbers: Vec<f32>) -> Result<[u8; N], Error> {
    let malformed = || io::Error::new(io::ErrorKind::InvalidData, format!("rank 0 did not send {N} bytes"));
    let numbers: [f32; N] = numbers.try_into().map_err(|_| Error::Connection(malformed()))?;
    let bytes = numbers.map(|number| number as u8);
    match numbers.iter().zip(bytes).all(|(&number, byte)| number == f32::from(byte)) {
        true => Ok(bytes),
        false => Err(Error::Connection(malformed())),
    }
}

/// Formats a version: 23203 as 2.32.3.
pub(super) fn dotted(version: u32) -> String {
    format!("{}.{}.{}", version / 10_000, version / 100 % 100, version % 100)
}
