//! Fingerprints of the scores that a replica computes.

use std::collections::BTreeMap;
use std::sync::Arc;

/// The fingerprints of a replica's model and of the adapters that it computes beside the model. Each covers everything
/// that affects the bits of those scores.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fingerprints {
    /// The fingerprint of the model without an adapter.
    pub model: Arc<str>,
    /// The digest of the model's files, without named adapters; None if the replica does not tell it.
    pub digest: Option<String>,
    /// True if the model has no reward head, and only its adapters have scores.
    pub is_only_a_base: bool,
    /// The JSON `[mean, std]` of the model's scores, or `null`; empty if the replica does not tell it.
    pub normalization: String,
    /// The fingerprint of each adapter, by name.
    pub adapters: BTreeMap<Arc<str>, Arc<str>>,
    /// For each of these fingerprints, those that the previous version of the kernels gave to the same weights.
    pub earlier: BTreeMap<Arc<str>, Vec<Arc<str>>>,
}

impl Fingerprints {
    /// Returns the fingerprint of an adapter's scores, or those of the model if the name is empty. None if the replica
    /// does not have the adapter.
    pub fn get(&self, adapter: &str) -> Option<&Arc<str>> {
        if adapter.is_empty() { Some(&self.model) } else { self.adapters.get(adapter) }
    }

    /// Stores the fingerprints that earlier kernels gave to the weights with `fingerprint`. Returns `fingerprint`.
    pub fn add(&mut self, fingerprint: String, earlier: Vec<String>) -> Arc<str> {
        let fingerprint = Arc::<str>::from(fingerprint);
        if !earlier.is_empty() {
            self.earlier.insert(Arc::clone(&fingerprint), earlier.into_iter().map(Arc::from).collect());
        }
        fingerprint
    }

    /// Iterates over the fingerprints that stand for the same weights as this one: itself, and the earlier ones.
    pub fn same_weights<'a>(&'a self, fingerprint: &'a str) -> impl Iterator<Item = &'a str> {
        let earlier = self.earlier.get(fingerprint).into_iter().flatten();
        std::iter::once(fingerprint).chain(earlier.map(|earlier| &**earlier))
    }

    /// Returns the fingerprints that earlier kernels gave to the weights with `fingerprint`.
    pub fn earlier_fingerprints(&self, fingerprint: &str) -> Vec<String> {
        self.same_weights(fingerprint).skip(1).map(str::to_owned).collect()
    }
}
