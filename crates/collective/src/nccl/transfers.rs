//! The addresses and sizes of transfers for an exchange and an all-gather.

use super::RowFormat;
use crate::RowSplit;

/// A copy within this rank's memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LocalCopy {
    /// Source address.
    pub(super) from: u64,
    /// Destination address.
    pub(super) to: u64,
    pub(super) rows: usize,
}

/// A transfer to or from another rank.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transfer {
    /// Sends rows at `address` to `peer`.
    Send { peer: usize, address: u64, rows: usize },
    /// Receives rows from `peer` and writes them to `address`.
    Receive { peer: usize, address: u64, rows: usize },
}

/// Returns the transfers of an exchange: each rank receives its own slice from all ranks, in rank order. `send` has all
/// rows. `receive` has space for this rank's slice from every rank.
pub(super) fn exchange(
    rank: usize,
    split: RowSplit,
    row: RowFormat,
    send: u64,
    receive: u64,
) -> (LocalCopy, Vec<Transfer>) {
    let own_rows = split.range(rank);
    let destination = |peer: usize| receive + row.bytes(peer * own_rows.len());
    let source = |peer: usize| send + row.bytes(split.range(peer).start);

    let peers = with_each_peer(rank, split, |peer| {
        [
            Transfer::Send { peer, address: source(peer), rows: split.range(peer).len() },
            Transfer::Receive { peer, address: destination(peer), rows: own_rows.len() },
        ]
    });
    (LocalCopy { from: source(rank), to: destination(rank), rows: own_rows.len() }, peers)
}

/// Returns the transfers of an all-gather: sends `slice` to all ranks and receives their slices at their places in
/// `output`.
pub(super) fn all_gather(
    rank: usize,
    split: RowSplit,
    row: RowFormat,
    slice: u64,
    output: u64,
) -> (LocalCopy, Vec<Transfer>) {
    let own_rows = split.range(rank);
    let destination = |peer: usize| output + row.bytes(split.range(peer).start);

    let peers = with_each_peer(rank, split, |peer| {
        [
            Transfer::Send { peer, address: slice, rows: own_rows.len() },
            Transfer::Receive { peer, address: destination(peer), rows: split.range(peer).len() },
        ]
    });
    (LocalCopy { from: slice, to: destination(rank), rows: own_rows.len() }, peers)
}

/// Returns the transfers with all peers. Leaves out empty ones, as the peers do.
fn with_each_peer(rank: usize, split: RowSplit, transfers: impl Fn(usize) -> [Transfer; 2]) -> Vec<Transfer> {
    let peers = (0..split.world_size()).filter(|&peer| peer != rank);
    peers.flat_map(transfers).filter(|transfer| transfer.rows() > 0).collect()
}

impl Transfer {
    fn rows(&self) -> usize {
        match *self {
            Self::Send { rows, .. } | Self::Receive { rows, .. } => rows,
        }
    }
}
