//! The part of the check at load that covers the prefix cache: a conversation must have the same bits after its own
//! pages and state as without them.
//!
//! Its steps pass through the whole model, because each layer has its own part of the pool.

use std::sync::Arc;

use batch::{CacheAccess, CacheWrite, CachedPrefix, PackedBatch, Segment};
use protocol::{PAGE_TOKENS, empty_prefix_digest, page_digests};

use crate::pool_size::PoolSize;

/// Two steps whose only sequence must have the same bits.
#[derive(Debug)]
pub struct CacheCheck {
    /// Computes the whole conversation, and writes its pages.
    pub writing: Arc<PackedBatch>,
    /// Computes the tokens after these pages.
    pub reading: Arc<PackedBatch>,
}

/// Maximum length of the conversation: two pages, and more tokens than a convolution has taps.
pub(super) const MAX_TOKENS: usize = 2 * PAGE_TOKENS + 10;

impl CacheCheck {
    /// Creates the steps, which use the last slots of the pool. Returns None if no prefix of `tokens` can be cached.
    pub(super) fn new(tokens: &[u32], pool: PoolSize, needs_state: bool) -> Option<Self> {
        let page_count = pool.pages.min(tokens.len().saturating_sub(1) / PAGE_TOKENS);
        let cached_tokens = page_count * PAGE_TOKENS;
        let digest = page_digests(empty_prefix_digest(0), &tokens[..cached_tokens]).last()?;
        let pages: Vec<u32> = (0..pool.pages as u32).rev().take(page_count).collect();
        let state = if needs_state { Some((pool.states as u32).checked_sub(1)?) } else { None };

        let page_write = |(&slot, count): (&u32, usize)| CacheWrite { slot, last_row: count * PAGE_TOKENS - 1 };
        let page_writes = pages.iter().zip(1..).map(page_write).collect();
        let state_writes = state.into_iter().map(|slot| CacheWrite { slot, last_row: cached_tokens - 1 }).collect();
        let prefix = CachedPrefix { first_row: 0, pages, state, digest };

        Some(Self {
            writing: step(tokens, 0, CacheAccess::new(Vec::new(), page_writes, state_writes)),
            reading: step(tokens, cached_tokens, CacheAccess::new(vec![prefix], Vec::new(), Vec::new())),
        })
    }
}

/// Returns the step that computes a conversation from `position` on.
fn step(tokens: &[u32], position: usize, cache: CacheAccess) -> Arc<PackedBatch> {
    let tokens = tokens[position..].to_vec();
    let segment = Segment { rows: 0..tokens.len(), position, parent: None, adapter: 0 };
    Arc::new(PackedBatch { tokens, segments: vec![segment], ends: vec![0], labels: Vec::new(), cache })
}
