//! Permissions and limits of keys, as stored in a file or in the registry. Invalid values are rejected by the parser,
//! with their location.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::{NonZeroU32, NonZeroU64};
use std::str::FromStr;
use std::sync::Arc;

use dispatch::TenantId;
use proto::v1::ProblemCode as Code;
use protocol::Fingerprints;
use runtime::axum::http::HeaderMap;
use runtime::axum::http::header::AUTHORIZATION;
use serde::{Deserialize, Serialize};

use super::key::{KeyId, Presented, SecretDigest, credentials};
use super::limiter::{Budget, KeyLimits};
use super::moment::Moment;
use crate::problem::Problem;

/// A file of keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct KeyFile {
    /// The keys by id.
    #[serde(default)]
    pub keys: BTreeMap<KeyId, KeyPolicy>,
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
    pub fingerprint: Option<FingerprintStart>,
    /// Accept scores only from weights of this generation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    /// Show the usage and the queues of all tenants, not only those of the key's own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sees_all: bool,
    /// Load, promote and unload the weights of the models that the key may use.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub manages_models: bool,
    /// The previous secret, if it is still valid for a while. Older ones are stored as keys of their own, see
    /// [`KeyId::earlier`].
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
pub struct FingerprintStart(String);

/// All keys of a file or of the registry.
#[derive(Debug, Default)]
pub(crate) struct Policy {
    keys: BTreeMap<KeyId, Arc<Key>>,
    /// Secrets that are older than the previous one, by key.
    earlier: BTreeMap<KeyId, Vec<Replaced>>,
    /// Tenants that have keys, with the largest share among them.
    tenants: BTreeMap<String, Option<NonZeroU32>>,
}

/// A key with its policy.
#[derive(Debug)]
pub(crate) struct Key {
    pub(crate) id: KeyId,
    pub(crate) tenant: TenantId,
    pub(crate) policy: KeyPolicy,
}

/// An authenticated key, with the digest of the secret that was presented.
#[derive(Debug, Clone)]
pub(crate) struct Proven {
    pub(crate) key: Arc<Key>,
    secret: SecretDigest,
}

const LONGEST_NAME: usize = 64;
const SHORTEST_FINGERPRINT: usize = 12;

// === impl Policy ===

impl Policy {
    pub(crate) fn new(keys: impl IntoIterator<Item = (KeyId, KeyPolicy)>) -> Self {
        let mut policy = Self::default();
        let mut file = KeyFile { keys: keys.into_iter().collect() };
        for (id, replaced) in file.take_earlier() {
            policy.earlier.entry(id).or_default().push(replaced);
        }
        for (id, key) in file.keys {
            let share = policy.tenants.entry(key.tenant.0.clone()).or_default();
            *share = key.share.max(*share);
            let tenant = TenantId::new(&key.tenant.0);
            policy.keys.insert(id.clone(), Arc::new(Key { id, tenant, policy: key }));
        }
        policy
    }

    /// Returns the key with this id.
    pub(crate) fn key(&self, id: &KeyId) -> Option<&Arc<Key>> {
        self.keys.get(id)
    }

    /// Returns the keys that have limits.
    pub(crate) fn limited(&self) -> impl Iterator<Item = &Arc<Key>> {
        self.keys.values().filter(|key| key.policy.limits() != KeyLimits::default())
    }

    /// Returns the number of keys.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Authenticates the key in the headers of a request.
    pub(crate) fn authenticate(&self, headers: &HeaderMap, now: Moment) -> Result<Proven, Problem> {
        let Some(given) = headers.get(AUTHORIZATION) else {
            return Err(unauthenticated(
                "a key is needed, as in authorization: Bearer ak_...; assay takes it from ASSAY_API_KEY",
            ));
        };
        let given = given.to_str().ok().and_then(credentials);
        let Some(presented) = given.as_deref().and_then(Presented::read) else {
            return Err(unauthenticated("expected authorization: Bearer ak_<id>_<secret>"));
        };
        self.prove(presented.id, |digest| presented.proves(digest), now)
    }

    /// Checks an authenticated key against the current policy, and returns its current version.
    pub(crate) fn renew(&self, Proven { key, secret }: &Proven, now: Moment) -> Result<Proven, Problem> {
        self.prove(key.id.as_str(), |digest| digest == secret, now)
    }

    fn prove(&self, id: &str, is_known: impl Fn(&SecretDigest) -> bool, now: Moment) -> Result<Proven, Problem> {
        let proven = self.keys.get(id).and_then(|key| {
            let earlier = self.earlier.get(id).into_iter().flatten();
            let mut secrets = key.policy.secrets(earlier, now);
            Some(Proven { key: Arc::clone(key), secret: *secrets.find(|digest| is_known(digest))? })
        });
        let proven = proven.ok_or_else(|| unauthenticated("the key is not known, or was revoked"))?;
        match proven.key.policy.expires {
            Some(end) if end <= now => Err(unauthenticated(format!("the key {id} expired at {end}"))),
            _ => Ok(proven),
        }
    }

    /// Returns the share that the keys of a tenant give it. The outer `None` means that it has no key.
    pub(crate) fn share(&self, tenant: &str) -> Option<Option<NonZeroU32>> {
        self.tenants.get(tenant).copied()
    }
}

// === impl KeyFile ===

impl KeyFile {
    /// Removes the entries that hold earlier secrets, and returns them with the ids of their keys.
    pub fn take_earlier(&mut self) -> Vec<(KeyId, Replaced)> {
        let of = |id: &KeyId, policy: &KeyPolicy| {
            let (key, _) = self.keys.get_key_value(id.is_earlier_of()?)?;
            Some((key.clone(), Replaced { sha256: policy.sha256, until: policy.expires? }))
        };
        let found: Vec<_> = self.keys.iter().filter_map(|(id, policy)| Some((id.clone(), of(id, policy)?))).collect();
        for (id, _) in &found {
            self.keys.remove(id);
        }
        found.into_iter().map(|(_, earlier)| earlier).collect()
    }
}

// === impl KeyPolicy ===

impl KeyPolicy {
    /// Returns the limits of the key.
    pub(crate) fn limits(&self) -> KeyLimits {
        KeyLimits {
            conversations: self.conversations_per_second.map(|limit| u64::from(limit.get()) * 60),
            tokens: self.tokens_per_minute.map(NonZeroU64::get),
            in_flight: self.tokens_in_flight.map(NonZeroU64::get),
            budget: self.budget.map(|Budget { tokens, every }| (tokens.get(), every)),
        }
    }

    /// Returns the digests of all valid secrets. `earlier` holds those that are older than the previous one.
    fn secrets<'a>(
        &'a self,
        earlier: impl Iterator<Item = &'a Replaced>,
        now: Moment,
    ) -> impl Iterator<Item = &'a SecretDigest> {
        let before = self.replaced.iter().chain(earlier).filter(move |replaced| now < replaced.until);
        std::iter::once(&self.sha256).chain(before.map(|replaced| &replaced.sha256))
    }
}

// === impl Key ===

impl Key {
    /// Rejects a model that the key may not use.
    pub(crate) fn check_model(&self, model: &str) -> Result<(), Problem> {
        match &self.policy.models {
            Some(models) if !models.contains(model) => {
                Err(Problem::new(Code::Forbidden, format!("the key {} may not use the model {model}", self.id)))
            }
            _ => Ok(()),
        }
    }

    /// Rejects a key that may not change the versions of a model.
    pub(crate) fn check_manages(&self, model: &str) -> Result<(), Problem> {
        self.check_model(model)?;
        match self.policy.manages_models {
            true => Ok(()),
            false => {
                let message = format!("the key {} may not manage models: create one with --manages-models", self.id);
                Err(Problem::new(Code::Forbidden, message))
            }
        }
    }

    /// Rejects weights that the key does not accept scores from. `known` are the fingerprints of the replica; without
    /// them, any fingerprint may stand for the wanted weights.
    pub(crate) fn check_weights(
        &self,
        generation: u64,
        fingerprint: &str,
        known: Option<&Fingerprints>,
    ) -> Result<(), Problem> {
        let KeyPolicy { generation: wanted, fingerprint: start, .. } = &self.policy;
        let is_same = |start: &FingerprintStart| {
            known.is_none_or(|known| known.same_weights(fingerprint).any(|one| one.starts_with(&start.0)))
        };
        if wanted.is_none_or(|wanted| wanted == generation) && start.as_ref().is_none_or(is_same) {
            return Ok(());
        }
        let start = start.as_ref().map(|start| format!(" with fingerprint {}...", start.0));
        let wanted = wanted.map(|wanted| format!(" of generation {wanted}"));
        let pinned: String = wanted.into_iter().chain(start).collect();
        let message = format!(
            "the key {} is pinned to weights{pinned}, but the served weights have generation {generation} and \
             fingerprint {fingerprint}",
            self.id
        );
        Err(Problem::new(Code::OtherWeights, message))
    }
}

fn unauthenticated(message: impl Into<String>) -> Problem {
    Problem::new(Code::Unauthenticated, message)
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
        if (1..=LONGEST_NAME).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Ok(Self(text.to_owned()));
        }
        Err(format!("{text:?} is not a valid tenant name, expected 1 to {LONGEST_NAME} visible ASCII characters"))
    }
}

impl fmt::Display for TenantName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

// === impl FingerprintStart ===

impl FromStr for FingerprintStart {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let sound = text.len() >= SHORTEST_FINGERPRINT && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let start = sound.then(|| Self(text.to_ascii_lowercase()));
        start.ok_or_else(|| {
            format!("{text:?} is not a fingerprint, expected at least {SHORTEST_FINGERPRINT} hexadecimal digits")
        })
    }
}

impl fmt::Display for FingerprintStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

as_text!(TenantName, FingerprintStart);
