//! The doubts about a reward, and the faults that do not stop a gateway.

use crate::v1::{BudgetStatus, Warning, WarningKind};

impl Warning {
    /// Creates a warning about a part or a check of a reward.
    pub fn new(kind: WarningKind, reward: &str, member: &str, message: String) -> Self {
        Self::about(kind, format!("{reward}.{member}"), message)
    }

    /// Creates a warning about any subject.
    pub fn about(kind: WarningKind, subject: String, message: String) -> Self {
        Self { kind: kind.into(), subject, message }
    }

    /// Returns true if both are the same doubt, whatever their figures are.
    pub fn repeats(&self, other: &Self) -> bool {
        self.kind == other.kind && self.subject == other.subject
    }

    /// Iterates over the warnings that have begun since an earlier list.
    pub fn begun<'a>(earlier: &[Self], current: &'a [Self]) -> impl Iterator<Item = &'a Self> {
        current.iter().filter(|warning| !earlier.iter().any(|known| warning.repeats(known)))
    }

    /// Returns the field `warnings` that goes with these.
    pub fn messages(warnings: &[Self]) -> Vec<String> {
        warnings.iter().map(|warning| warning.message.clone()).collect()
    }
}

impl BudgetStatus {
    /// Returns a warning if the budget is exhausted, or has at most a tenth left. The Python client warns at that share too.
    pub fn warning(&self) -> Option<Warning> {
        let Self { tenant, key, tokens, remaining, renews_at, .. } = self;
        let state = if self.exhausted && *remaining == 0 {
            "is exhausted".to_owned()
        } else if self.exhausted {
            format!("has too few tokens for a call, with {remaining} left")
        } else if *remaining <= tokens / 10 {
            format!("has only {remaining} of {tokens} tokens left")
        } else {
            return None;
        };

        let subject = if key.is_empty() { format!("tenant {tenant}") } else { format!("key {key}") };
        let message =
            format!("the budget of the {subject} {state} until {renews_at}: raise it with `assay keys update`");
        Some(Warning::about(WarningKind::LowBudget, subject, message))
    }
}
