//! The table of budgets in `assay status` and `assay keys list`.

use comfy_table::Table;
use proto::v1::BudgetStatus;

use crate::screen::table;

/// The cell in place of a key, for the budget of a tenant.
pub(crate) const ALL_KEYS: &str = "(all keys)";

/// Returns the table; None if there are no budgets.
pub(crate) fn budgets_table(budgets: &[BudgetStatus]) -> Option<Table> {
    let mut table = table(&["TENANT", "KEY", "BUDGET", "SPENT", "LEFT", "RENEWS", "STATE"], &[2, 3, 4]);
    for budget in budgets {
        table.add_row([
            budget.tenant.clone(),
            if budget.key.is_empty() { ALL_KEYS } else { &budget.key }.to_owned(),
            format!("{}/{}", budget.tokens, budget.period),
            describe_spent(budget),
            describe_left(budget),
            budget.renews_at.clone(),
            if budget.exhausted { "exhausted" } else { "ok" }.to_owned(),
        ]);
    }
    (!budgets.is_empty()).then_some(table)
}

fn describe_spent(BudgetStatus { spent, written_off, .. }: &BudgetStatus) -> String {
    if *written_off == 0 { spent.to_string() } else { format!("{spent} ({written_off} written off)") }
}

fn describe_left(BudgetStatus { remaining, held_by_absent, .. }: &BudgetStatus) -> String {
    if *held_by_absent == 0 {
        return remaining.to_string();
    }
    format!("{remaining} (absent gateways hold {held_by_absent} more)")
}
