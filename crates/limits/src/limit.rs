//! The limits of a key, the parts into which gateways divide them, and the cost of a request.

use std::iter::Sum;
use std::time::Duration;

use crate::budget::{BudgetLimit, BudgetPeriod};

/// The limits of a key; `None` is unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyLimits {
    /// Conversations per minute.
    pub conversations: Option<u64>,
    /// Tokens per minute.
    pub tokens: Option<u64>,
    /// Tokens of open requests.
    pub in_flight: Option<u64>,
    /// Tokens per day or month.
    pub budget: Option<BudgetLimit>,
}

/// One of the limits of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// The rate of conversations.
    Conversations,
    /// The rate of tokens.
    Tokens,
    /// The tokens of open requests.
    InFlight,
    /// The tokens per day or month.
    Budget,
}

/// The state of a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LimitStatus {
    /// The limit that is described.
    pub limit: Limit,
    /// Number of conversations or tokens that are neither used nor reserved.
    pub remaining: u64,
    /// Time until the limit is fully available, if nothing more is used.
    pub reset_after: Duration,
}

/// The cost of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cost {
    /// Number of conversations.
    pub conversations: u64,
    /// Number of tokens. Tokens that conversations share count for each of them.
    pub tokens: u64,
}

/// The part that stands for a whole limit: parts are counted in millionths.
pub(crate) const FULL_PART: u32 = 1_000_000;

// === impl KeyLimits ===

impl KeyLimits {
    /// Returns true if no limit is set.
    pub fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the value of a limit, if it is set.
    pub fn get(&self, limit: Limit) -> Option<u64> {
        match limit {
            Limit::Conversations => self.conversations,
            Limit::Tokens => self.tokens,
            Limit::InFlight => self.in_flight,
            Limit::Budget => self.budget.map(|budget| budget.tokens),
        }
    }

    /// Formats a limit for people, such as `100 tokens a minute`.
    pub fn describe(&self, limit: Limit) -> String {
        let max = self.get(limit).unwrap_or_default();
        match limit {
            Limit::Conversations => format!("{max} conversations a minute"),
            Limit::Tokens => format!("{max} tokens a minute"),
            Limit::InFlight => format!("{max} tokens at a time"),
            Limit::Budget => {
                let period = self.budget.map_or(BudgetPeriod::Day, |budget| budget.period);
                format!("{max} tokens a {period}")
            }
        }
    }

    /// Returns the limit that a request exceeds by itself, so that it can never be admitted.
    pub fn exceeded_by(&self, cost: Cost) -> Option<Limit> {
        let amounts = [
            (Limit::Conversations, cost.conversations),
            (Limit::Tokens, cost.tokens),
            (Limit::InFlight, cost.tokens),
            (Limit::Budget, cost.tokens),
        ];
        amounts.into_iter().find(|&(limit, amount)| self.is_exceeded(limit, amount)).map(|(limit, _)| limit)
    }

    /// Returns true if the limit is set, and `amount` is above it.
    pub(crate) fn is_exceeded(&self, limit: Limit, amount: u64) -> bool {
        self.get(limit).is_some_and(|max| amount > max)
    }

    /// Returns a part of the rates and of the tokens in flight. The budget stays as it is, because it is leased.
    pub(crate) fn scaled(&self, part: u32) -> Self {
        let scale = |max: u64| (u128::from(max) * u128::from(part) / u128::from(FULL_PART)) as u64;
        Self {
            conversations: self.conversations.map(scale),
            tokens: self.tokens.map(scale),
            in_flight: self.in_flight.map(scale),
            budget: self.budget,
        }
    }
}

/// Returns the part of `max` that `amount` takes, rounded up. Returns 0 if there is no limit.
pub(crate) fn part_of(amount: u64, max: Option<u64>) -> u32 {
    let Some(max) = max else { return 0 };
    let part = (u128::from(amount) * u128::from(FULL_PART)).div_ceil(max.max(1).into());
    u32::try_from(part).unwrap_or(FULL_PART).min(FULL_PART)
}

// === impl Limit ===

impl Limit {
    /// Returns the label in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::Conversations => "conversations",
            Self::Tokens => "tokens",
            Self::InFlight => "in_flight",
            Self::Budget => "budget",
        }
    }
}

// === impl Cost ===

impl Cost {
    /// Returns the cost of both requests.
    #[must_use]
    pub fn saturating_add(self, other: Self) -> Self {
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

impl Sum for Cost {
    fn sum<I: Iterator<Item = Self>>(costs: I) -> Self {
        costs.fold(Self::default(), Self::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_larger_than_a_limit_is_never_admitted() {
        let limits = KeyLimits { conversations: Some(60), in_flight: Some(10), ..KeyLimits::default() };
        let exceeded_by = |conversations, tokens| limits.exceeded_by(Cost { conversations, tokens });

        assert_eq!(exceeded_by(60, 10), None);
        assert_eq!(exceeded_by(61, 10), Some(Limit::Conversations));
        assert_eq!(exceeded_by(1, 11), Some(Limit::InFlight));
    }

    #[test]
    fn a_limit_is_described_with_its_value_and_unit() {
        let budget = BudgetLimit { tokens: 4, period: BudgetPeriod::Month };
        let limits = KeyLimits { conversations: Some(1), tokens: Some(2), in_flight: Some(3), budget: Some(budget) };

        assert_eq!(limits.describe(Limit::Conversations), "1 conversations a minute");
        assert_eq!(limits.describe(Limit::Tokens), "2 tokens a minute");
        assert_eq!(limits.describe(Limit::InFlight), "3 tokens at a time");
        assert_eq!(limits.describe(Limit::Budget), "4 tokens a month");
    }
}
