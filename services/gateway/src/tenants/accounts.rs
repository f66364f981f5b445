//! The interface of tenants to the rest of the gateway. For each request, [`Accounts`] identifies the caller, checks
//! its permissions, reserves the cost, and records the usage.

use std::iter;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use discovery::{Registry, RegistryHealth, Trust};
use dispatch::TenantId;
use limits::{Balance, Cost, KeyStatus};
use proto::TENANT_KEY;
use proto::v1::{self, ProblemCode as Code};
use runtime::axum::http::HeaderMap;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::audit::{AuditLog, ChangeRecord, RefusalRecord};
use super::budgets;
use super::charge::{Charge, Rejection};
use super::current_time;
use super::key_set::{ApiKey, AuthenticatedKey, KeySet, ServedWeights};
use super::ledger::{Consumer, UsageLedger};
use super::limiters::Limiters;
use super::names::{OTHER_TENANTS, TenantNames};
use super::options::KeyOptions;
use super::pins::GenerationPins;
use super::policy::MAX_TENANT_NAME_LEN;
use super::quota::Quota;
use super::series::TenantSeries;
use super::sharing::LimitSharing;
use super::source::{self, CurrentKeys, KeyFileSource};
use super::usage::{RequestUsage, UsageTable};
use super::weights::{DEFAULT_TENANT, Tenants};
use crate::error::StartError;
use crate::metrics::{self, Owner};
use crate::problem::Problem;
use crate::waits::Waits;

/// Authenticates requests, enforces the limits of keys, and records usage.
pub(crate) struct Accounts {
    weights: Tenants,
    names: TenantNames,
    /// The series of the tenants that have a label without a key.
    _series: TenantSeries,
    /// The accepted keys; `None` if requests need no key.
    keys: Option<Arc<CurrentKeys>>,
    pins: Arc<GenerationPins>,
    limiters: Arc<Limiters>,
    pub(crate) waits: Arc<Waits>,
    /// The health of the registry through which the limits are shared.
    pub(crate) registry_health: RegistryHealth,
    pub(crate) trust: Trust,

    usage: UsageTable,
    ledger: Arc<UsageLedger>,
    audit: Option<AuditLog>,

    /// Tells the tasks that share the limits and the usage to make their last writes, and to end.
    stop_sharing: CancellationToken,
    sharing_tasks: TaskTracker,
}

/// The tenant and the key that a request is charged to.
#[derive(Debug, Clone)]
pub(crate) struct Account {
    pub(crate) tenant: TenantId,
    pub(crate) weight: NonZeroU32,
    /// `None` if requests need no key.
    pub(crate) key: Option<AuthenticatedKey>,
}

// === impl Accounts ===

impl Accounts {
    /// Loads the keys, and follows their changes until the gateway stops.
    pub(crate) fn start(
        options: &KeyOptions,
        weights: Tenants,
        registry: &Registry,
        stop: &CancellationToken,
    ) -> Result<Self, StartError> {
        options.check()?;

        let keys = Arc::new(CurrentKeys::default());
        let trust = Trust::follow(registry);
        if let Some(path) = &options.file {
            let follow = KeyFileSource::open(path, options.shared_budget, &keys)?.follow(Arc::clone(&keys));
            tokio::spawn(stop.clone().run_until_cancelled_owned(follow));
        } else if options.registry {
            let follow = source::follow_registry(registry.clone(), trust.clone(), Arc::clone(&keys));
            tokio::spawn(stop.clone().run_until_cancelled_owned(follow));
        }

        let pins = Arc::new(GenerationPins::open(options.file.as_deref(), registry.clone())?);
        if options.requires_keys() {
            tokio::spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&pins).share()));
        }

        let limiters = Arc::new(Limiters::new(options.shadow));
        let stop_sharing = stop.child_token();
        let sharing_tasks = TaskTracker::new();
        if options.requires_keys() {
            let sharing =
                LimitSharing::new(registry.clone(), Arc::clone(&keys), Arc::clone(&limiters), options.registry);
            sharing_tasks.spawn(sharing.run(stop_sharing.clone()));
            let export = budgets::export(Arc::clone(&keys), Arc::clone(&limiters));
            tokio::spawn(stop.clone().run_until_cancelled_owned(export));
        }
        let ledger = Arc::new(UsageLedger::new(registry.clone()));
        sharing_tasks.spawn(Arc::clone(&ledger).run(stop_sharing.clone()));

        let audit = options.audit.as_deref().map(AuditLog::start).transpose().map_err(StartError::Audit)?;

        let series = TenantSeries::default();
        series.export(weights.0.keys().map(String::as_str).chain([DEFAULT_TENANT, OTHER_TENANTS]));

        Ok(Self {
            weights,
            _series: series,
            names: TenantNames::default(),
            keys: options.requires_keys().then_some(keys),
            pins,
            limiters,
            waits: Arc::default(),
            registry_health: RegistryHealth::new(registry.clone()),
            trust,
            usage: UsageTable::default(),
            ledger,
            audit,
            stop_sharing,
            sharing_tasks,
        })
    }

    /// Gives back this gateway's part of the limits, so that other gateways can use it at once, and flushes the usage
    /// and the audit log. Call this after the last request has ended.
    pub(crate) async fn shut_down(&self) {
        self.stop_sharing.cancel();
        self.sharing_tasks.close();
        self.sharing_tasks.wait().await;

        if let Some(audit) = &self.audit {
            audit.close();
        }
    }
}

// === identity and permissions ===

impl Accounts {
    /// Returns true if requests need a key.
    pub(crate) fn requires_keys(&self) -> bool {
        self.keys.is_some()
    }

    /// Authenticates a request by its headers.
    pub(crate) fn identify(&self, headers: &HeaderMap) -> Result<Account, Problem> {
        let named_tenant = parse_tenant_header(headers)?;
        let Some(keys) = &self.keys else {
            return Ok(self.account_without_key(named_tenant.unwrap_or(DEFAULT_TENANT)));
        };

        let key_set = loaded_keys(keys)?;
        let authenticated = key_set.authenticate(headers, current_time())?;
        let key = &authenticated.key;
        let tenant = key.tenant.as_str();

        if let Some(other) = named_tenant.filter(|named| *named != tenant) {
            let message = format!("{TENANT_KEY}: the key {} belongs to the tenant {tenant}, not to {other:?}", key.id);
            return Err(Problem::new(Code::Forbidden, message));
        }

        let weight = key_set.weight(tenant).unwrap_or_else(|| self.weights.weight(tenant));
        Ok(Account { tenant: key.tenant.clone(), weight, key: Some(authenticated) })
    }

    fn account_without_key(&self, name: &str) -> Account {
        let tenant = self.names.resolve(&TenantId::new(name), &self.weights, Instant::now());
        Account { tenant, weight: self.weights.weight(name), key: None }
    }

    /// Rejects a request if its key is no longer valid, or may not use the model or its `served` weights.
    pub(crate) fn authorize(
        &self,
        key: Option<&AuthenticatedKey>,
        model: &str,
        served: Option<ServedWeights<'_>>,
    ) -> Result<(), Problem> {
        let (Some(keys), Some(authenticated)) = (&self.keys, key) else { return Ok(()) };
        let key = revalidate(keys, authenticated)?;

        key.check_model(model)?;
        if let Some(served) = served {
            key.check_weights(served)?;
            // until a replica has answered, only `check_pin` can tell
            if served.fingerprints.is_some() {
                self.pins.check(&key, model, served)?;
            }
        }
        Ok(())
    }

    /// Rejects a score of other weights than those that a key has got for its generation before.
    pub(crate) fn check_pin(
        &self,
        key: &AuthenticatedKey,
        model: &str,
        weights: ServedWeights<'_>,
    ) -> Result<(), Problem> {
        self.pins.check(&key.key, model, weights)
    }

    /// Returns the keys that have a pin, and have not expired.
    pub(crate) fn pinned_keys(&self) -> Vec<Arc<ApiKey>> {
        let key_set = self.keys.as_ref().and_then(|keys| keys.get()).unwrap_or_default();
        key_set.pinned_keys(current_time()).cloned().collect()
    }

    /// Compares the served weights with those that a key has got for its generation; None if it has got none.
    pub(crate) fn has_got(&self, key: &ApiKey, model: &str, served: ServedWeights<'_>) -> Option<bool> {
        self.pins.has_got(key, model, served)
    }

    /// Returns the digest of the files that a key has got as this generation of a model.
    pub(crate) fn pinned_digest(&self, model: &str, generation: u64) -> Option<String> {
        self.pins.digest(model, generation)
    }

    /// Returns true while older keys are in force, because the current ones cannot be read.
    pub(crate) fn has_invalid_keys(&self) -> bool {
        self.keys.as_ref().is_some_and(|keys| keys.has_invalid())
    }

    /// Returns the tenant whose part of the memory for request bodies is used. Empty if the request names none, or will
    /// be rejected.
    pub(crate) fn memory_tenant(&self, headers: &HeaderMap) -> Arc<str> {
        if self.keys.is_none() {
            return headers.get(TENANT_KEY).and_then(|name| name.to_str().ok()).unwrap_or_default().into();
        }
        match self.identify(headers) {
            Ok(account) => account.tenant.as_str().into(),
            Err(_) => Arc::default(),
        }
    }

    /// Records that a message waits for memory. Its tenant is from [`Self::memory_tenant`], which checks no names.
    pub(crate) fn record_memory_wait(&self, tenant: &str) {
        let tenant = if tenant.is_empty() { DEFAULT_TENANT } else { tenant };
        if tenant.len() <= MAX_TENANT_NAME_LEN {
            self.waits.hold(tenant, None, v1::WaitReason::MemoryFull, Duration::ZERO);
        }
    }

    /// Returns true if requests need a key, and the tenant has none.
    pub(crate) fn is_revoked(&self, tenant: &str) -> bool {
        self.keys.as_ref().and_then(|keys| keys.get()).is_some_and(|key_set| !key_set.has_tenant(tenant))
    }

    /// Returns the label of a tenant in metrics. Unknown tenants share one label, so that clients cannot create any
    /// number of them.
    pub(crate) fn metrics_label(&self, tenant: &str) -> String {
        let key_set = self.keys.as_ref().and_then(|keys| keys.get());
        let has_key = key_set.is_some_and(|key_set| key_set.has_tenant(tenant));

        if has_key || self.weights.is_known(tenant) { tenant.to_owned() } else { OTHER_TENANTS.to_owned() }
    }
}

// === limits ===

impl Accounts {
    /// Reserves the cost of a request from the limits of its key and of its tenant.
    ///
    /// With `wait_until`, the request queues for capacity until then. Without it, the request waits only if capacity is
    /// expected very soon.
    pub(crate) async fn reserve(
        &self,
        key: Option<&AuthenticatedKey>,
        cost: Cost,
        wait_until: Option<Instant>,
    ) -> Result<Charge, Problem> {
        let (Some(keys), Some(authenticated)) = (&self.keys, key) else { return Ok(Charge::none()) };

        let _head_of_queue = match wait_until {
            Some(deadline) => {
                let lock = self.limiters.wait_queue(&authenticated.key.quota).lock_owned();
                Some(timeout_at(deadline, lock).await.map_err(|_| Problem::deadline())?)
            }
            None => None,
        };

        // The key comes first, so that a request that waits for its rate holds nothing that other keys could use.
        let key_quota = || Ok(Some(Arc::clone(&revalidate(keys, authenticated)?.quota)));
        let charge = self.reserve_in(key_quota, cost, wait_until).await?;
        let tenant_quota = || Ok(revalidate(keys, authenticated)?.tenant_quota.clone());
        Ok(charge.join(self.reserve_in(tenant_quota, cost, wait_until).await?))
    }

    /// Refuses a cost that never fits the limits of a key or of its tenant at once.
    pub(crate) fn check_fits(&self, key: Option<&AuthenticatedKey>, cost: Cost) -> Result<(), Problem> {
        let Some(AuthenticatedKey { key, .. }) = key else { return Ok(()) };
        for quota in iter::once(&key.quota).chain(&key.tenant_quota) {
            if !self.limiters.is_shadow()
                && let Some(rejection) = Rejection::of_excess(quota, cost)
            {
                metrics::count_limited(quota.tenant.as_str(), rejection.exceeded.limit.label(), true);
                return Err(rejection.problem);
            }
        }
        Ok(())
    }

    /// Reserves the cost of a request in one quota.
    async fn reserve_in(
        &self,
        current_quota: impl Fn() -> Result<Option<Arc<Quota>>, Problem>,
        cost: Cost,
        wait_until: Option<Instant>,
    ) -> Result<Charge, Problem> {
        let request = self.limiters.new_request(cost);
        loop {
            // The key can be revoked, or get other limits, while the request waits.
            let Some(quota) = current_quota()? else { return Ok(Charge::none()) };
            let rejection = match Charge::reserve(&self.limiters, &quota, request) {
                Ok(charge) => return Ok(charge),
                Err(rejection) => rejection,
            };

            let is_in_time = |delay: &Duration| wait_until.is_none_or(|deadline| Instant::now() + *delay < deadline);
            let delay = rejection.retry_delay(wait_until.is_some()).filter(is_in_time);
            if let Some(reason) = rejection.wait_reason() {
                self.waits.hold(quota.tenant.as_str(), None, reason, delay.unwrap_or_default());
            }

            let Some(delay) = delay else {
                metrics::count_limited(quota.tenant.as_str(), rejection.exceeded.limit.label(), true);
                return Err(rejection.into_problem(self.registry_health.fault()));
            };
            sleep(delay).await;
        }
    }

    /// Returns the state of a key's limits.
    pub(super) fn limit_status(&self, key: &ApiKey) -> KeyStatus {
        let limits = key.quota.limits;
        if limits.is_unlimited() {
            return KeyStatus::default();
        }
        self.limiters.with_limiter(&key.quota, |limiter, now| limiter.status(&limits, now))
    }

    /// Returns the budget of a key or that of its tenant, whichever has less left.
    pub(super) fn lowest_balance(&self, key: &ApiKey) -> Option<Balance> {
        let quotas = key.tenant_quota.iter().chain([&key.quota]);
        quotas.filter_map(|quota| self.limiters.balance(quota)).min_by_key(|balance| balance.remaining)
    }

    /// Returns the budgets of the tenants that are visible, and of their keys.
    pub(crate) fn budgets(&self, is_visible: impl Fn(&str) -> bool) -> Vec<v1::BudgetStatus> {
        let Some(keys) = &self.keys else { return Vec::new() };
        let mut budgets = budgets::current(keys, &self.limiters);
        budgets.retain(|budget| is_visible(&budget.tenant));
        budgets
    }

    /// Returns the visible tenants and their keys whose entries in the registry are full, as in `key ppo`.
    pub(crate) fn full_entries(&self, is_visible: impl Fn(&str) -> bool) -> Vec<String> {
        let key_set = self.keys.as_ref().and_then(|keys| keys.get()).unwrap_or_default();
        let visible = key_set.limited_quotas().filter(|quota| is_visible(quota.tenant.as_str()));
        visible.filter(|quota| self.limiters.is_entry_full(quota)).map(Quota::owner).collect()
    }
}

// === usage ===

impl Accounts {
    /// Records the result of a request in the usage of its `owner`, and in the audit log.
    pub(crate) fn record(
        &self,
        tenant: &TenantId,
        key: Option<&AuthenticatedKey>,
        owner: &Owner,
        usage: RequestUsage<'_>,
    ) {
        let counts = usage.into();
        self.usage.record(owner, counts);
        let key_id = key.map(|key| key.id().to_owned());
        self.ledger.record(Consumer { tenant: owner.tenant.clone(), key: key_id, model: owner.model.clone() }, counts);

        if let Some(audit) = &self.audit {
            audit.append_request(key.map(AuthenticatedKey::id), tenant.as_str(), &owner.model, usage);
        }
    }

    /// Returns true for a tenant that only a client has named. There can be any number of those.
    pub(crate) fn is_self_named(&self, tenant: &str) -> bool {
        self.keys.is_none() && !self.weights.is_known(tenant) && tenant != OTHER_TENANTS
    }

    /// Counts the usage of a tenant so far among that of the other ones.
    pub(crate) fn forget(&self, tenant: &str) {
        self.usage.transfer(tenant, OTHER_TENANTS);
    }

    /// Records a change of a model's versions in the audit log.
    pub(crate) fn record_change(&self, account: &Account, model: &str, change: &str) {
        let Some(audit) = &self.audit else { return };
        audit.append(&ChangeRecord {
            time: current_time(),
            key: account.key.as_ref().map(AuthenticatedKey::id),
            tenant: account.tenant.as_str(),
            model,
            change,
        });
    }

    /// Records in the audit log that the caller was not permitted to change the versions of a model.
    pub(crate) fn record_refusal(&self, headers: &HeaderMap, model: &str, action: &str, reason: &str) {
        let Some(audit) = &self.audit else { return };
        let Ok(account) = self.identify(headers) else { return };

        audit.append(&RefusalRecord {
            time: current_time(),
            key: account.key.as_ref().map(AuthenticatedKey::id),
            tenant: account.tenant.as_str(),
            model,
            refused: action,
            reason,
        });
    }

    /// Returns the usage of the cluster that an account may see, in a month such as `2026-12` or else the current one.
    pub(crate) fn monthly_usage(&self, account: &Account, month: &str) -> Result<v1::GetUsageResponse, Problem> {
        let month = match month {
            "" => current_time().month(),
            text => text.parse().map_err(|reason: String| Problem::bad_request("month", reason))?,
        };
        let mut usage = self.ledger.totals(month)?;
        usage.retain(|total| account.may_see(&total.tenant));

        let registry_fault = self.registry_health.fault().map(|fault| fault.to_string()).unwrap_or_default();
        Ok(v1::GetUsageResponse { month: month.to_string(), usage, durable: self.ledger.is_durable(), registry_fault })
    }

    /// Returns the usage of the tenants that are visible.
    pub(crate) fn usage(&self, is_visible: impl Fn(&str) -> bool) -> Vec<v1::Usage> {
        let mut rows = self.usage.snapshot();
        rows.retain(|row| is_visible(&row.tenant));
        rows
    }
}

// === impl Account ===

impl Account {
    /// Returns true if the account may see the activity of `tenant`: its own, or any if no key is needed or the key has
    /// `sees_all`.
    pub(crate) fn may_see(&self, tenant: &str) -> bool {
        self.tenant.as_str() == tenant || self.sees_all()
    }

    /// Returns true if the account may see the activity of all tenants.
    pub(crate) fn sees_all(&self) -> bool {
        self.key.as_ref().is_none_or(|authenticated| authenticated.key.policy.sees_all)
    }

    /// Fails unless the account may read the prompts and responses of a run. `sees_all` does not permit that.
    pub(crate) fn check_reads_text(&self, tenant: &str, model: &str) -> Result<(), Problem> {
        let Some(authenticated) = &self.key else { return Ok(()) };
        if self.tenant.as_str() != tenant {
            return Err(Problem::new(Code::Forbidden, "only the keys of a tenant can read its samples"));
        }
        authenticated.key.check_model(model)
    }

    /// Returns true if no key is needed, or if the key may manage the versions of `model`.
    pub(crate) fn may_manage(&self, model: &str) -> bool {
        self.key.as_ref().is_none_or(|authenticated| authenticated.key.check_manages(model).is_ok())
    }
}

fn loaded_keys(keys: &CurrentKeys) -> Result<Arc<KeySet>, Problem> {
    keys.get().ok_or_else(|| Problem::new(Code::Unavailable, "the keys are not loaded from the registry yet"))
}

/// Checks that a key is still valid, and returns it with its current policy.
fn revalidate(keys: &CurrentKeys, authenticated: &AuthenticatedKey) -> Result<Arc<ApiKey>, Problem> {
    Ok(loaded_keys(keys)?.reauthenticate(authenticated, current_time())?.key)
}

/// Returns the tenant that the request names, if it names one.
fn parse_tenant_header(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let Some(value) = headers.get(TENANT_KEY) else { return Ok(None) };

    match value.to_str() {
        Ok(name) if (1..=MAX_TENANT_NAME_LEN).contains(&name.len()) => Ok(Some(name)),
        _ => {
            let message = format!("expected a name of 1 to {MAX_TENANT_NAME_LEN} ASCII characters");
            Err(Problem::bad_request(TENANT_KEY, message))
        }
    }
}
