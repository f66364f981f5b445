//! Forms the collective of a replica's ranks: by threads, TCP or NCCL.

use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::Arc;

use collective::{Collective, NcclOnly, Solo, Tcp, TcpGroup, Ticket, threads};

use super::Reason;

/// Handles of a collective, one for each rank of this process.
pub(super) type Collectives = Vec<Arc<dyn Collective>>;

/// Connects the ranks of a replica that runs entirely in this process.
pub(super) fn by_threads(world_size: usize) -> Collectives {
    match world_size {
        1 => vec![Arc::new(Solo)],
        _ => threads(world_size).into_iter().map(|collective| Arc::new(collective) as Arc<dyn Collective>).collect(),
    }
}

/// Connects ranks on GPUs by NCCL.
pub(super) fn by_nccl(ranks: Range<usize>, world_size: usize, ticket: &Ticket) -> Collectives {
    ranks.map(|rank| Arc::new(NcclOnly::new(rank, world_size, ticket.clone())) as Arc<dyn Collective>).collect()
}

/// Connects ranks to the others over TCP, at the address of rank 0. Rank 0 itself accepts at `listener`.
pub(super) async fn over_tcp(
    ranks: Range<usize>,
    address: SocketAddr,
    listener: Option<TcpListener>,
    group: TcpGroup,
) -> Result<Collectives, Reason> {
    let connect = move |rank| match &listener {
        Some(listener) if rank == 0 => Tcp::lead(listener, group),
        _ => Tcp::follow(address, rank, group),
    };
    // each rank blocks until all others have connected, so each needs a thread
    let connecting = tokio::task::spawn_blocking(move || {
        std::thread::scope(|scope| {
            let connect = &connect;
            let threads: Vec<_> = ranks.map(|rank| scope.spawn(move || connect(rank))).collect();
            threads.into_iter().map(|thread| thread.join()).collect::<Vec<_>>()
        })
    });

    let mut collectives = Collectives::new();
    for result in connecting.await.map_err(|error| error.to_string())? {
        match result {
            Ok(Ok(tcp)) => collectives.push(Arc::new(tcp)),
            Ok(Err(error)) => return Err(format!("the ranks could not connect to each other: {error}")),
            Err(_) => return Err("a rank's thread has stopped".to_owned()),
        }
    }
    Ok(collectives)
}
