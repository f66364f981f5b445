//! Permissions and limits of keys, as stored in a file or in the registry. Invalid values are rejected by the parser,
//! with their location.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::{NonZeroU32, NonZeroU64};
use std::str::FromStr;

use limits::{Budget, BudgetLimit, KeyLimits, Moment};
use reward::RewardDigest;
use serde::{Deserialize, Serialize};

use super::key::{KeyId, SecretDigest};

/// A file of keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct KeyFile {
    /// The keys by id.
    #[serde(default)]
    pub keys: BTreeMap<KeyId, KeyPolicy>,
    /// The tenants that have a budget, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tenants: BTreeMap<TenantName, TenantPolicy>,
}

/// The limits of a tenant, over all its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct TenantPolicy {
    /// Tokens per day or month.
    pub budget: Budget,
}

/// A key: its tenant, its secret, and what it may do. Missing fields do not restrict it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct KeyPolicy {
    /// Tenant that requests are charged to.
    pub tenant: TenantName,
    /// Digest of the secret.
    pub sha256: SecretDigest,
    /// Time at which the key expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<Moment>,
    /// Models that the key may use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub models: Option<BTreeSet<String>>,
    /// Share of the tokens for the tenant, relative to others. Of several keys of a tenant, the largest share counts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<NonZeroU32>,
    /// Conversations per second, averaged over a minute.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conversations_per_second: Option<NonZeroU32>,
    /// Tokens per minute.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tokens_per_minute: Option<NonZeroU64>,
    /// Tokens of unanswered requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tokens_in_flight: Option<NonZeroU64>,
    /// Tokens per day or month.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub budget: Option<Budget>,
    /// Accept scores only from weights whose fingerprint starts with this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<FingerprintPrefix>,
    /// Accept scores only from weights of this generation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    /// Accept scores only from the reward with this digest, and from its parts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reward_digest: Option<RewardDigest>,
    /// Show the usage and the queues of all tenants, not only those of the key's own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sees_all: bool,
    /// Load, promote and unload the weights of the models that the key may use.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub manages_models: bool,
    /// The previous secret, if it is still valid for a while. Older ones are stored as keys of their own, see
    /// [`KeyId::earlier_secret_id`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced: Option<Replaced>,
}

/// A secret that was replaced.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Replaced {
    /// Digest of the secret.
    pub sha256: SecretDigest,
    /// Time until which it is valid.
    pub until: Moment,
}

/// The name of a tenant: 1 to 64 visible ASCII characters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TenantName(String);

/// The first hexadecimal digits of a fingerprint: at least as many as `assay status` shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FingerprintPrefix(String);

pub(super) const MAX_TENANT_NAME_LEN: usize = 64;
const MIN_FINGERPRINT_LEN: usize = 12;

// === impl KeyFile ===

impl KeyFile {
    /// Removes the entries that hold earlier secrets, and returns them with the ids of their keys.
    pub fn take_earlier_secrets(&mut self) -> Vec<(KeyId, Replaced)> {
        let mut entry_ids = Vec::new();
        let mut secrets = Vec::new();
        for (entry_id, entry) in &self.keys {
            if let Some(owner) = entry_id.owner_of_earlier_secret()
                && let Some((owner_id, _)) = self.keys.get_key_value(owner)
                && let Some(until) = entry.expires
            {
                entry_ids.push(entry_id.clone());
                secrets.push((owner_id.clone(), Replaced { sha256: entry.sha256, until }));
            }
        }

        for entry_id in &entry_ids {
            self.keys.remove(entry_id);
        }
        secrets
    }
}

// === impl KeyPolicy ===

impl KeyPolicy {
    /// Creates the policy of a key that may score without limits.
    pub fn new(tenant: TenantName, sha256: SecretDigest) -> Self {
        Self {
            tenant,
            sha256,
            expires: None,
            models: None,
            share: None,
            conversations_per_second: None,
            tokens_per_minute: None,
            tokens_in_flight: None,
            budget: None,
            fingerprint: None,
            generation: None,
            reward_digest: None,
            sees_all: false,
            manages_models: false,
            replaced: None,
        }
    }

    /// Returns the limits of the key.
    pub(super) fn limits(&self) -> KeyLimits {
        KeyLimits {
            conversations: self.conversations_per_second.map(|per_second| u64::from(per_second.get()) * 60),
            tokens: self.tokens_per_minute.map(NonZeroU64::get),
            in_flight: self.tokens_in_flight.map(NonZeroU64::get),
            budget: self.budget.map(BudgetLimit::from),
        }
    }
}

// === impl TenantName ===

impl TenantName {
    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for TenantName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if (1..=MAX_TENANT_NAME_LEN).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Ok(Self(text.to_owned()));
        }
        Err(format!(
            "{text:?} is not a valid tenant name, expected 1 to {MAX_TENANT_NAME_LEN} visible ASCII characters"
        ))
    }
}

impl fmt::Display for TenantName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

// === impl FingerprintPrefix ===

impl FingerprintPrefix {
    /// Returns true if the fingerprint starts with these digits.
    pub(super) fn matches(&self, fingerprint: &str) -> bool {
        fingerprint.starts_with(&self.0)
    }
}

impl FromStr for FingerprintPrefix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() >= MIN_FINGERPRINT_LEN && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(Self(text.to_ascii_lowercase()));
        }
        if let Some((weights, _judge)) = text.split_once('-').filter(|(weights, _)| weights.parse::<Self>().is_ok()) {
            return Err(format!("a key can be pinned to weights, but not to a judge: give only {weights}"));
        }
        Err(format!("{text:?} is not a fingerprint, expected at least {MIN_FINGERPRINT_LEN} hexadecimal digits"))
    }
}

impl fmt::Display for FingerprintPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

serde_as_text!(TenantName, FingerprintPrefix);
