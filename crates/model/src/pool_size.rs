//! The size of a rank's pool for the prefix cache.

use protocol::PAGE_TOKENS;

/// The number of slots in the pool of each rank. The default is no pool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PoolSize {
    /// Number of pages, each with the keys and values of [`PAGE_TOKENS`] tokens in all layers.
    pub pages: usize,
    /// Number of states, each of all gated delta rules after a page.
    pub states: usize,
}

impl PoolSize {
    /// No pool.
    pub const NONE: Self = Self { pages: 0, states: 0 };

    /// Returns the number of tokens that the pages hold.
    pub const fn tokens(self) -> usize {
        self.pages.saturating_mul(PAGE_TOKENS)
    }

    /// Returns the maximum number of pages that the prefixes of one step list, with repetitions.
    pub const fn max_listed_pages(self, step_tokens: usize) -> usize {
        if self.pages == 0 { 0 } else { self.pages.saturating_add(step_tokens) }
    }
}
