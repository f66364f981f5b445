//! The state of a budget over all gateways, as people see it.

use crate::budget::{BudgetLimit, BudgetPeriod};
use crate::moment::Moment;

/// The spent and the remaining tokens of a budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Balance {
    /// Tokens of the whole budget.
    pub tokens: u64,
    /// Period after which it starts again.
    pub period: BudgetPeriod,
    /// Tokens that count as spent. They may exceed a budget that was lowered.
    pub spent: u64,
    /// Of these, the tokens that lost gateways had leased and not reported as spent.
    pub written_off: u64,
    /// Tokens that are left.
    pub remaining: u64,
    /// End of the current day or month.
    pub renews_at: Moment,
    /// True if nothing is left, or too little for a request that was refused.
    pub is_exhausted: bool,
}

impl Balance {
    /// Creates the balance at a date. `refused` are the tokens of a request that the budget has refused.
    pub(crate) fn new(budget: BudgetLimit, spent: u64, written_off: u64, refused: Option<u64>, date: Moment) -> Self {
        let BudgetLimit { tokens, period } = budget;
        let remaining = tokens.saturating_sub(spent);
        let is_exhausted = remaining < refused.unwrap_or(1);
        Self { tokens, period, spent, written_off, remaining, renews_at: date.window(period).end, is_exhausted }
    }
}
