//! Exponential backoff for reconnecting to a peer.

use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBackoff, ExponentialBuilder};

/// Delays that double each time. Each is shortened by up to half at random, so that clients do not retry all at once.
pub struct Backoff {
    builder: ExponentialBuilder,
    delays: ExponentialBackoff,
    max_delay: Duration,
}

// === impl Backoff ===

impl Backoff {
    /// Creates a backoff with its first and its maximum delay.
    pub fn new(first_delay: Duration, max_delay: Duration) -> Self {
        // the jitter adds up to the delay itself
        let builder = ExponentialBuilder::new().with_min_delay(first_delay / 2).with_max_delay(max_delay / 2);
        let builder = builder.without_max_times().with_jitter();

        Self { builder, delays: builder.build(), max_delay }
    }

    /// Restarts with the first delay.
    pub fn reset(&mut self) {
        self.delays = self.builder.build();
    }

    /// Returns the next delay.
    pub fn next_delay(&mut self) -> Duration {
        self.delays.next().unwrap_or(self.max_delay)
    }
}
