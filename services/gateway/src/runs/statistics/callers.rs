//! The recent callers of a run. They tell whose rewards a change of weights would change or end.

use serde::{Deserialize, Serialize};

/// The calls of a run with one pinned key, or all those without a pin.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct RunCaller {
    pub(super) pin: Option<UsedPin>,
    /// The time of the latest score, in seconds since 1970.
    pub(super) scored_at: f64,
}

/// A pinned key, and the weights that have scored for it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct UsedPin {
    /// The id of the key.
    pub(crate) key: String,
    /// The generation of each model of the reward.
    pub(crate) generations: Vec<u64>,
}

/// Time after its last score for which a caller counts as running.
const RECENT_SECONDS: f64 = 600.0;

impl RunCaller {
    pub(super) fn is_recent(&self, now: f64) -> bool {
        now - self.scored_at < RECENT_SECONDS
    }
}
