//! Decides when the calls of a benchmark are due.
//!
//! - Closed loop (`--concurrency`): a call starts when another one ends.
//! - Open loop (`--rate`): calls are due at random times, and latency counts from then. A slow gateway therefore cannot
//!   slow down the load, which would hide its latency.

use std::time::Duration;

use fastrand::Rng;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::workload::Workload;

/// Maximum number of open calls. With more, the client itself would be the bottleneck.
const MAX_OPEN_CALLS: usize = 50_000;

/// The schedule of calls.
pub(super) enum Schedule {
    /// Closed loop: a call is due while fewer than this many are open.
    Closed(usize),
    /// Open loop: a thread sends the time of each call when it is due.
    Open(mpsc::UnboundedReceiver<Instant>),
}

// === impl Schedule ===

impl Schedule {
    /// Starts a schedule with random arrivals. It uses a thread, because tokio's timers have a resolution of only a
    /// millisecond.
    pub(super) fn open_loop(mut random: Rng, rate: f64, start: Instant) -> Self {
        let (sender, times) = mpsc::unbounded_channel();
        std::thread::spawn(move || {
            let mut next = start;
            while sender.send(next).is_ok() {
                next += Duration::from_secs_f64(Workload::arrival_gap(&mut random, rate));
                std::thread::sleep(next.saturating_duration_since(Instant::now()));
            }
        });
        Self::Open(times)
    }

    /// Waits for the next call and returns the time at which it was due. `open` is the number of open calls.
    pub(super) async fn next_due(&mut self, open: usize) -> Instant {
        let due = match self {
            Self::Closed(concurrency) if open < *concurrency => Some(Instant::now()),
            // Later calls keep their times, so their latency includes this wait.
            Self::Open(times) if open < MAX_OPEN_CALLS => times.recv().await,
            _ => None,
        };
        match due {
            Some(due) => due,
            None => std::future::pending().await,
        }
    }
}
