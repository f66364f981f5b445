//! Runs the ranks of a replica, each on its own thread and device.

use std::sync::Arc;

use anyhow::{Result, anyhow};
use collective::{Collective, Seat, threads};
use model::Device;

/// Runs `body` as one rank for each device, and returns the results in the order of the ranks.
pub(crate) fn run<T: Send>(
    devices: &[Device],
    body: impl Fn(Device, Arc<dyn Collective>) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let seat = |(rank, endpoint)| {
        let seat = Seat::new(rank, devices.len());
        seat.join(Arc::new(endpoint));
        Arc::new(seat)
    };

    // keep all seats until all ranks are done: a rank that leaves ends the work of the others
    let seats: Vec<_> = threads(devices.len()).into_iter().enumerate().map(seat).collect();

    let run_rank = |seat: &Arc<Seat>, device| body(device, Arc::clone(seat) as _).inspect_err(|_| seat.leave());
    std::thread::scope(|scope| {
        let ranks = seats.iter().zip(devices);
        let started: Vec<_> = ranks.map(|(seat, &device)| scope.spawn(move || run_rank(seat, device))).collect();
        started.into_iter().map(|thread| thread.join().map_err(|_| anyhow!("a rank panicked"))?).collect()
    })
}
