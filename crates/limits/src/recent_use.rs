//! Counts the tokens that one gateway has recently scored for a key. They limit its reserve of the budget.
//!
//! The days are those of the gateway's uptime, so neither a new budget period nor a wrong clock resets the count.

use std::mem;
use std::time::Duration;

/// The scored tokens of the current day and of the previous one.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RecentUse {
    /// Number of the current day, counted from the start of the gateway.
    day: u64,
    current: u64,
    previous: u64,
}

const DAY: Duration = Duration::from_hours(24);

impl RecentUse {
    /// Records scored tokens.
    pub(crate) fn record(&mut self, tokens: u64, uptime: Duration) {
        self.advance(uptime);
        self.current = self.current.saturating_add(tokens);
    }

    /// Returns the tokens of the last 24 to 48 hours.
    pub(crate) fn tokens(&mut self, uptime: Duration) -> u64 {
        self.advance(uptime);
        self.current.saturating_add(self.previous)
    }

    /// Starts a new day if the current one is over.
    fn advance(&mut self, uptime: Duration) {
        let day = uptime.as_secs() / DAY.as_secs();
        match day.saturating_sub(self.day) {
            0 => return,
            1 => self.previous = mem::take(&mut self.current),
            _ => *self = Self::default(),
        }
        self.day = day;
    }
}
