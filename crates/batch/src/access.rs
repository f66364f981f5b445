//! The slots of the prefix cache that a step reads and writes. They refer to rows, so they stay valid when segments are
//! split or joined.

/// The use of the pool by one step. No slot is both read and written, and none is written twice.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CacheAccess {
    /// The prefix of each root segment whose position is above 0, ordered by row.
    pub prefixes: Vec<CachedPrefix>,
    /// The pages to write, ordered by row. Each gets the tokens of the path that ends in that row.
    pub page_writes: Vec<CacheWrite>,
    /// The states to write, ordered by row.
    pub state_writes: Vec<CacheWrite>,
}

/// The tokens before a root segment, which earlier steps have computed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachedPrefix {
    /// The first row of the segment.
    pub first_row: usize,
    /// The slots of its pages, in order.
    pub pages: Vec<u32>,
    /// The slot of the state after the last page, if the model has gated delta rules.
    pub state: Option<u32>,
    /// The last of the [`page_digests`](protocol::page_digests) of its tokens, for the adapter of the segment.
    pub digest: u64,
}

/// A page or a state that a step keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheWrite {
    /// The slot in the pool.
    pub slot: u32,
    /// The row of the last token of a page.
    pub last_row: usize,
}

impl CacheAccess {
    /// Creates the access from lists in any order.
    pub fn new(
        mut prefixes: Vec<CachedPrefix>,
        mut page_writes: Vec<CacheWrite>,
        mut state_writes: Vec<CacheWrite>,
    ) -> Self {
        prefixes.sort_by_key(|prefix| prefix.first_row);
        page_writes.sort_by_key(|write| write.last_row);
        state_writes.sort_by_key(|write| write.last_row);
        Self { prefixes, page_writes, state_writes }
    }

    /// Returns true if the step does not use the pool.
    pub fn is_empty(&self) -> bool {
        self.prefixes.is_empty() && self.page_writes.is_empty() && self.state_writes.is_empty()
    }

    /// Returns the prefix of the root segment that begins with a row.
    pub fn prefix_before(&self, first_row: usize) -> Option<&CachedPrefix> {
        let index = self.prefixes.binary_search_by_key(&first_row, |prefix| prefix.first_row).ok()?;
        self.prefixes.get(index)
    }

    /// Returns the slots that get the state after a row. Tenants that do not share pages have one each.
    pub fn states_after(&self, row: usize) -> impl Iterator<Item = u32> {
        let first = self.state_writes.partition_point(|write| write.last_row < row);
        self.state_writes[first..].iter().take_while(move |write| write.last_row == row).map(|write| write.slot)
    }
}
