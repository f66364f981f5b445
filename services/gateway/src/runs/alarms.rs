//! Keeps the warnings of runs up to date, so that a call only looks them up. Logs them, and sets their metric.

use std::collections::HashMap;
use std::mem;
use std::time::Duration;

use parking_lot::RwLock;
use proto::v1::{RunStatus, Warning, WarningKind};
use runtime::metrics::GaugeSet;
use tokio::time::{Instant, sleep};

use super::id::RunId;
use super::names::warn_of_too_many;
use super::statistics::{ScoreStatistics, ServedGenerations, ServedRewards};
use crate::metrics::{self, FallenRuns, Owner};
use crate::tenants::Accounts;

/// The warnings of each run that has any.
#[derive(Default)]
pub(crate) struct Alarms(RwLock<HashMap<RunId, RunWarnings>>);

struct RunWarnings {
    /// The generation of the scores that they are about.
    generation: Option<u64>,
    list: Vec<Warning>,
}

/// The last search of a run.
struct Search {
    time: Instant,
    input: SearchInput,
    status: RunStatus,
}

/// The facts whose change makes a search out of date.
#[derive(PartialEq, Eq)]
struct SearchInput {
    revision: u64,
    served: Option<ServedGenerations>,
}

const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// Interval for a run without new scores at this gateway. Others may have some.
const IDLE_SEARCH_INTERVAL: Duration = Duration::from_secs(15);

impl Alarms {
    /// Returns the warnings for a call. Those about other weights than its scores' are left out.
    pub(crate) fn of_call(&self, run: &RunId, generation: Option<u64>) -> Vec<Warning> {
        if run.mixes_tenants() {
            return Vec::new();
        }
        if run.mixes_names() {
            return vec![warn_of_too_many(run)];
        }
        let runs = self.0.read();
        let found = runs.get(run).filter(|warnings| generation.is_none() || warnings.generation == generation);
        found.map(|warnings| warnings.list.clone()).unwrap_or_default()
    }

    /// Searches the runs with checks or bounds. Never returns.
    pub(super) async fn watch(
        &self,
        statistics: &ScoreStatistics,
        accounts: &Accounts,
        served: impl Fn() -> ServedRewards,
    ) {
        let mut searches: HashMap<RunId, Search> = HashMap::new();
        let mut gauges = GaugeSet::new(metrics::METRICS);
        loop {
            sleep(SEARCH_INTERVAL).await;
            let served = served();
            let mut earlier = mem::take(&mut searches);
            for (run, revision) in statistics.watched_runs() {
                let input = SearchInput { revision, served: served.get(&run.model).cloned() };
                let found = search(statistics, &run, input, earlier.remove(&run));
                searches.insert(run, found);
            }
            gauges.update(|| set_gauges(&searches, accounts));

            let mut warnings = HashMap::new();
            for (run, Search { status, .. }) in &searches {
                if !status.warnings.is_empty() {
                    let generation = status.spread.as_ref().map(|spread| spread.generation);
                    warnings.insert(run.clone(), RunWarnings { generation, list: status.warning_details.clone() });
                }
            }
            *self.0.write() = warnings;
        }
    }
}

/// Counts the runs in which each check has fallen. Several tenants can share a label.
fn set_gauges(searches: &HashMap<RunId, Search>, accounts: &Accounts) {
    let mut counts: HashMap<(Owner, Option<&str>, &str), FallenRuns> = HashMap::new();
    for (run, Search { status, .. }) in searches.iter().filter(|(run, _)| !accounts.is_revoked(&run.tenant)) {
        let owner = Owner { model: run.model.clone(), tenant: accounts.metrics_label(&run.tenant) };
        // the names of tenants without a label are not limited
        let name = if owner.tenant == run.tenant { run.name() } else { None };
        for check in &status.checks {
            let runs = counts.entry((owner.clone(), name, &check.name)).or_default();
            runs.hacked += u32::from(check.divergence.is_some());
            runs.unexplained += u32::from(check.falling_since.is_some());
        }
    }
    for ((owner, name, check), runs) in counts {
        metrics::set_fallen_runs(&owner, name, check, runs);
    }
}

/// Searches a run, unless the last search still holds. Logs each warning when it begins.
fn search(statistics: &ScoreStatistics, run: &RunId, input: SearchInput, last: Option<Search>) -> Search {
    let earlier = match last {
        Some(last) if last.input == input && last.time.elapsed() < IDLE_SEARCH_INTERVAL => return last,
        Some(last) => last.status,
        None => RunStatus::default(),
    };

    let status = statistics.status(run, input.served.as_ref());
    let pin = (!run.pin.is_empty()).then_some(&run.pin);
    for warning in Warning::begun(&earlier.warning_details, &status.warning_details) {
        // these are for the caller, and `assay score` reports them itself
        if matches!(warning.kind(), WarningKind::OutsideRange | WarningKind::BelowFallback) {
            tracing::info!(tenant = run.tenant, run = run.name(), pin, "{}", warning.message);
        } else {
            tracing::warn!(tenant = run.tenant, run = run.name(), pin, "{}", warning.message);
        }
    }
    Search { time: Instant::now(), input, status }
}

#[cfg(test)]
mod tests;
