//! The doubts about a reward.

use crate::v1::{Warning, WarningKind};

impl Warning {
    /// Creates a warning about a part or a check of a reward.
    pub fn new(kind: WarningKind, reward: &str, member: &str, message: String) -> Self {
        Self { kind: kind.into(), subject: format!("{reward}.{member}"), message }
    }

    /// Returns true if both are the same doubt, whatever their figures are.
    pub fn repeats(&self, other: &Self) -> bool {
        self.kind == other.kind && self.subject == other.subject
    }

    /// Returns the field `warnings` that goes with these.
    pub fn messages(warnings: &[Self]) -> Vec<String> {
        warnings.iter().map(|warning| warning.message.clone()).collect()
    }
}
