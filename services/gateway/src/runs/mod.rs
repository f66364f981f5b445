//! Watches runs. A run is the scores that one tenant gets from one reward. Nothing here affects a score or a charge.
//!
//! | module | job |
//! |---|---|
//! | `statistics` | the figures and the curves of each run |
//! | `sharing` | exchanges them with the other gateways |
//! | `retention` | decides which of them the registry keeps |
//! | `alarms` | the warnings of checks |
//! | `samples` | some groups of each run, with their text |
//! | `outline` | the facts about a conversation that the statistics need |
//! | `names` | limits the number of runs if there are no keys |

mod alarms;
mod names;
mod outline;
mod retention;
mod samples;
mod sharing;
mod statistics;

use std::sync::Arc;

use discovery::Registry;
use dispatch::TenantId;
use proto::v1;
use tokio_util::sync::CancellationToken;

use self::alarms::Alarms;
use self::names::{RunAdmission, RunNames};
pub(crate) use self::outline::outlines;
pub use self::samples::SampleOptions;
pub(crate) use self::samples::{GroupOffer, SampleCounts, SampleStore};
use self::sharing::RunSharing;
use self::statistics::ScoreStatistics;
pub(crate) use self::statistics::{
    BoundSums, CallScores, CheckSums, NamedMeans, Outline, RunFigures, ScoredResponse, ServedGenerations,
    ServedRewards, SingleResponse, VerdictSummary,
};
use crate::metrics::Owner;
use crate::tenants::{Accounts, OTHER_TENANTS};

/// The statistics and the samples of all runs.
pub(crate) struct RunWatch {
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) statistics: ScoreStatistics,
    /// `None` if no text is kept.
    pub(crate) samples: Option<Arc<SampleStore>>,
    pub(crate) alarms: Alarms,
    names: RunNames,
}

impl RunWatch {
    pub(crate) fn new(accounts: Arc<Accounts>, samples: SampleOptions) -> Self {
        Self {
            accounts,
            statistics: ScoreStatistics::default(),
            samples: samples.keep.then(|| Arc::new(SampleStore::new(samples.memory))),
            alarms: Alarms::default(),
            names: RunNames::default(),
        }
    }

    /// Shares runs under the name of this gateway and watches their checks, until `stop` is cancelled.
    pub(crate) async fn follow(
        self: Arc<Self>,
        registry: Registry,
        gateway: String,
        served: impl Fn() -> ServedRewards,
        stop: CancellationToken,
    ) {
        self.statistics.peers().own_gateway = gateway;
        let sharing = RunSharing::new(&self.statistics, &registry);
        let alarms = stop.run_until_cancelled(self.alarms.watch(&self.statistics, &self.accounts, served));
        if let (Err(error), _) = tokio::join!(sharing.run(&stop), alarms) {
            tracing::info!(%error, "the last scores of this gateway may be missing from the curves");
        }
    }

    /// Returns the run to which a tenant's call belongs. With keys, two tenants never share one.
    pub(crate) fn run(&self, tenant: &TenantId, model: &str) -> Owner {
        let mut name = tenant.as_str();
        if self.accounts.is_self_named(name) {
            match self.names.admit(tenant) {
                RunAdmission::Admitted => {}
                RunAdmission::Replaces(idle) => self.forget(idle.as_str()),
                RunAdmission::Full => name = OTHER_TENANTS,
            }
        }
        Owner { model: model.to_owned(), tenant: name.to_owned() }
    }

    fn forget(&self, tenant: &str) {
        self.accounts.forget(tenant);
        self.statistics.forget(tenant);
        if let Some(samples) = &self.samples {
            samples.forget(tenant);
        }
    }

    /// Returns the usage and the statistics of the tenants that are visible.
    pub(crate) fn usage(&self, is_visible: impl Fn(&str) -> bool, served: &ServedRewards) -> Vec<v1::Usage> {
        let mut rows = self.accounts.usage(&is_visible);
        // a run has no usage here if other gateways have answered it, or if the models of its parts are charged
        let runs = self.statistics.all_runs().into_iter().filter(|run| is_visible(&run.tenant));
        rows.extend(runs.map(|Owner { tenant, model }| v1::Usage { tenant, model, ..v1::Usage::default() }));
        rows.sort_by(|a, b| (&a.tenant, &a.model).cmp(&(&b.tenant, &b.model)));
        rows.dedup_by(|a, b| a.tenant == b.tenant && a.model == b.model);

        self.statistics.fill_in(&mut rows, served);
        rows
    }
}
