//! The recent demand at this gateway, as a part of a key's rates.

use dispatch::Time;

use super::limiter::{Cost, KeyLimits};
use super::shares::WHOLE;

/// Demand in the current period and in the previous one.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RecentDemand {
    period: u64,
    now: Period,
    before: Period,
}

#[derive(Debug, Clone, Copy, Default)]
struct Period {
    cost: Cost,
    /// True if a request found too little room.
    short: bool,
}

/// Length of a period in seconds.
const PERIOD: u64 = 15;

// === impl RecentDemand ===

impl RecentDemand {
    pub(super) fn add(&mut self, cost: Cost, now: Time) {
        self.pass(now);
        let Cost { conversations, tokens } = &mut self.now.cost;
        *conversations = conversations.saturating_add(cost.conversations);
        *tokens = tokens.saturating_add(cost.tokens);
    }

    /// Records that a request found too little room.
    pub(super) fn was_short(&mut self) {
        self.now.short = true;
    }

    /// Returns true if a request found too little room in the previous period.
    pub(super) fn has_been_short(&self) -> bool {
        self.before.short
    }

    /// Returns the demand in millionths of the rates; all of them if a request found too little room.
    pub(super) fn part_of(&mut self, limits: &KeyLimits, now: Time) -> u32 {
        self.pass(now);
        let part = |Period { cost, short }: Period| {
            let of = |limit: Option<u64>, count| limit.map_or(0, |limit| millionths(count, limit / (60 / PERIOD)));
            let asked = of(limits.conversations, cost.conversations).max(of(limits.tokens, cost.tokens));
            if short { WHOLE } else { asked }
        };
        part(self.now).max(part(self.before))
    }

    /// Starts a new period if the current one is over.
    fn pass(&mut self, now: Time) {
        let period = now.since(Time::default()).as_secs() / PERIOD;
        match period.saturating_sub(self.period) {
            0 => {}
            1 => (self.before, self.now) = (self.now, Period::default()),
            _ => (self.before, self.now) = Default::default(),
        }
        self.period = period;
    }
}

/// Returns `count` in millionths of `all`, rounded up.
pub(super) fn millionths(count: u64, all: u64) -> u32 {
    let part = (u128::from(count) * u128::from(WHOLE)).div_ceil(all.max(1).into());
    u32::try_from(part).unwrap_or(WHOLE).min(WHOLE)
}
