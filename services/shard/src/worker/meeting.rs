//! Forms the collective of a replica's ranks: by threads, TCP or NCCL.

use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::Arc;

use collective::{Collective, NcclOnly, Solo, Tcp, TcpGroup, Ticket, threads};

use super::Reason;

/// Handles of a collective, one for each rank of this process.
pub(super) type Ends = Vec<Arc<dyn Collective>>;

/// Connects the ranks of a replica that runs entirely in this process.
pub(super) fn by_threads(world_size: usize) -> Ends {
    match world_size {
        1 => vec![Arc::new(Solo)],
        _ => threads(world_size).into_iter().map(|end| Arc::new(end) as Arc<dyn Collective>).collect(),
    }
}

/// Connects ranks on GPUs by NCCL.
pub(super) fn by_nccl(ranks: Range<usize>, world_size: usize, ticket: &Ticket) -> Ends {
    ranks.map(|rank| Arc::new(NcclOnly::new(rank, world_size, ticket.clone())) as Arc<dyn Collective>).collect()
}

/// Connects ranks to the others over TCP, at the address of rank 0. Rank 0 itself accepts at `listener`.
pub(super) async fn over_tcp(
    ranks: Range<usize>,
    address: SocketAddr,
    listener: Option<TcpListener>,
    session: TcpGroup,
) -> Result<Ends, Reason> {
    let meet = move |rank| match &listener {
        Some(listener) if rank == 0 => Tcp::lead(listener, session),
        _ => Tcp::follow(address, rank, session),
    };
    let meeting = tokio::task::spawn_blocking(move || {
        std::thread::scope(|scope| {
            let meet = &meet;
            let ends: Vec<_> = ranks.map(|rank| scope.spawn(move || meet(rank))).collect();
            ends.into_iter().map(|end| end.join()).collect::<Vec<_>>()
        })
    });
    let ends = meeting.await.map_err(|error| error.to_string())?;
    let end = |end: std::thread::Result<Result<Tcp, collective::Error>>| match end {
        Ok(Ok(tcp)) => Ok(Arc::new(tcp) as Arc<dyn Collective>),
        Ok(Err(error)) => Err(format!("the ranks could not connect to each other: {error}")),
        Err(_) => Err("a rank's thread has stopped".to_owned()),
    };
    ends.into_iter().map(end).collect()
}
