//! Compares the clocks of gateways. Each writes its time into its record in the registry, once a minute.
//!
//! A record can be old, but never early. So only a clock that is ahead of this gateway's is certain to differ.

use std::collections::BTreeMap;

use proto::v1::{Warning, WarningKind};

use crate::tenants::current_time;

/// Minimum number of whole minutes between two clocks that is worth a warning.
const MIN_LEAD_MINUTES: u64 = 3;

/// Returns the time of this gateway's clock, in whole minutes since 1970.
pub(crate) fn current_minutes() -> u64 {
    current_time().seconds() / 60
}

/// Returns a warning for each gateway whose clock is ahead. `clocks` has their minutes by name.
pub(crate) fn warnings(clocks: &BTreeMap<String, u64>) -> Vec<Warning> {
    let own_minutes = current_minutes();
    let mut warnings = Vec::new();
    for (gateway, minutes) in clocks {
        let lead = minutes.saturating_sub(own_minutes);
        if lead >= MIN_LEAD_MINUTES {
            let message = format!(
                "the clock of {gateway} is {} h {} min ahead of this gateway's, so they may charge budgets to \
                 different days: set the clocks of both machines",
                lead / 60,
                lead % 60
            );
            warnings.push(Warning::about(WarningKind::DifferentClocks, gateway.clone(), message));
        }
    }
    warnings
}
