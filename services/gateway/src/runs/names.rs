//! Limits the names that clients can make up: those of a tenant's runs, and those of tenants without a key or a setting.

use std::collections::HashMap;
use std::time::Duration;

use proto::v1::{Warning, WarningKind};
use tokio::time::Instant;

use super::id::RunId;

/// The names that have curves and samples of their own.
#[derive(Default)]
pub(super) struct RecentNames {
    last_used: HashMap<String, Instant>,
}

/// The result of using a name.
pub(super) enum RunAdmission {
    Admitted,
    /// It takes the place of this name, which was idle longest.
    Replaces(String),
    /// All places are in use.
    Full,
}

pub(super) const MAX_RUN_NAMES: usize = 64;
/// Time without scores after which a name may be replaced.
pub(super) const RUN_IDLE_TIMEOUT: Duration = Duration::from_secs(600);

impl RecentNames {
    pub(super) fn admit(&mut self, name: &str) -> RunAdmission {
        let now = Instant::now();
        if self.last_used.len() < MAX_RUN_NAMES || self.last_used.contains_key(name) {
            self.last_used.insert(name.to_owned(), now);
            return RunAdmission::Admitted;
        }

        let idlest = match self.last_used.iter().min_by_key(|(_, used_at)| **used_at) {
            Some((idlest, used_at)) if now - *used_at >= RUN_IDLE_TIMEOUT => idlest.clone(),
            _ => return RunAdmission::Full,
        };
        self.last_used.remove(&idlest);
        self.last_used.insert(name.to_owned(), now);
        RunAdmission::Replaces(idlest)
    }
}

/// Returns the only warning of the run that mixes the names without a place.
pub(super) fn warn_of_too_many(run: &RunId) -> Warning {
    let message = format!(
        "the tenant has more than {MAX_RUN_NAMES} runs at a time, so this one shares its curves with others, and no hack \
         is found: use one name for the whole run, or give the runs several tenants"
    );
    Warning::about(WarningKind::TooManyRuns, format!("tenant {}", run.tenant), message)
}

#[cfg(test)]
mod tests;
