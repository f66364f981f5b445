//! Runs the ranks of a replica, each on its own thread and device.

use std::sync::Arc;

use anyhow::{Result, anyhow};
use collective::{Collective, Seat, threads};
use model::Device;
use model::trial::Trial;

/// Loads a rank on each device, and returns the results of `compute` in the order of the ranks.
///
/// No rank loads or frees memory while another one computes, because that can deadlock with NCCL.
pub(crate) fn run<T: Send>(
    devices: &[Device],
    load: impl Fn(Device, Arc<dyn Collective>) -> Result<Trial> + Sync,
    compute: impl Fn(&Trial) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let seat = |(rank, endpoint)| {
        let seat = Seat::new(rank, devices.len());
        seat.join(Arc::new(endpoint));
        Arc::new(seat)
    };

    // keep all seats until all ranks are done: a rank that leaves ends the work of the others
    let seats: Vec<_> = threads(devices.len()).into_iter().enumerate().map(seat).collect();

    let trials = on_all_ranks(&seats, |rank| load(devices[rank], Arc::clone(&seats[rank]) as _))?;
    on_all_ranks(&seats, |rank| compute(&trials[rank]))
}

/// Runs `body` on a thread for each rank, and waits for all of them.
fn on_all_ranks<T: Send>(seats: &[Arc<Seat>], body: impl Fn(usize) -> Result<T> + Sync) -> Result<Vec<T>> {
    let run_rank = |rank: usize| body(rank).inspect_err(|_| seats[rank].leave());
    std::thread::scope(|scope| {
        let started: Vec<_> = (0..seats.len()).map(|rank| scope.spawn(move || run_rank(rank))).collect();
        started.into_iter().map(|thread| thread.join().map_err(|_| anyhow!("a rank panicked"))?).collect()
    })
}
