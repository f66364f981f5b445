//! The memory of which replica holds a prefix.
//!
//! Replicas with a prefix cache announce their prefixes to all gateways. Besides, a gateway notes where it has sent each
//! prompt, because a step computes a prompt once even without a cache. Only the last holder of each key is kept.
//!
//! A prefix attracts at most as many tokens as it has. After that it is popular, like a system prompt: it goes to any
//! replica, and is taken to be everywhere.

use std::collections::HashMap;
use std::mem;
use std::ops::Range;

use protocol::PAGE_TOKENS;

use crate::ReplicaId;

/// The last holder of each key, in two generations. When `current` is full, it replaces `previous`.
#[derive(Debug)]
pub(crate) struct PrefixHolders {
    current: HashMap<u64, Entry>,
    previous: HashMap<u64, Entry>,
    capacity: usize,
}

/// A replica in one of its epochs. Its prefixes end with the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Holder {
    pub(crate) replica: ReplicaId,
    pub(crate) epoch: u64,
}

/// The longest prefix of a conversation that a replica holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HeldPrefix {
    pub(crate) replica: ReplicaId,
    /// The positions that other replicas would have to compute.
    pub(crate) positions: Range<usize>,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    holder: Holder,
    /// Tokens that have followed the prefix in the pieces of this gateway.
    attracted_tokens: u64,
}

// === impl PrefixHolders ===

impl PrefixHolders {
    /// Creates a memory for at least `capacity` keys, and at most twice as many.
    pub(crate) fn new(capacity: usize) -> Self {
        Self { current: HashMap::new(), previous: HashMap::new(), capacity }
    }

    /// Returns the number of keys.
    pub(crate) fn len(&self) -> usize {
        self.current.len() + self.previous.len()
    }

    /// Returns the last replica of a key.
    pub(crate) fn replica(&self, key: u64) -> Option<ReplicaId> {
        self.entry(key).map(|entry| entry.holder.replica)
    }

    pub(crate) fn insert(&mut self, key: u64, holder: Holder) {
        let attracted_tokens = self.take(key).map_or(0, |entry| entry.attracted_tokens);
        if self.current.len() >= self.capacity {
            self.previous = mem::take(&mut self.current);
        }
        self.current.insert(key, Entry { holder, attracted_tokens });
    }

    /// Forgets a key, unless another replica has announced it since.
    pub(crate) fn remove(&mut self, key: u64, replica: ReplicaId) {
        if self.replica(key) == Some(replica) {
            self.take(key);
        }
    }

    /// Finds the longest prefix at an open holder, and counts the rest of a piece with this many tokens as attracted by
    /// it. `keys` has one key for each page. Returns None if there is no such prefix, or if it is popular.
    pub(crate) fn attract(
        &mut self,
        keys: &[u64],
        tokens: u64,
        is_open: impl Fn(Holder) -> bool,
    ) -> Option<HeldPrefix> {
        let longest_first = keys.iter().enumerate().rev().map(|(page, key)| (*key, (page + 1) * PAGE_TOKENS));
        let mut known = longest_first.filter_map(|(key, length)| Some((key, length, self.entry(key)?)));

        let (key, length, entry) =
            known.find(|(_, length, entry)| entry.is_popular(*length) || is_open(entry.holder))?;
        if entry.is_popular(length) {
            return None;
        }
        let popular_length =
            known.find(|(_, length, entry)| entry.is_popular(*length)).map_or(0, |(_, length, _)| length);

        let entry = self.current.get_mut(&key).or_else(|| self.previous.get_mut(&key))?;
        entry.attracted_tokens += tokens.saturating_sub(length as u64);
        Some(HeldPrefix { replica: entry.holder.replica, positions: popular_length..length })
    }

    fn entry(&self, key: u64) -> Option<&Entry> {
        self.current.get(&key).or_else(|| self.previous.get(&key))
    }

    fn take(&mut self, key: u64) -> Option<Entry> {
        self.current.remove(&key).or_else(|| self.previous.remove(&key))
    }
}

// === impl Entry ===

impl Entry {
    fn is_popular(&self, prefix_tokens: usize) -> bool {
        self.attracted_tokens > prefix_tokens as u64
    }
}
