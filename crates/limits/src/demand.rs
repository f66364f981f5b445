//! Measures the recent demand for a key at one gateway. Gateways divide the rates by their demand.

use std::mem;
use std::time::Duration;

use crate::limit::{Cost, FULL_PART, KeyLimits, part_of};

/// The demand in the current period and in the previous one.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RecentDemand {
    /// Number of the current period, counted from the start of the gateway.
    period: u64,
    current: PeriodDemand,
    previous: PeriodDemand,
}

#[derive(Debug, Clone, Copy, Default)]
struct PeriodDemand {
    /// Total cost of all requests, admitted or not.
    cost: Cost,
    /// True if the gateway's part was too small for a request.
    had_shortage: bool,
}

const PERIOD_SECONDS: u64 = 15;
const PERIODS_PER_MINUTE: u64 = 60 / PERIOD_SECONDS;

// === impl RecentDemand ===

impl RecentDemand {
    /// Records a new request.
    pub(crate) fn record_request(&mut self, cost: Cost, uptime: Duration) {
        self.advance(uptime);
        self.current.cost = self.current.cost.saturating_add(cost);
    }

    /// Records that the gateway's part was too small for a request.
    pub(crate) fn record_shortage(&mut self) {
        self.current.had_shortage = true;
    }

    /// Returns true if the gateway's part was too small for a request in the previous period.
    pub(crate) fn had_shortage_before(&self) -> bool {
        self.previous.had_shortage
    }

    /// Returns the part of the rates that would meet the demand of both periods.
    pub(crate) fn wanted_part(&mut self, limits: &KeyLimits, uptime: Duration) -> u32 {
        self.advance(uptime);
        self.current.wanted_part(limits).max(self.previous.wanted_part(limits))
    }

    /// Starts a new period if the current one is over.
    fn advance(&mut self, uptime: Duration) {
        let period = uptime.as_secs() / PERIOD_SECONDS;
        match period.saturating_sub(self.period) {
            0 => {}
            1 => self.previous = mem::take(&mut self.current),
            _ => *self = Self::default(),
        }
        self.period = period;
    }
}

// === impl PeriodDemand ===

impl PeriodDemand {
    /// Returns the part of the rates that would meet the demand. After a shortage, the gateway wants all of them.
    fn wanted_part(self, limits: &KeyLimits) -> u32 {
        if self.had_shortage {
            return FULL_PART;
        }

        let per_period = |rate: Option<u64>| rate.map(|rate| rate / PERIODS_PER_MINUTE);
        let for_conversations = part_of(self.cost.conversations, per_period(limits.conversations));
        let for_tokens = part_of(self.cost.tokens, per_period(limits.tokens));
        for_conversations.max(for_tokens)
    }
}
