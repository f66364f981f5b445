//! The keys that a gateway accepts. Authenticates requests, and checks what their keys may do.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::num::NonZeroU32;
use std::sync::Arc;

use dispatch::{Serving, TenantId, Version};
use limits::Moment;
use parking_lot::Mutex;
use proto::v1::ProblemCode as Code;
use protocol::Fingerprints;
use runtime::axum::http::HeaderMap;
use runtime::axum::http::header::AUTHORIZATION;

use super::key::{KeyId, PresentedKey, SecretDigest, parse_authorization};
use super::options::SharedBudget;
use super::policy::{FingerprintPrefix, KeyFile, KeyPolicy, Replaced};
use super::quota::Quota;
use crate::problem::Problem;

/// All keys of a file or of the registry.
#[derive(Debug, Default)]
pub(super) struct KeySet {
    keys: BTreeMap<KeyId, Arc<ApiKey>>,
    /// The quotas of keys and tenants, by path.
    quotas: BTreeMap<String, Arc<Quota>>,
    /// Secrets that are older than the previous one, by key.
    earlier_secrets: BTreeMap<KeyId, Vec<Replaced>>,
    /// Tenants that have keys, with the largest `share` that these keys set.
    tenant_weights: BTreeMap<String, Option<NonZeroU32>>,
    /// The refusals of known keys that were logged, so that a client that retries writes one line.
    logged_refusals: Mutex<BTreeSet<String>>,
}

/// A key with its policy.
#[derive(Debug)]
pub(crate) struct ApiKey {
    pub(crate) id: KeyId,
    pub(crate) tenant: TenantId,
    pub(crate) policy: KeyPolicy,
    pub(super) quota: Arc<Quota>,
    pub(super) tenant_quota: Option<Arc<Quota>>,
}

/// A key whose secret a request has presented.
#[derive(Debug, Clone)]
pub(crate) struct AuthenticatedKey {
    pub(crate) key: Arc<ApiKey>,
    /// Digest of that secret, to check later that it is still valid.
    secret: SecretDigest,
}

/// The weights that score a request.
#[derive(Clone, Copy)]
pub(crate) struct ServedWeights<'a> {
    pub(crate) generation: u64,
    pub(crate) fingerprint: &'a str,
    /// All fingerprints of their replicas, if they are known.
    pub(crate) fingerprints: Option<&'a Fingerprints>,
}

// === impl KeySet ===

impl KeySet {
    pub(super) fn new(mut file: KeyFile, shared_budget: Option<SharedBudget>) -> Self {
        let mut key_set = Self::default();

        for (id, secret) in file.take_earlier_secrets() {
            key_set.earlier_secrets.entry(id).or_default().push(secret);
        }

        let mut tenant_quotas = BTreeMap::new();
        for (name, policy) in &file.tenants {
            tenant_quotas.insert(name.as_str(), key_set.add_quota(Quota::of_tenant(name, *policy)));
        }
        if let Some(SharedBudget { owner, guest }) = shared_budget
            && let Some(quota) = tenant_quotas.get(owner).cloned()
        {
            tenant_quotas.entry(guest).or_insert(quota);
        }

        for (id, policy) in file.keys {
            let weight = key_set.tenant_weights.entry(policy.tenant.as_str().to_owned()).or_default();
            *weight = policy.share.max(*weight);

            let tenant = TenantId::new(policy.tenant.as_str());
            let quota = key_set.add_quota(Quota::of_key(&id, &policy));
            let tenant_quota = tenant_quotas.get(policy.tenant.as_str()).cloned();
            key_set.keys.insert(id.clone(), Arc::new(ApiKey { id, tenant, policy, quota, tenant_quota }));
        }
        key_set
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn quota(&self, path: &str) -> Option<&Quota> {
        self.quotas.get(path).map(Arc::as_ref)
    }

    /// Returns the quotas that have limits.
    pub(super) fn limited_quotas(&self) -> impl Iterator<Item = &Quota> {
        self.quotas.values().map(Arc::as_ref).filter(|quota| !quota.limits.is_unlimited())
    }

    fn add_quota(&mut self, quota: Quota) -> Arc<Quota> {
        Arc::clone(self.quotas.entry(quota.path.clone()).or_insert(Arc::new(quota)))
    }

    /// Iterates over the tenants that have a key.
    pub(super) fn tenants(&self) -> impl Iterator<Item = &str> {
        self.tenant_weights.keys().map(String::as_str)
    }

    /// Iterates over the keys that have a pin, and have not expired.
    pub(super) fn pinned_keys(&self, now: Moment) -> impl Iterator<Item = &Arc<ApiKey>> {
        self.keys.values().filter(move |key| key.is_pinned() && key.policy.expires.is_none_or(|expires| now < expires))
    }

    /// Returns true if a tenant has a key.
    pub(super) fn has_tenant(&self, tenant: &str) -> bool {
        self.tenant_weights.contains_key(tenant)
    }

    /// Returns the weight that the keys of a tenant give it, if any of them sets one.
    pub(super) fn weight(&self, tenant: &str) -> Option<NonZeroU32> {
        self.tenant_weights.get(tenant).copied().flatten()
    }

    /// Authenticates the key in the headers of a request.
    pub(super) fn authenticate(&self, headers: &HeaderMap, now: Moment) -> Result<AuthenticatedKey, Problem> {
        let Some(header) = headers.get(AUTHORIZATION) else {
            return Err(unauthenticated(
                "a key is needed, as in authorization: Bearer ak_...; assay takes it from ASSAY_API_KEY",
            ));
        };

        let text = header.to_str().ok().and_then(parse_authorization);
        let Some(presented) = text.as_deref().and_then(PresentedKey::parse) else {
            return Err(unauthenticated("expected authorization: Bearer ak_<id>_<secret>"));
        };

        self.verify(presented.id, |digest| presented.matches(digest), now)
    }

    /// Checks a key that was authenticated earlier against this set. Returns it with its current policy.
    pub(super) fn reauthenticate(&self, earlier: &AuthenticatedKey, now: Moment) -> Result<AuthenticatedKey, Problem> {
        self.verify(earlier.id(), |digest| *digest == earlier.secret, now)
    }

    /// Checks that the key exists, that one of its valid secrets `matches`, and that it has not expired.
    fn verify(
        &self,
        id: &str,
        matches: impl Fn(&SecretDigest) -> bool,
        now: Moment,
    ) -> Result<AuthenticatedKey, Problem> {
        // An unknown id and a wrong secret get the same error.
        let unknown = || unauthenticated("the key is not known, or was revoked");
        let key = self.keys.get(id).ok_or_else(unknown)?;
        let Some(secret) = self.valid_secrets(key, now).find(matches) else {
            self.log_refusal(key, "its secret is wrong, or was replaced: give its caller the current key");
            return Err(unknown());
        };

        if let Some(expires) = key.policy.expires
            && expires <= now
        {
            self.log_refusal(key, &format!("it expired at {expires}: extend it with `assay keys update --expires`"));
            return Err(unauthenticated(format!("the key {id} expired at {expires}")));
        }
        Ok(AuthenticatedKey { key: Arc::clone(key), secret })
    }

    fn log_refusal(&self, key: &ApiKey, reason: &str) {
        let message = format!("the key {} of the tenant {} is refused, because {reason}", key.id, key.tenant.as_str());
        if self.logged_refusals.lock().insert(message.clone()) {
            tracing::warn!("{message}");
        }
    }

    /// Returns the digests of the current secret of a key, and of the replaced ones that are still valid.
    fn valid_secrets<'a>(&'a self, key: &'a ApiKey, now: Moment) -> impl Iterator<Item = SecretDigest> {
        let earlier = self.earlier_secrets.get(&key.id).into_iter().flatten();
        let replaced = key.policy.replaced.iter().chain(earlier).filter(move |secret| now < secret.until);
        iter::once(key.policy.sha256).chain(replaced.map(|secret| secret.sha256))
    }
}

fn unauthenticated(message: impl Into<String>) -> Problem {
    Problem::new(Code::Unauthenticated, message)
}

// === impl AuthenticatedKey ===

impl AuthenticatedKey {
    pub(super) fn id(&self) -> &str {
        self.key.id.as_str()
    }
}

// === impl ApiKey ===

impl ApiKey {
    pub(crate) fn is_pinned(&self) -> bool {
        let KeyPolicy { generation, fingerprint, reward_digest, .. } = &self.policy;
        generation.is_some() || fingerprint.is_some() || reward_digest.is_some()
    }

    /// Rejects a model that the key may not use.
    pub(crate) fn check_model(&self, model: &str) -> Result<(), Problem> {
        if self.policy.models.as_ref().is_none_or(|models| models.contains(model)) {
            return Ok(());
        }
        Err(Problem::new(Code::Forbidden, format!("the key {} may not use the model {model}", self.id)))
    }

    /// Rejects a key that may not change the versions of a model.
    pub(crate) fn check_manages(&self, model: &str) -> Result<(), Problem> {
        self.check_model(model)?;
        if self.policy.manages_models {
            return Ok(());
        }

        let message = format!("the key {} may not manage models: create one with --manages-models", self.id);
        Err(Problem::new(Code::Forbidden, message))
    }

    /// Rejects weights other than those that the key is pinned to.
    pub(crate) fn check_weights(&self, served: ServedWeights<'_>) -> Result<(), Problem> {
        let pinned_generation = self.policy.generation;
        let pinned_fingerprint = self.policy.fingerprint.as_ref();
        if pinned_generation.is_none_or(|generation| generation == served.generation)
            && pinned_fingerprint.is_none_or(|start| served.may_have_fingerprint(start))
        {
            return Ok(());
        }

        let of_generation = pinned_generation.map(|pinned| format!(" of generation {pinned}")).unwrap_or_default();
        let with_fingerprint =
            pinned_fingerprint.map(|pinned| format!(" with fingerprint {pinned}...")).unwrap_or_default();
        let message = format!(
            "the key {} is pinned to weights{of_generation}{with_fingerprint}, but the served weights have generation \
             {} and fingerprint {}",
            self.id, served.generation, served.fingerprint
        );
        Err(Problem::new(Code::OtherWeights, message))
    }
}

// === impl ServedWeights ===

impl<'a> ServedWeights<'a> {
    /// Describes a version of the model that has this state.
    pub(crate) fn new(version: &'a Version, serving: &'a Serving) -> Self {
        Self {
            generation: version.generation,
            fingerprint: &version.fingerprint,
            fingerprints: serving.fingerprints.as_deref(),
        }
    }

    /// Returns the digest of their files; None if it is unknown, or if they are those of a named adapter.
    pub(super) fn digest(&self) -> Option<&str> {
        let fingerprints = self.fingerprints?;
        if *fingerprints.model == *self.fingerprint { fingerprints.digest.as_deref() } else { None }
    }

    /// Returns true if these weights have this fingerprint, or had it in an earlier release.
    pub(super) fn has_fingerprint(&self, wanted: &str) -> bool {
        match self.fingerprints {
            Some(fingerprints) => fingerprints.same_weights(self.fingerprint).any(|fingerprint| fingerprint == wanted),
            None => self.fingerprint == wanted,
        }
    }

    /// Returns true if a fingerprint of these weights has this start, or if their fingerprints are not known.
    fn may_have_fingerprint(&self, start: &FingerprintPrefix) -> bool {
        let Some(fingerprints) = self.fingerprints else { return true };
        fingerprints.same_weights(self.fingerprint).any(|fingerprint| start.matches(fingerprint))
    }
}
