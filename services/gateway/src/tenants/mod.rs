//! Tenants: authenticates keys, enforces their limits, and records usage. The rest of the gateway uses `Accounts`.
//!
//! The crate [`limits`] has the rules of the limits. This module connects them to the clock and to the registry.
//!
//! | module | job |
//! |---|---|
//! | `options` | the settings of keys |
//! | `weights` | the weights of tenants, from the settings |
//! | `key` | the form of a key: an id, and a secret of which a digest is stored |
//! | `policy` | the permissions and limits of a key, as they are stored |
//! | `stored` | the places of policies in a file and in the registry |
//! | `quota` | the limits of a key or of a tenant |
//! | `key_set` | authenticates a key, and checks its permissions |
//! | `source` | loads keys from a file or from the registry |
//! | `pins` | remembers the weights of pinned keys, if the registry does not |
//! | `names` | limits the number of tenants if there are no keys |
//! | `series` | ends the metrics of a tenant without keys |
//! | `limiters` | the limiter of each quota |
//! | `sharing` | keeps the limiters and the registry in step |
//! | `charge` | reserves the cost of a request until it ends |
//! | `usage` | the totals that each tenant is charged for |
//! | `ledger` | the totals of each month, over all gateways |
//! | `budgets` | shows what is spent and left |
//! | `audit` | the audit log |
//! | `accounts` | combines all of them |
//! | `guard` | the middleware that requires a key |

#[macro_use]
mod serde_text;

mod accounts;
mod audit;
mod budgets;
mod charge;
pub(crate) mod guard;
mod key;
mod key_set;
mod ledger;
mod limiters;
mod names;
mod options;
mod pins;
mod policy;
mod quota;
mod series;
mod sharing;
mod source;
mod stored;
mod usage;
mod weights;

use std::time::{Duration, SystemTime};

pub(crate) use limits::Cost;
pub use limits::{Budget, Moment, Month};

pub(crate) use self::accounts::{Account, Accounts};
pub use self::budgets::stored_budgets;
pub(crate) use self::charge::Charge;
pub use self::key::{KeyId, NewKey, SecretDigest};
pub(crate) use self::key_set::{ApiKey, AuthenticatedKey, ServedWeights};
pub(crate) use self::names::OTHER_TENANTS;
pub use self::options::{KeyOptions, SharedBudget};
pub use self::policy::{FingerprintPrefix, KeyFile, KeyPolicy, Replaced, TenantName, TenantPolicy};
pub use self::sharing::gateways_need_stored_keys;
pub use self::stored::StoredPolicy;
pub(crate) use self::usage::{RequestUsage, ScoredConversation};
pub use self::weights::Tenants;

/// Time limit for the writes at shutdown. It outlasts a restart of etcd, which a scheduler ends together with its job.
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the current time of the system clock.
pub fn current_time() -> Moment {
    SystemTime::now().into()
}

#[cfg(test)]
pub(crate) mod tests;
