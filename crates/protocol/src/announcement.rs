//! The prefixes that a replica holds, as its leader announces them to gateways.
//!
//! A prefix is named by a key. Keys only guide routing, so a collision costs time and never changes a score.

use std::iter;

use crate::checksum::fold;

/// The changes of a replica's prefix cache in one step.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PrefixChanges {
    /// The keys of prefixes that are gone. They apply before `held`.
    pub dropped: Vec<u64>,
    /// The keys of prefixes that conversations are likely to continue.
    pub held: Vec<u64>,
    /// The speed of the replica, in the unit of [`CostModel`](crate::CostModel); 0 if unknown.
    pub tokens_per_second: u64,
}

impl PrefixChanges {
    /// Adds the key of a prefix that is gone, if it has one.
    pub fn record_dropped(&mut self, key: Option<u64>) {
        let Some(key) = key else { return };
        self.held.retain(|held| *held != key);
        self.dropped.push(key);
    }

    /// Returns true if no prefix has changed.
    pub fn is_empty(&self) -> bool {
        self.held.is_empty() && self.dropped.is_empty()
    }
}

/// Returns the key of no tokens. `tenant` is None if tenants share pages. The keys of the prefixes of a conversation are
/// its [`page_digests`](crate::page_digests) after this one.
pub fn empty_prefix_key(tenant: Option<&str>, adapter: &str) -> u64 {
    let names = iter::once(adapter).chain(tenant);
    names.flat_map(|name| name.bytes().map(u64::from).chain([u64::MAX])).fold(0, fold)
}
