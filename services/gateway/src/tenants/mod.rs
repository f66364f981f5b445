//! Tenants: authenticates keys, enforces their limits, and records usage. The rest of the gateway uses [`Accounts`].
//!
//! | module | purpose |
//! |---|---|
//! | `key` | the form of a key: an id, and a secret of which a digest is stored |
//! | `policy` | the permissions and limits of each key |
//! | `limiter` | the usage of a key, checked against its limits |
//! | `stock` | this gateway's part of the limits that gateways share, and the requests that wait for more |
//! | `shares` | the registry's entry for the limits of a key |
//! | `line` | the queue of requests that were told to retry |
//! | `asked` | the recent demand for a key's rates |
//! | `sharing` | keeps `stock` and the registry in step |
//! | `charge` | what open requests have reserved |
//! | `usage` | totals and score statistics of each tenant |
//! | `audit` | the audit log |
//! | `source` | loads keys from a file or from the registry |
//! | `guard` | the middleware that requires a key |
//! | `weights` | the weights of tenants, from the settings |
//! | `names` | limits the number of tenants if there are no keys |
//! | `moment` | calendar time: the expiry of keys, the days and months of budgets |

#[macro_use]
mod text;

mod asked;
mod audit;
mod charge;
pub(crate) mod guard;
mod key;
mod limiter;
mod line;
mod moment;
mod names;
mod policy;
mod shares;
mod sharing;
mod source;
mod stock;
mod usage;
mod weights;

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use discovery::Registry;
use dispatch::{TenantId, Version};
use proto::TENANT_KEY;
use proto::v1::{self, ProblemCode as Code};
use protocol::Fingerprints;
use runtime::axum::http::{HeaderMap, HeaderName, HeaderValue};
use runtime::config::{Unusable, ensure};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::audit::{Audit, AuditRecord, ChangeRecord};
pub(crate) use self::charge::Charge;
use self::charge::Meters;
pub use self::key::{KeyId, NewKey, SecretDigest};
pub use self::limiter::Budget;
pub(crate) use self::limiter::Cost;
use self::limiter::Standing;
pub use self::moment::{Every, Moment};
use self::names::TenantNames;
use self::policy::Policy;
pub(crate) use self::policy::Proven;
pub use self::policy::{FingerprintStart, KeyFile, KeyPolicy, Replaced, TenantName};
use self::sharing::Sharing;
pub use self::source::REGISTRY_KEYS;
use self::source::{KeyFileSource, Keys};
pub(crate) use self::usage::Accounted;
use self::usage::Usage;
use self::weights::DEFAULT_TENANT;
pub use self::weights::Tenants;
use crate::error::StartError;
use crate::metrics::{self, Owner};
use crate::problem::Problem;

/// Settings of the keys that requests need.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct KeyOptions {
    /// File with the accepted keys, as written by `assay keys`. Without a file and without the registry, requests need
    /// no key.
    #[schemars(example = "/etc/assay/keys.toml")]
    pub file: Option<PathBuf>,
    /// Accept the keys in the registry, where `assay keys` writes them for all gateways.
    pub registry: bool,
    /// Count requests beyond the limits of their keys, but do not reject them.
    pub shadow: bool,
    /// Audit log: a file that gets a line of JSON for each request, with its time, key, tenant, model, weights and
    /// number of tokens, and for each change of a model's versions. It never contains the conversations.
    #[schemars(example = "/var/log/assay/audit.jsonl")]
    pub audit: Option<PathBuf>,
}

/// Authenticates requests, enforces the limits of keys, and records usage.
pub(crate) struct Accounts {
    /// Shares of tenants from the settings.
    shares: Tenants,
    names: TenantNames,
    /// The accepted keys; `None` if requests need no key.
    keys: Option<Arc<Keys>>,
    meters: Arc<Meters>,
    usage: Usage,
    audit: Option<Audit>,
    leave: CancellationToken,
    /// Tracks the task that returns this gateway's part of the limits at shutdown.
    sharing: TaskTracker,
}

/// The tenant and the key that a request is charged to.
#[derive(Debug, Clone)]
pub(crate) struct Account {
    pub(crate) tenant: TenantId,
    pub(crate) weight: NonZeroU32,
    /// `None` if requests need no key.
    pub(crate) key: Option<Proven>,
}

/// Maximum length of a tenant's name.
const LONGEST_NAME: usize = 64;
/// Name for all tenants that are not tracked by their own name.
const OTHERS: &str = "other";

// === impl KeyOptions ===

impl KeyOptions {
    /// Checks the settings.
    ///
    /// # Errors
    /// [`Unusable`], with the name of the setting.
    pub fn check(&self) -> Result<(), Unusable> {
        ensure(self.file.is_none() || !self.registry, "keys", "file or registry, not both")
    }

    /// Returns true if requests need a key.
    pub fn are_needed(&self) -> bool {
        self.file.is_some() || self.registry
    }
}

// === impl Accounts ===

impl Accounts {
    /// Loads the keys, and follows their changes until the gateway stops.
    pub(crate) fn start(
        options: &KeyOptions,
        shares: Tenants,
        registry: &Registry,
        stop: &CancellationToken,
    ) -> Result<Self, StartError> {
        options.check()?;
        let keys = Arc::new(Keys::default());
        if let Some(path) = &options.file {
            let source = KeyFileSource::open(path, &keys)?;
            tokio::spawn(stop.clone().run_until_cancelled_owned(source.follow(Arc::clone(&keys))));
        } else if options.registry {
            let follow = source::follow(registry.clone(), Arc::clone(&keys));
            tokio::spawn(stop.clone().run_until_cancelled_owned(follow));
        }
        let (meters, leave, sharing) = (Arc::new(Meters::new(options.shadow)), stop.child_token(), TaskTracker::new());
        if options.are_needed() {
            let all = Sharing::new(registry.clone(), Arc::clone(&keys), Arc::clone(&meters));
            sharing.spawn(all.run(leave.clone()));
        }
        let keys = options.are_needed().then_some(keys);
        let audit = options.audit.as_deref().map(Audit::start).transpose().map_err(StartError::Audit)?;
        Ok(Self { shares, names: TenantNames::default(), keys, meters, usage: Usage::new(), audit, leave, sharing })
    }

    /// Returns this gateway's part of the limits, so that other gateways can use it at once. Call this after the last
    /// request has ended.
    pub(crate) async fn leave(&self) {
        self.leave.cancel();
        self.sharing.close();
        self.sharing.wait().await;
        if let Some(audit) = &self.audit {
            audit.close();
        }
    }

    /// Records the result of a request: its `scored` conversations, and the number of `failed` ones.
    pub(crate) fn record(
        &self,
        account: (&TenantId, Option<&Proven>),
        owner: &Owner,
        scored: &[Accounted<'_>],
        failed: u64,
    ) {
        self.usage.add(owner, scored.iter().copied(), failed);
        let Some(audit) = &self.audit else { return };
        let (tenant, key) = (account.0.as_str(), account.1.map(|proven| proven.key.id.as_str()));
        let mut parts = BTreeMap::new();
        for one in scored {
            let (conversations, tokens) = parts.entry(Some((one.generation, one.fingerprint))).or_insert((0, 0));
            (*conversations, *tokens) = (*conversations + 1, *tokens + u64::from(one.tokens));
        }
        if failed > 0 {
            parts.insert(None, (failed, 0));
        }
        for (weights, (conversations, tokens)) in parts {
            let (generation, fingerprint) = weights.unzip();
            let (time, model) = (Moment::now(), &*owner.model);
            audit.add(&AuditRecord { time, key, tenant, model, generation, fingerprint, conversations, tokens });
        }
    }

    /// Records a change of a model's versions in the audit log.
    pub(crate) fn record_change(&self, account: &Account, model: &str, change: &str) {
        let key = account.key.as_ref().map(|proven| proven.key.id.as_str());
        let (time, tenant) = (Moment::now(), account.tenant.as_str());
        if let Some(audit) = &self.audit {
            audit.add(&ChangeRecord { time, key, tenant, model, change });
        }
    }

    /// Returns the usage of all tenants.
    pub(crate) fn used(&self) -> Vec<v1::Usage> {
        self.usage.read()
    }

    /// Returns true if requests need a key.
    pub(crate) fn need_keys(&self) -> bool {
        self.keys.is_some()
    }

    /// Authenticates a request by its headers.
    pub(crate) fn identify(&self, headers: &HeaderMap) -> Result<Account, Problem> {
        let named_tenant = named_tenant(headers)?;
        let Some(keys) = &self.keys else {
            let tenant = TenantId::new(named_tenant.unwrap_or(DEFAULT_TENANT));
            let weight = self.shares.weight(tenant.as_str());
            return Ok(Account { tenant: self.names.of(&tenant, &self.shares, Instant::now()), weight, key: None });
        };
        let policy = current_policy(keys)?;
        let proven = policy.authenticate(headers, Moment::now())?;
        let key = &proven.key;
        if let Some(other) = named_tenant.filter(|named_tenant| *named_tenant != key.tenant.as_str()) {
            let message = format!(
                "{TENANT_KEY}: the key {} belongs to the tenant {}, not to {other:?}",
                key.id,
                key.tenant.as_str()
            );
            return Err(Problem::new(Code::Forbidden, message));
        }
        let share = policy.share(key.tenant.as_str()).flatten();
        let weight = share.unwrap_or_else(|| self.shares.weight(key.tenant.as_str()));
        Ok(Account { tenant: key.tenant.clone(), weight, key: Some(proven) })
    }

    /// Rejects a request if its key is no longer valid, or may not use the model or its current weights. `served` has the
    /// fingerprints of the replicas if they are known.
    pub(crate) fn check(
        &self,
        key: Option<&Proven>,
        model: &str,
        served: Option<(&Version, Option<&Fingerprints>)>,
    ) -> Result<(), Problem> {
        let (Some(keys), Some(proven)) = (&self.keys, key) else { return Ok(()) };
        let Proven { key, .. } = current_policy(keys)?.renew(proven, Moment::now())?;
        key.check_model(model)?;
        served.map_or(Ok(()), |(served, known)| key.check_weights(served.generation, &served.fingerprint, known))
    }

    /// Reserves the cost of a request from the limits of its key.
    ///
    /// With a deadline in `waits`, the request queues for room until then. Without one, it waits only if room is
    /// expected very soon.
    pub(crate) async fn reserve(
        &self,
        key: Option<&Proven>,
        cost: Cost,
        waits: Option<Instant>,
    ) -> Result<Charge, Problem> {
        let (Some(keys), Some(proven)) = (&self.keys, key) else { return Ok(Charge::none()) };
        let _turn = match waits {
            Some(until) => {
                let turn = timeout_at(until, self.meters.line(&proven.key).lock_owned()).await;
                Some(turn.map_err(|_| Problem::deadline())?)
            }
            None => None,
        };
        let call = self.meters.call(cost);
        loop {
            let Proven { key, .. } = current_policy(keys)?.renew(proven, Moment::now())?;
            let refused = match self.meters.reserve(&key, call) {
                Ok(charge) => return Ok(charge),
                Err(refused) => refused,
            };
            let again = refused.pause(waits.is_some()).map(|pause| Instant::now() + pause);
            match again.filter(|again| waits.is_none_or(|until| *again < until)) {
                Some(again) => sleep_until(again).await,
                None => {
                    metrics::limited(key.tenant.as_str(), refused.limit.word(), true);
                    return Err(refused.problem);
                }
            }
        }
    }

    /// Returns the state of a key's limits as the `x-ratelimit` headers that LiteLLM and dashboards read.
    pub(crate) fn standing(&self, key: &Proven) -> impl Iterator<Item = (HeaderName, HeaderValue)> + use<> {
        let (limits, standing) = (key.key.policy.limits(), self.meters.standing(&key.key));
        ["requests", "tokens"].into_iter().zip(standing).flat_map(move |(what, standing)| {
            let said = standing.map(|Standing { of, remaining, reset }| {
                let limit = of.of(&limits).to_string();
                [("limit", limit), ("remaining", remaining.to_string()), ("reset", format_duration(reset))]
            });
            said.into_iter().flatten().filter_map(move |(name, value)| {
                Some((format!("x-ratelimit-{name}-{what}").parse().ok()?, value.parse().ok()?))
            })
        })
    }

    /// Returns the tenant whose part of the memory for request bodies is used. Empty if the request names none, or will
    /// be rejected.
    pub(crate) fn holder(&self, headers: &HeaderMap) -> Arc<str> {
        match self.keys {
            None => headers.get(TENANT_KEY).and_then(|name| name.to_str().ok()).unwrap_or_default().into(),
            Some(_) => self.identify(headers).map_or_else(|_| Arc::default(), |account| account.tenant.as_str().into()),
        }
    }

    /// Returns the label of a tenant in metrics. Unknown tenants share one label, so that clients cannot create any
    /// number of them.
    pub(crate) fn label(&self, tenant: &str) -> String {
        let keys = self.keys.as_ref().and_then(|keys| keys.now());
        let has_key = keys.is_some_and(|policy| policy.share(tenant).is_some());
        let listed = has_key || tenant == DEFAULT_TENANT || self.shares.0.contains_key(tenant);
        if listed { tenant.to_owned() } else { OTHERS.to_owned() }
    }
}

// === impl Account ===

impl Account {
    /// Returns true if the account may see the activity of `tenant`: its own, or any if no key is needed or the key has
    /// `sees_all`.
    pub(crate) fn sees(&self, tenant: &str) -> bool {
        self.tenant.as_str() == tenant || self.key.as_ref().is_none_or(|proven| proven.key.policy.sees_all)
    }
}

fn current_policy(keys: &Keys) -> Result<Arc<Policy>, Problem> {
    let unknown = || Problem::new(Code::Unavailable, "the keys are not loaded from the registry yet");
    keys.now().ok_or_else(unknown)
}

/// Formats a duration as OpenAI does, such as `6m0s` or `20ms`.
fn format_duration(time: Duration) -> String {
    let (seconds, millis) = (time.as_secs(), time.subsec_millis());
    match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (0, 0, 0) => format!("{millis}ms"),
        (0, 0, seconds) => format!("{seconds}s"),
        (0, minutes, seconds) => format!("{minutes}m{seconds}s"),
        (hours, minutes, seconds) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

/// Returns the tenant that the request names.
fn named_tenant(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let Some(tenant) = headers.get(TENANT_KEY) else { return Ok(None) };
    let name = tenant.to_str().ok().filter(|name| !name.is_empty() && name.len() <= LONGEST_NAME);
    let wrong = || Problem::bad_request(TENANT_KEY, format!("expected a name of 1 to {LONGEST_NAME} ASCII characters"));
    name.map(Some).ok_or_else(wrong)
}

#[cfg(test)]
pub(crate) mod tests;
