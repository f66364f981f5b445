//! The generations of a model that were rolled back. A gateway that has lost the registry does not learn of a rollback,
//! so their replicas decline its requests.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The generations that were rolled back, each with the time at which this process learned of it.
#[derive(Debug, Default)]
pub(crate) struct Rollbacks(Mutex<BTreeMap<u64, Instant>>);

/// Time for gateways to follow a rollback. One that is only a moment behind the replica must not fail its requests.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);

// === impl Rollbacks ===

impl Rollbacks {
    /// Replaces the generations by those of the model's record.
    pub(crate) fn set(&self, generations: &[u64]) {
        let mut known = self.lock();
        known.retain(|generation, _| generations.contains(generation));
        for generation in generations {
            known.entry(*generation).or_insert_with(Instant::now);
        }
    }

    /// Returns true if no gateway should serve this generation any more.
    pub(super) fn forbids(&self, generation: u64) -> bool {
        self.lock().get(&generation).is_some_and(|since| since.elapsed() >= FOLLOW_TIMEOUT)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
