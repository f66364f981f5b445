//! Notices that engines work in vain, because requests that they have begun miss their deadlines.

use std::time::Duration;

use crate::Time;

/// Counts of recent requests. A request fades with its own timeout.
#[derive(Default)]
pub(super) struct Overload {
    begun: f64,
    missed: f64,
    counted_at: Time,
    ends_at: Time,
    /// The longest timeout among the misses of the overload, and the time from which a shorter one replaces it.
    longest_timeout: Duration,
    longest_ends_at: Time,
}

/// The share of begun requests that may miss their deadlines. One more is free, because a single one may be stuck.
const MAX_MISSED_SHARE: f64 = 0.1;
/// The time for which an overload then counts. Its remedy hides it, so only a trial without that can show its end.
const TIMEOUTS_OF_OVERLOAD: u32 = 4;
const MIN_OVERLOAD_TIME: Duration = Duration::from_secs(60);
/// Calls of 2 s can miss behind any full window, which says nothing about a step that has a minute.
const MAX_TIMEOUT_FACTOR: u32 = 2;

impl Overload {
    /// Returns true if requests with about this timeout, or with a longer one, have missed their deadlines.
    pub(super) fn affects(&self, timeout: Duration, now: Time) -> bool {
        now < self.ends_at && timeout <= self.longest_timeout.saturating_mul(MAX_TIMEOUT_FACTOR)
    }

    pub(super) fn record_start(&mut self, timeout: Duration, now: Time) {
        self.fade(timeout, now);
        self.begun += 1.0;
    }

    pub(super) fn record_miss(&mut self, timeout: Duration, now: Time) {
        self.fade(timeout, now);
        self.missed += 1.0;
        if self.missed > 1.0 + MAX_MISSED_SHARE * self.begun {
            let time = timeout.saturating_mul(TIMEOUTS_OF_OVERLOAD).max(MIN_OVERLOAD_TIME);
            self.ends_at = self.ends_at.max(now + time);
            if timeout >= self.longest_timeout || now >= self.longest_ends_at {
                self.longest_timeout = timeout;
                self.longest_ends_at = now + time;
            }
        }
    }

    fn fade(&mut self, timeout: Duration, now: Time) {
        let factor = (-now.since(self.counted_at).as_secs_f64() / timeout.as_secs_f64().max(1.0)).exp();
        self.begun *= factor;
        self.missed *= factor;
        self.counted_at = now;
    }
}
