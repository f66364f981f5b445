//! Credit: the unused amount of the two rates of a key.
//!
//! A gateway counts credit exactly, as [`Credit`]. The registry stores it relative to the limits, as [`CreditParts`].

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::limit::{Cost, FULL_PART, KeyLimits};

/// An exact amount of both rates. One conversation or token is [`NANOS_PER_MINUTE`] units, so a rate of N per minute
/// refills N units in each nanosecond, and nothing is rounded.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Credit {
    pub(crate) conversations: u128,
    pub(crate) tokens: u128,
}

/// An amount of both rates, each in millionths of its limit. The registry stores it as two numbers, in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "[u32; 2]", into = "[u32; 2]")]
pub(crate) struct CreditParts {
    pub(crate) conversations: u32,
    pub(crate) tokens: u32,
}

pub(crate) const NANOS_PER_MINUTE: u128 = 60_000_000_000;

/// Converts a number of conversations or tokens to units of credit.
pub(crate) fn to_units(count: u64) -> u128 {
    u128::from(count) * NANOS_PER_MINUTE
}

/// Returns the time in which this many units refill at a rate per minute.
pub(crate) fn refill_time(units: u128, rate: u64) -> Duration {
    let nanos = units.div_ceil(rate.max(1).into());
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

// === impl Credit ===

impl From<Cost> for Credit {
    fn from(cost: Cost) -> Self {
        Self { conversations: to_units(cost.conversations), tokens: to_units(cost.tokens) }
    }
}

impl Credit {
    /// Returns the credit that refills in this many nanoseconds. It is 0 for a rate without a limit.
    pub(crate) fn refilled_in(nanos: u128, limits: &KeyLimits) -> Self {
        let refilled = |rate: Option<u64>| u128::from(rate.unwrap_or_default()) * nanos;
        Self { conversations: refilled(limits.conversations), tokens: refilled(limits.tokens) }
    }

    /// Returns the time in which this credit refills.
    pub(crate) fn refill_time(self, limits: &KeyLimits) -> Duration {
        let time = |units, rate: Option<u64>| rate.map_or(Duration::ZERO, |rate| refill_time(units, rate));
        time(self.conversations, limits.conversations).max(time(self.tokens, limits.tokens))
    }

    /// Converts credit that is available to parts, rounded down. A rate without a limit is fully available.
    pub(crate) fn to_available_parts(self, limits: &KeyLimits) -> CreditParts {
        let convert = |units: u128, rate: Option<u64>| {
            let Some(rate) = rate else { return FULL_PART };
            let part = units.saturating_mul(FULL_PART.into()) / to_units(rate.max(1));
            part.min(FULL_PART.into()) as u32
        };
        CreditParts {
            conversations: convert(self.conversations, limits.conversations),
            tokens: convert(self.tokens, limits.tokens),
        }
    }

    /// Converts credit that is needed to parts, rounded up. Nothing is needed of a rate without a limit.
    pub(crate) fn to_needed_parts(self, limits: &KeyLimits) -> CreditParts {
        let convert = |units: u128, rate: Option<u64>| {
            let Some(rate) = rate else { return 0 };
            let part = units.saturating_mul(FULL_PART.into()).div_ceil(to_units(rate.max(1)));
            part.min(FULL_PART.into()) as u32
        };
        CreditParts {
            conversations: convert(self.conversations, limits.conversations),
            tokens: convert(self.tokens, limits.tokens),
        }
    }

    pub(crate) fn saturating_add(self, other: Self) -> Self {
        self.zip_with(other, u128::saturating_add)
    }

    pub(crate) fn saturating_sub(self, other: Self) -> Self {
        self.zip_with(other, u128::saturating_sub)
    }

    /// Combines two amounts rate by rate.
    pub(crate) fn zip_with(self, other: Self, combine: impl Fn(u128, u128) -> u128) -> Self {
        Self {
            conversations: combine(self.conversations, other.conversations),
            tokens: combine(self.tokens, other.tokens),
        }
    }
}

// === impl CreditParts ===

impl CreditParts {
    pub(crate) const ZERO: Self = Self { conversations: 0, tokens: 0 };

    /// Converts the parts to exact credit. It is 0 for a rate without a limit.
    pub(crate) fn to_credit(self, limits: &KeyLimits) -> Credit {
        let convert = |part: u32, rate: Option<u64>| {
            to_units(rate.unwrap_or_default()) * u128::from(part) / u128::from(FULL_PART)
        };
        Credit {
            conversations: convert(self.conversations, limits.conversations),
            tokens: convert(self.tokens, limits.tokens),
        }
    }

    /// Returns true if this is at least `needed`, for both rates.
    pub(crate) fn covers(self, needed: Self) -> bool {
        needed.conversations <= self.conversations && needed.tokens <= self.tokens
    }

    /// Returns the smaller of the two parts.
    pub(crate) fn smallest(self) -> u32 {
        self.conversations.min(self.tokens)
    }

    /// Applies a function to the part of each rate.
    pub(crate) fn map(self, convert: impl Fn(u32) -> u32) -> Self {
        Self { conversations: convert(self.conversations), tokens: convert(self.tokens) }
    }

    pub(crate) fn saturating_add(self, other: Self) -> Self {
        Self {
            conversations: self.conversations.saturating_add(other.conversations),
            tokens: self.tokens.saturating_add(other.tokens),
        }
    }

    pub(crate) fn saturating_sub(self, other: Self) -> Self {
        Self {
            conversations: self.conversations.saturating_sub(other.conversations),
            tokens: self.tokens.saturating_sub(other.tokens),
        }
    }
}

impl From<[u32; 2]> for CreditParts {
    fn from([conversations, tokens]: [u32; 2]) -> Self {
        Self { conversations, tokens }
    }
}

impl From<CreditParts> for [u32; 2] {
    fn from(parts: CreditParts) -> Self {
        [parts.conversations, parts.tokens]
    }
}
