//! Watches runs. A run is the scores that one tenant gets from one reward. Nothing here affects a score or a charge.
//!
//! | module | job |
//! |---|---|
//! | `statistics` | the figures and the curves of each run |
//! | `samples` | some groups of each run, with their text |
//! | `outline` | the facts about a conversation that the statistics need |
//! | `names` | limits the number of runs if there are no keys |

mod names;
mod outline;
mod samples;
mod statistics;

use std::sync::Arc;

use dispatch::TenantId;
use proto::v1;

use self::names::{RunAdmission, RunNames};
pub(crate) use self::outline::outlines;
pub use self::samples::SampleOptions;
pub(crate) use self::samples::{GroupOffer, SampleCounts, SampleStore};
use self::statistics::ScoreStatistics;
pub(crate) use self::statistics::{CallScores, Outline, RunFigures, ScoredResponse, VerdictSummary};
use crate::metrics::Owner;
use crate::tenants::{Accounts, OTHER_TENANTS};

/// The statistics and the samples of all runs.
pub(crate) struct RunWatch {
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) statistics: ScoreStatistics,
    /// `None` if no text is kept.
    pub(crate) samples: Option<Arc<SampleStore>>,
    names: RunNames,
}

impl RunWatch {
    pub(crate) fn new(accounts: Arc<Accounts>, samples: SampleOptions) -> Self {
        Self {
            accounts,
            statistics: ScoreStatistics::default(),
            samples: samples.keep.then(|| Arc::new(SampleStore::new(samples.memory))),
            names: RunNames::default(),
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
    pub(crate) fn usage(&self, is_visible: impl Fn(&str) -> bool) -> Vec<v1::Usage> {
        let mut rows = self.accounts.usage(is_visible);
        self.statistics.fill_in(&mut rows);
        rows
    }
}
