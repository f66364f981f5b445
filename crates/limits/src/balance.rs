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
    /// Tokens that absent gateways have leased and not reported as spent. They are neither spent nor left.
    pub held_by_absent: u64,
    /// Tokens that are left.
    pub remaining: u64,
    /// End of the current day or month.
    pub renews_at: Moment,
    /// True if nothing is left, or too little for a request that was refused.
    pub is_exhausted: bool,
}

/// The counts from which a [`Balance`] follows. Those with the same name have the same meaning there.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Tally {
    pub(crate) spent: u64,
    pub(crate) written_off: u64,
    pub(crate) held_by_absent: u64,
    /// Tokens of a request that the budget has refused.
    pub(crate) refused: Option<u64>,
}

impl Balance {
    /// Creates the balance at a date.
    pub(crate) fn new(budget: BudgetLimit, tally: Tally, date: Moment) -> Self {
        let BudgetLimit { tokens, period } = budget;
        let Tally { spent, written_off, held_by_absent, refused } = tally;
        let remaining = tokens.saturating_sub(spent).saturating_sub(held_by_absent);
        let is_exhausted = remaining < refused.unwrap_or(1);
        let renews_at = date.window(period).end;
        Self { tokens, period, spent, written_off, held_by_absent, remaining, renews_at, is_exhausted }
    }
}
