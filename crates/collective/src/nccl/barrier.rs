//! The barrier at which the ranks of a communicator in this process meet, before and after each operation.
//!
//! Threads share the driver's locks. A rank that runs ahead can fill its queue behind an operation of NCCL, and block in
//! the driver. Its peer may then never enqueue that operation (NVIDIA/nccl#787).

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::library::Id;

/// A barrier that is used again and again. Unlike that of the standard library, it lets a rank stop waiting.
#[derive(Default)]
pub(super) struct LocalBarrier {
    ranks: AtomicUsize,
    /// Number of arrivals in all rounds.
    arrivals: AtomicUsize,
    sleepers: Mutex<()>,
    round_ended: Condvar,
}

static BARRIERS: Mutex<BTreeMap<Id, Weak<LocalBarrier>>> = Mutex::new(BTreeMap::new());

/// Time for which a rank spins. Peers are usually a few launches apart, which takes less than waking a thread.
const MAX_SPIN_TIME: Duration = Duration::from_micros(50);
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

impl LocalBarrier {
    /// Adds a rank. It must do this before it joins the communicator, so that all are counted when that is formed.
    pub(super) fn join(id: &Id) -> Arc<Self> {
        let mut barriers = BARRIERS.lock();
        barriers.retain(|_, barrier| barrier.strong_count() > 0);

        let barrier = barriers.get(id).and_then(Weak::upgrade).unwrap_or_default();
        barriers.insert(*id, Arc::downgrade(&barrier));
        barrier.ranks.fetch_add(1, SeqCst);
        barrier
    }

    /// Waits for the other ranks, or until `check` fails. `check` receives the time that this rank has waited.
    ///
    /// `check` also runs before the arrival is counted, so that a rank that has given up is not counted twice.
    pub(super) fn wait<E>(&self, check: impl Fn(Duration) -> Result<(), E>) -> Result<(), E> {
        check(Duration::ZERO)?;
        let arrival = self.arrivals.fetch_add(1, SeqCst) + 1;
        let last_arrival = arrival.next_multiple_of(self.ranks.load(SeqCst));
        if arrival == last_arrival {
            // the lock waits for a rank that is about to sleep
            drop(self.sleepers.lock());
            self.round_ended.notify_all();
        }

        let is_incomplete = || self.arrivals.load(SeqCst) < last_arrival;
        let start = Instant::now();
        while is_incomplete() && start.elapsed() < MAX_SPIN_TIME {
            std::hint::spin_loop();
        }
        while is_incomplete() {
            check(start.elapsed())?;
            self.round_ended.wait_while_for(&mut self.sleepers.lock(), |()| is_incomplete(), CHECK_INTERVAL);
        }
        Ok(())
    }
}
