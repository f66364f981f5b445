//! Quotas: the limits of a key, or of a tenant over all its keys. Gateways enforce and share both in the same way.

use std::fmt;

use limits::{Balance, KeyLimits};
use proto::v1;
use protocol::registry::escape;

use super::key::KeyId;
use super::policy::{KeyPolicy, TenantName, TenantPolicy};

/// Limits with their owner.
#[derive(Debug)]
pub(super) struct Quota {
    /// `keys/<id>` or `tenants/<name>`: the end of its entry in the registry.
    pub(super) path: String,
    pub(super) tenant: TenantName,
    /// None for the quota of a tenant.
    key: Option<KeyId>,
    pub(super) limits: KeyLimits,
}

impl Quota {
    pub(super) fn of_key(id: &KeyId, policy: &KeyPolicy) -> Self {
        Self {
            path: format!("keys/{id}"),
            tenant: policy.tenant.clone(),
            key: Some(id.clone()),
            limits: policy.limits(),
        }
    }

    pub(super) fn of_tenant(tenant: &TenantName, policy: TenantPolicy) -> Self {
        let limits = KeyLimits { budget: Some(policy.budget.into()), ..KeyLimits::default() };
        Self { path: format!("tenants/{}", escape(tenant.as_str())), tenant: tenant.clone(), key: None, limits }
    }

    /// Returns its owner, as in `key ppo` or `tenant lab`.
    pub(super) fn owner(&self) -> String {
        match &self.key {
            Some(id) => format!("key {id}"),
            None => format!("tenant {}", self.tenant),
        }
    }

    /// Returns the balance of its budget as the API reports it.
    pub(super) fn budget_status(&self, balance: Balance) -> v1::BudgetStatus {
        v1::BudgetStatus {
            tenant: self.tenant.to_string(),
            key: self.key.as_ref().map(KeyId::to_string).unwrap_or_default(),
            tokens: balance.tokens,
            period: balance.period.to_string(),
            spent: balance.spent,
            written_off: balance.written_off,
            held_by_absent: balance.held_by_absent,
            remaining: balance.remaining,
            renews_at: balance.renews_at.to_string(),
            exhausted: balance.is_exhausted,
        }
    }
}

/// Names the owner.
impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {}", self.owner())
    }
}
