//! The settings of keys: their source, the enforcement of their limits, and the audit log.

use std::path::PathBuf;

use runtime::config::{Unusable, ensure};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
    /// A tenant of the file that spends the budget of another one. Only a job has one.
    #[serde(skip)]
    pub shared_budget: Option<SharedBudget>,
}

/// A budget that also applies to a second tenant, unless that has its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SharedBudget {
    /// The tenant that has the budget.
    pub owner: &'static str,
    /// The second tenant.
    pub guest: &'static str,
}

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
    pub fn requires_keys(&self) -> bool {
        self.file.is_some() || self.registry
    }
}
