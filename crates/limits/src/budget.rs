//! Budgets: the number of tokens that a key may use in a day or in a month.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// A budget as an operator sets it, written as `5000000/day`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    /// Number of tokens.
    pub tokens: NonZeroU64,
    /// Period after which the budget starts again.
    pub period: BudgetPeriod,
}

/// A budget, or the amount of it that is left to one gateway. Unlike a [`Budget`], it may be zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BudgetLimit {
    pub(crate) tokens: u64,
    pub(crate) period: BudgetPeriod,
}

/// The period after which a budget starts again, in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BudgetPeriod {
    /// Starts at midnight.
    Day,
    /// Starts at midnight before the first day of a month.
    Month,
}

// === impl Budget ===

impl Budget {
    fn parse(text: &str) -> Option<Self> {
        let (tokens, period) = text.split_once('/')?;
        let tokens = tokens.replace('_', "").parse().ok()?;
        let period = match period {
            "day" => BudgetPeriod::Day,
            "month" => BudgetPeriod::Month,
            _ => return None,
        };

        Some(Self { tokens, period })
    }
}

impl FromStr for Budget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text)
            .ok_or_else(|| format!("{text:?} is not a budget such as \"5000000/day\" or \"5000000/month\""))
    }
}

impl fmt::Display for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.tokens, self.period)
    }
}

impl Serialize for Budget {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Budget {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

// === impl BudgetLimit ===

impl From<Budget> for BudgetLimit {
    fn from(budget: Budget) -> Self {
        Self { tokens: budget.tokens.get(), period: budget.period }
    }
}

// === impl BudgetPeriod ===

impl fmt::Display for BudgetPeriod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Day => "day",
            Self::Month => "month",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_is_read_as_it_is_written() {
        let round_trip = |text: &str| text.parse::<Budget>().map(|budget| budget.to_string());

        assert_eq!(round_trip("5_000_000/day").unwrap(), "5000000/day");
        assert_eq!(round_trip("7/month").unwrap(), "7/month");
        for invalid in ["", "5", "0/day", "5/week", "-5/day", "5/day/month", "/day"] {
            assert!(round_trip(invalid).is_err(), "{invalid}");
        }
    }
}
