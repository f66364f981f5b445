//! Limits the number of runs of tenants that have neither a key nor a setting, as clients can name any number of them.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dispatch::TenantId;
use tokio::time::Instant;

/// The names that have usage, curves and samples of their own.
#[derive(Default)]
pub(super) struct RunNames {
    last_used: Mutex<HashMap<TenantId, Instant>>,
}

/// The result of using a name.
pub(super) enum RunAdmission {
    Admitted,
    /// It takes the place of this name, which was idle longest.
    Replaces(TenantId),
    /// All places are in use.
    Full,
}

const MAX_RUN_NAMES: usize = 64;
/// Time without scores after which a name may be replaced.
const RUN_IDLE_TIMEOUT: Duration = Duration::from_secs(600);

impl RunNames {
    pub(super) fn admit(&self, name: &TenantId) -> RunAdmission {
        let now = Instant::now();
        let mut last_used = self.last_used.lock().unwrap_or_else(PoisonError::into_inner);
        if last_used.len() < MAX_RUN_NAMES || last_used.contains_key(name) {
            last_used.insert(name.clone(), now);
            return RunAdmission::Admitted;
        }

        let idlest = match last_used.iter().min_by_key(|(_, used_at)| **used_at) {
            Some((idlest, used_at)) if now - *used_at >= RUN_IDLE_TIMEOUT => idlest.clone(),
            _ => return RunAdmission::Full,
        };
        last_used.remove(&idlest);
        last_used.insert(name.clone(), now);
        RunAdmission::Replaces(idlest)
    }
}

#[cfg(test)]
mod tests;
