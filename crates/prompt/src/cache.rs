//! A cache of the token ids of prompts, with bounded memory.
//!
//! The key is the whole text of a prompt, so two prompts can never be confused. Prompts that are used repeatedly are
//! kept.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quick_cache::Weighter;
use quick_cache::sync::Cache;

/// Token ids by prompt. Threads can share it.
pub(crate) struct PromptCache {
    prompts: Cache<Box<str>, Arc<[u32]>, EntryWeighter>,
    hits: AtomicU64,
    misses: AtomicU64,
}

/// Measures the size of an entry in bytes.
#[derive(Clone)]
struct EntryWeighter;

/// Size of a typical prompt with its ids.
const TYPICAL_ENTRY_BYTES: usize = 4096;
/// Memory that an entry needs besides its prompt and its ids.
const ENTRY_OVERHEAD_BYTES: usize = 128;

// === impl PromptCache ===

impl PromptCache {
    /// Creates an empty cache.
    pub(crate) fn new(capacity_bytes: usize) -> Self {
        let estimated_entries = capacity_bytes / TYPICAL_ENTRY_BYTES + 1;
        let prompts = Cache::with_weighter(estimated_entries, capacity_bytes as u64, EntryWeighter);
        Self { prompts, hits: AtomicU64::new(0), misses: AtomicU64::new(0) }
    }

    /// Returns the ids of a prompt, and counts a hit or a miss.
    pub(crate) fn get(&self, prompt: &str) -> Option<Arc<[u32]>> {
        let ids = self.prompts.get(prompt);
        let counter = if ids.is_some() { &self.hits } else { &self.misses };
        counter.fetch_add(1, Ordering::Relaxed);
        ids
    }

    pub(crate) fn insert(&self, prompt: &str, ids: Arc<[u32]>) {
        self.prompts.insert(prompt.into(), ids);
    }

    /// Returns the number of hits and of misses.
    pub(crate) fn hits_and_misses(&self) -> (u64, u64) {
        (self.hits.load(Ordering::Relaxed), self.misses.load(Ordering::Relaxed))
    }
}

// === impl EntryWeighter ===

impl Weighter<Box<str>, Arc<[u32]>> for EntryWeighter {
    fn weight(&self, prompt: &Box<str>, ids: &Arc<[u32]>) -> u64 {
        (prompt.len() + size_of_val::<[u32]>(ids) + ENTRY_OVERHEAD_BYTES) as u64
    }
}

#[cfg(test)]
mod tests;
