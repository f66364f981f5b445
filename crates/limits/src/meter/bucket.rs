//! The token bucket of one rate. It holds a minute's limit.
//!
//! The bucket counts what was used, and not what is left. So it does not store its rate, which can change at any time.

use std::time::Duration;

use super::Wait;
use crate::credit::{NANOS_PER_MINUTE, refill_time, to_units};
use crate::limit::{Limit, LimitStatus};

/// The usage of a rate.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bucket {
    /// Units of credit that were used, and have not refilled yet.
    used: u128,
    /// Uptime of the last refill.
    refilled_at: Duration,
}

// === impl Bucket ===

impl Bucket {
    /// Creates a full bucket.
    pub(super) fn new(uptime: Duration) -> Self {
        Self { used: 0, refilled_at: uptime }
    }

    /// Counts this many conversations or tokens as used.
    pub(super) fn consume(&mut self, count: u64) {
        self.used += to_units(count);
    }

    /// Refills the bucket for the time since the last refill. `None` is an unlimited rate.
    pub(super) fn refill(&mut self, rate: Option<u64>, uptime: Duration) {
        let elapsed = uptime.saturating_sub(self.refilled_at);
        let refilled = elapsed.as_nanos().saturating_mul(rate.unwrap_or(u64::MAX).into());

        self.used = self.used.saturating_sub(refilled);
        self.refilled_at = self.refilled_at.max(uptime);
    }

    /// Changes the capacity. Of the capacity that is added or removed, `credit` is unused, and the rest is used.
    pub(super) fn resize(&mut self, old_rate: Option<u64>, new_rate: Option<u64>, credit: u128) {
        let old_capacity = to_units(old_rate.unwrap_or_default());
        let new_capacity = to_units(new_rate.unwrap_or_default());

        self.used = if new_capacity >= old_capacity {
            let added = new_capacity - old_capacity;
            (self.used + added).saturating_sub(credit)
        } else {
            let removed = old_capacity - new_capacity;
            (self.used + credit).saturating_sub(removed)
        };
    }

    /// Returns the time until the bucket holds `reserved` conversations or tokens and `set_aside` units of credit.
    /// Returns `None` if it holds them now.
    pub(super) fn wait_for(
        &self,
        rate: u64,
        reserved: u64,
        set_aside: u128,
        request_duration: Duration,
    ) -> Option<Wait> {
        let needed = (self.used + to_units(reserved)).saturating_add(set_aside);
        let excess = needed.saturating_sub(to_units(rate));
        if excess == 0 {
            return None;
        }

        let until_refilled = refill_time(excess, rate);
        if excess <= self.used {
            return Some(Wait::Exact(until_refilled));
        }

        // Even a full bucket is too small. Open requests have to end first, and what they use refills after that.
        let after_open_requests = request_duration + refill_time(excess - self.used, rate);
        Some(Wait::Estimated(until_refilled.max(after_open_requests)))
    }

    /// Returns the units of credit that are neither used nor reserved.
    pub(super) fn free_units(&self, rate: Option<u64>, reserved: u64) -> u128 {
        let capacity = rate.map_or(u128::MAX, to_units);
        capacity.saturating_sub(self.used).saturating_sub(to_units(reserved))
    }

    /// Returns the state of the rate, in whole conversations or tokens.
    pub(super) fn status(&self, limit: Limit, rate: u64, reserved: u64) -> LimitStatus {
        let used = u64::try_from(self.used.div_ceil(NANOS_PER_MINUTE)).unwrap_or(u64::MAX);
        let remaining = rate.saturating_sub(used).saturating_sub(reserved);
        LimitStatus { limit, remaining, reset_after: refill_time(self.used, rate) }
    }
}
