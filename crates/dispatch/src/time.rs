//! Time as a value. The core reads no clock; its caller passes the time.

use std::ops::Add;
use std::time::Duration;

/// A point in time, as the duration since a start that is common to the whole gateway.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(Duration);

// === impl Time ===

impl Time {
    /// Creates the point in time this long after the start.
    pub const fn new(since_start: Duration) -> Self {
        Self(since_start)
    }

    /// Returns the time elapsed since `earlier`; zero if `earlier` is later.
    pub const fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}
