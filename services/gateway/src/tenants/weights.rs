//! The weights of tenants, from the settings.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The weights of tenants by name, relative to each other. A tenant that is not listed has weight 1.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct Tenants(pub BTreeMap<String, NonZeroU32>);

/// The tenant of a call that names none.
pub(super) const DEFAULT_TENANT: &str = "default";

// === impl Tenants ===

impl Tenants {
    /// Returns the weight of a tenant.
    pub fn weight(&self, tenant: &str) -> NonZeroU32 {
        self.0.get(tenant).copied().unwrap_or(NonZeroU32::MIN)
    }

    /// Returns true for the default tenant and for those that are listed.
    pub(super) fn is_known(&self, tenant: &str) -> bool {
        tenant == DEFAULT_TENANT || self.0.contains_key(tenant)
    }
}

#[cfg(test)]
mod tests;
