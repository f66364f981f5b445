//! Watches runs. A run is the scores that one tenant gets from one reward, under one name, or else with one pin or
//! without any. Nothing here affects a score or a charge.
//!
//! | module | job |
//! |---|---|
//! | `id` | the identity and the name of a run |
//! | `statistics` | the figures and the curves of each run |
//! | `sharing` | exchanges them with the other gateways |
//! | `retention` | decides which of them the registry keeps |
//! | `alarms` | the warnings of checks |
//! | `samples` | some groups of each run, with their text |
//! | `outline` | the facts about a conversation that the statistics need |
//! | `names` | limits the number of names of runs, and of tenants if there are no keys |

mod alarms;
mod id;
mod names;
mod outline;
mod retention;
mod samples;
mod sharing;
mod statistics;

use std::collections::{HashMap, HashSet};
use std::mem;
use std::sync::Arc;

use discovery::Registry;
use dispatch::TenantId;
use parking_lot::Mutex;
use proto::v1;
use tokio_util::sync::CancellationToken;

use self::alarms::Alarms;
pub(crate) use self::id::{RunId, RunName};
use self::names::{RecentNames, RunAdmission};
pub(crate) use self::outline::outlines;
pub use self::samples::SampleOptions;
pub(crate) use self::samples::{GroupOffer, SampleCounts, SampleStore};
use self::sharing::RunSharing;
use self::statistics::ScoreStatistics;
pub(crate) use self::statistics::{
    BoundSums, CallScores, CheckSums, NamedMeans, Outline, RunFigures, ScoredResponse, ServedGenerations,
    ServedRewards, SingleResponse, UsedPin, VerdictSummary,
};
use crate::metrics::Owner;
use crate::tenants::{Accounts, KeyPolicy, OTHER_TENANTS};

/// The statistics and the samples of all runs.
pub(crate) struct RunWatch {
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) statistics: ScoreStatistics,
    /// `None` if no text is kept.
    pub(crate) samples: Option<Arc<SampleStore>>,
    pub(crate) alarms: Alarms,
    /// The tenants that only a client has named.
    tenant_names: Mutex<RecentNames>,
    /// The names of each tenant's runs.
    run_names: Mutex<HashMap<String, RecentNames>>,
}

/// The entries of runs in the status.
pub(crate) struct RunRows {
    /// The usage of each tenant and model, with the statistics of its first run without a name.
    pub(crate) usage: Vec<v1::Usage>,
    /// All other runs.
    pub(crate) named: Vec<v1::Usage>,
}

impl RunWatch {
    pub(crate) fn new(accounts: Arc<Accounts>, samples: SampleOptions) -> Self {
        Self {
            accounts,
            statistics: ScoreStatistics::default(),
            samples: samples.keep.then(|| Arc::new(SampleStore::new(samples.memory))),
            alarms: Alarms::default(),
            tenant_names: Mutex::default(),
            run_names: Mutex::default(),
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

    /// Returns the owner of the usage of a tenant's call. With keys, two tenants never share one.
    pub(crate) fn owner(&self, tenant: &TenantId, model: &str) -> Owner {
        let mut name = tenant.as_str();
        if self.accounts.is_self_named(name) {
            let admission = self.tenant_names.lock().admit(name);
            match admission {
                RunAdmission::Admitted => {}
                RunAdmission::Replaces(idle) => self.forget_tenant(&idle),
                RunAdmission::Full => name = OTHER_TENANTS,
            }
        }
        Owner { model: model.to_owned(), tenant: name.to_owned() }
    }

    /// Returns the run to which a tenant's call belongs.
    pub(crate) fn run(&self, tenant: &TenantId, model: &str, name: Option<&RunName>, key: Option<&KeyPolicy>) -> RunId {
        let owner = self.owner(tenant, model);
        let has_place = owner.tenant == tenant.as_str();
        let name = if has_place { name.map(|name| self.admit_name(&owner.tenant, name)) } else { None };
        RunId::new(owner, name, key)
    }

    /// Returns the name under which a tenant's run is kept.
    fn admit_name(&self, tenant: &str, name: &RunName) -> RunName {
        let admission = {
            let mut names = self.run_names.lock();
            if !names.contains_key(tenant) {
                names.retain(|other, _| !self.accounts.is_revoked(other));
            }
            names.entry(tenant.to_owned()).or_default().admit(name.as_str())
        };
        match admission {
            RunAdmission::Admitted => {}
            RunAdmission::Replaces(idle) => self.forget(|run| run.tenant == tenant && run.name() == Some(&idle)),
            RunAdmission::Full => return RunName::other(),
        }
        name.clone()
    }

    fn forget_tenant(&self, tenant: &str) {
        self.accounts.forget(tenant);
        self.run_names.lock().remove(tenant);
        self.forget(|run| run.tenant == tenant);
    }

    fn forget(&self, is_selected: impl Fn(&RunId) -> bool) {
        self.statistics.forget(&is_selected);
        if let Some(samples) = &self.samples {
            samples.forget(&is_selected);
        }
    }

    /// Returns the usage and the statistics of the tenants that are visible.
    pub(crate) fn rows(&self, is_visible: impl Fn(&str) -> bool, served: &ServedRewards) -> RunRows {
        let runs = self.statistics.all_runs().into_iter().filter(|run| is_visible(&run.tenant));
        let mut owners = HashSet::new();
        let (unnamed, mut named): (Vec<_>, Vec<_>) = runs
            .map(RunId::into_row)
            .partition(|row| row.run_name.is_empty() && owners.insert((row.tenant.clone(), row.model.clone())));

        let mut usage = self.accounts.usage(&is_visible);
        // a run has no usage here if other gateways have answered it, or if the models of its parts are charged
        usage.extend(unnamed);
        usage.sort_by(|a, b| (&a.tenant, &a.model).cmp(&(&b.tenant, &b.model)));
        usage.dedup_by(|run, counts| {
            let is_same = run.tenant == counts.tenant && run.model == counts.model;
            if is_same {
                counts.run_pin = mem::take(&mut run.run_pin);
            }
            is_same
        });

        self.statistics.fill_in(&mut usage, served);
        self.statistics.fill_in(&mut named, served);
        RunRows { usage, named }
    }
}
