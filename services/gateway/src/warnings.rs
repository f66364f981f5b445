//! The warnings of a gateway that are about no single run. `assay status`, `assay check`, the page, the log and the alerts
//! all take them from here.
//!
//! Each follows from the present state, so it ends with its cause. Every key may read the messages, so they name no path.

use std::sync::Arc;

use proto::v1::{BudgetStatus, Warning, WarningKind};
use runtime::metrics::GaugeSet;

use crate::metrics;
use crate::scoring::{NamedReward, stopped_keys};
use crate::tenants::{Accounts, ApiKey};

/// The state of a gateway, as far as it can cause a warning.
pub(crate) struct WarningSources<'a> {
    pub(crate) rewards: &'a [Arc<NamedReward>],
    pub(crate) accounts: &'a Accounts,
}

/// Exports the warnings as metrics, and logs each when it begins.
pub(crate) struct WarningReporter {
    gauges: GaugeSet,
    reported: Vec<Warning>,
}

// === impl WarningSources ===

impl WarningSources<'_> {
    /// Returns the warnings, without those about the keys and the budgets of tenants that are not visible.
    pub(crate) fn warnings(&self, is_visible: impl Fn(&str) -> bool) -> Vec<Warning> {
        let mut warnings = Vec::from_iter(self.rewards.iter().flat_map(|reward| reward.stale_calibrations()));
        if self.accounts.has_invalid_keys() {
            warnings.push(warn_of_invalid_keys());
        }
        let stopped = stopped_keys(self.accounts, self.rewards);
        warnings
            .extend(stopped.iter().filter(|key| is_visible(key.tenant.as_str())).map(|key| warn_of_stopped_key(key)));
        warnings.extend(self.accounts.budgets(is_visible).iter().filter_map(BudgetStatus::warning));
        warnings
    }
}

fn warn_of_invalid_keys() -> Warning {
    let message = "the API keys cannot be read, so the last valid ones stay in force, even revoked ones: correct the file \
                   or the entry that the gateway's log names";
    Warning::about(WarningKind::InvalidKeys, "keys".to_owned(), message.to_owned())
}

fn warn_of_stopped_key(key: &ApiKey) -> Warning {
    let message = format!(
        "the key {} of the tenant {} gets no scores, because it is pinned to weights or a reward that is not served: serve \
         that again, change the pin with `assay keys update`, or revoke the key if its run has ended",
        key.id,
        key.tenant.as_str()
    );
    Warning::about(WarningKind::StoppedKey, format!("key {}", key.id), message)
}

// === impl WarningReporter ===

impl WarningReporter {
    pub(crate) fn new() -> Self {
        Self { gauges: GaugeSet::new(metrics::METRICS), reported: Vec::new() }
    }

    /// Takes the current warnings in place of the earlier ones.
    pub(crate) fn report(&mut self, warnings: Vec<Warning>) {
        for warning in Warning::begun(&self.reported, &warnings) {
            tracing::warn!("{}", warning.message);
        }
        self.gauges.update(|| warnings.iter().for_each(metrics::set_warning));
        self.reported = warnings;
    }
}
