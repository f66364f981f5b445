//! The page table: the leader's record of the pages and states that the pools of its ranks hold.
//!
//! Pages form a tree, in which each page is found by its parent and its tokens. So a hit never rests on a hash. Only
//! leaves are evicted, and a state leaves with its page.
//!
//! The table is changed when a step is planned. Ranks compute steps in order, so a step may use all that earlier ones
//! have written, even if they are not finished. Within a step, no slot is both read and written, or written twice.

mod slots;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use model::{CachedPrefix, PoolSize};
use protocol::{PAGE_TOKENS, PrefixChanges, empty_prefix_digest, page_digests};

pub(super) use self::slots::Need;
use self::slots::Slots;
use super::CacheSettings;

/// The contents of a pool.
#[derive(Debug)]
pub(super) struct PageTable {
    has_states: bool,
    shares_pages: bool,
    index: HashMap<PageKey, u32>,
    /// The pages, by slot.
    pages: Vec<Page>,
    /// The page that the state in each slot follows.
    state_pages: HashMap<u32, u32>,
    page_slots: Slots,
    state_slots: Slots,
    evicted_pages: u64,
    /// The changes that gateways have not been told yet.
    changes: PrefixChanges,
}

/// Tokens from the start of a conversation, and all else that their pages depend on.
#[derive(Debug, Clone, Copy)]
pub(super) struct TokenPath<'a> {
    pub(super) tenant: &'a Arc<str>,
    /// The number of the adapter; 0 for the model itself.
    pub(super) adapter: usize,
    pub(super) tokens: &'a [u32],
}

/// Slots that are not evicted until [`PageTable::unpin`] gets them back.
#[derive(Debug, Default)]
pub(super) struct Pin {
    pages: Vec<u32>,
    state: Option<u32>,
}

/// The use of a pool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PoolUsage {
    /// Number of pages that hold tokens.
    pub used_pages: usize,
    /// Number of those that unfinished long conversations need.
    pub pinned_pages: usize,
    /// Number of states that belong to a page.
    pub used_states: usize,
    /// Number of pages that were overwritten.
    pub evicted_pages: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct PageKey {
    parent: Parent,
    tokens: [u32; PAGE_TOKENS],
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Parent {
    /// The start of a conversation. There is no tenant if tenants share pages.
    Root {
        tenant: Option<Arc<str>>,
        adapter: usize,
    },
    Page(u32),
}

#[derive(Debug)]
struct Page {
    key: PageKey,
    /// The digest of all tokens up to its end.
    digest: u64,
    /// The step that writes it.
    written_in: u64,
    state: Option<State>,
    /// The key under which gateways know the prefix that ends with it.
    announced_key: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
struct State {
    slot: u32,
    /// The step that writes it.
    written_in: u64,
}

// === impl PageTable ===

impl PageTable {
    /// Creates the table of an empty pool.
    pub(super) fn new(settings: &CacheSettings) -> Self {
        let PoolSize { pages, states } = settings.pool;
        // no page could ever be read without a state
        let pages = if settings.has_states && states == 0 { 0 } else { pages };

        Self {
            has_states: settings.has_states,
            shares_pages: settings.shares_pages,
            index: HashMap::new(),
            pages: Vec::new(),
            state_pages: HashMap::new(),
            page_slots: Slots::new(pages),
            state_slots: Slots::new(states),
            evicted_pages: 0,
            changes: PrefixChanges::default(),
        }
    }

    pub(super) fn usage(&self) -> PoolUsage {
        PoolUsage {
            used_pages: self.page_slots.used(),
            pinned_pages: self.page_slots.pinned(),
            used_states: self.state_slots.used(),
            evicted_pages: self.evicted_pages,
        }
    }

    /// Begins the reads and writes of a step. `now` must never decrease.
    pub(super) fn begin_step(&mut self, now: Duration) {
        self.page_slots.begin_step(now);
        self.state_slots.begin_step(now);
    }

    /// Makes the writes of the step readable, and its slots evictable.
    pub(super) fn end_step(&mut self) {
        self.page_slots.end_step();
        self.state_slots.end_step();
    }

    /// Returns the pages of the longest prefix of a path at which a step can resume.
    pub(super) fn find(&self, path: TokenPath<'_>) -> Vec<u32> {
        let step = self.page_slots.step();
        let mut pages = Vec::new();
        let mut resumable = 0;

        while let Some(&slot) = self.next_key(path, &pages).and_then(|key| self.index.get(&key)) {
            let page = &self.pages[slot as usize];
            if page.written_in == step {
                break;
            }

            pages.push(slot);
            if !self.has_states || page.state.is_some_and(|state| state.written_in < step) {
                resumable = pages.len();
            }
        }
        pages.truncate(resumable);
        pages
    }

    /// Records that the step reads pages that [`find`](Self::find) has just returned, and returns them as a prefix
    /// without a row. `have_repeated` is false for a long conversation that reads what it has written itself.
    pub(super) fn read(&mut self, pages: &[u32], have_repeated: bool) -> Option<CachedPrefix> {
        let last = &self.pages[*pages.last()? as usize];
        let state = last.state.map(|state| state.slot);

        pages.iter().for_each(|slot| self.page_slots.touch(*slot, have_repeated));
        state.iter().for_each(|slot| self.state_slots.touch(*slot, have_repeated));
        Some(CachedPrefix { first_row: 0, pages: pages.to_vec(), state, digest: last.digest })
    }

    /// Appends the other whole pages of a path to `pages`, which the step has read, as far as there are slots. Returns
    /// the number of pages that the table had. The step must write the others.
    pub(super) fn extend(&mut self, pages: &mut Vec<u32>, path: TokenPath<'_>, need: Need) -> usize {
        let step = self.page_slots.step();
        while let Some(&slot) = self.next_key(path, pages).and_then(|key| self.index.get(&key)) {
            self.page_slots.touch(slot, self.pages[slot as usize].written_in < step);
            pages.push(slot);
        }
        let known = pages.len();

        let before = pages.last().map_or(empty_prefix_digest(path.adapter), |last| self.pages[*last as usize].digest);
        for digest in page_digests(before, &path.tokens[known * PAGE_TOKENS..]) {
            let Some((slot, key)) = self.page_slots.select(path.tenant, need).zip(self.next_key(path, pages)) else {
                break;
            };
            self.insert(slot, path.tenant, Page { key, digest, written_in: step, state: None, announced_key: None });
            pages.push(slot);
        }
        known
    }

    /// Returns true if a required state would get a slot, or if the model has no states.
    pub(super) fn has_room_for_state(&self, tenant: &str) -> bool {
        !self.has_states || self.state_slots.select(tenant, Need::Required).is_some()
    }

    /// Keeps the state after a page that the step computes. Returns its slot if the step must write it.
    pub(super) fn keep_state(&mut self, page: u32, tenant: &Arc<str>, need: Need) -> Option<u32> {
        let has_repeated = self.page_slots.is_protected(page);
        if let Some(state) = self.pages[page as usize].state {
            self.state_slots.touch(state.slot, has_repeated);
            return None;
        }

        let slot = self.state_slots.select(tenant, need)?;
        if let Some(previous) = self.state_pages.insert(slot, page) {
            self.pages[previous as usize].state = None;
            self.changes.record_dropped(self.pages[previous as usize].announced_key.take());
        }
        self.state_slots.occupy(slot, tenant);
        self.state_slots.touch(slot, has_repeated);
        self.pages[page as usize].state = Some(State { slot, written_in: self.state_slots.step() });
        Some(slot)
    }

    /// Tells gateways the key of the prefix that ends with a page, if a step can resume there.
    pub(super) fn announce(&mut self, page: u32, key: u64) {
        let page = &mut self.pages[page as usize];
        if (!self.has_states || page.state.is_some()) && !self.changes.held.contains(&key) {
            page.announced_key = Some(key);
            self.changes.held.push(key);
        }
    }

    /// Returns the changes of announced prefixes since the last call.
    pub(super) fn take_changes(&mut self) -> PrefixChanges {
        std::mem::take(&mut self.changes)
    }

    /// Returns true if no page follows this one.
    pub(super) fn is_leaf(&self, page: u32) -> bool {
        !self.page_slots.has_dependents(page)
    }

    /// Moves the protection of the state after one page to the state after another, if both exist.
    pub(super) fn move_protection(&mut self, from_page: u32, to_page: u32) {
        let Some((from, to)) = self.pages[from_page as usize].state.zip(self.pages[to_page as usize].state) else {
            return;
        };
        if self.state_slots.is_protected(from.slot) {
            self.state_slots.put_on_probation(from.slot);
            self.state_slots.touch(to.slot, true);
        }
    }

    /// Pins the pages of a prefix, and the state after them.
    pub(super) fn pin(&mut self, pages: &[u32]) -> Pin {
        let state = pages.last().and_then(|last| self.pages[*last as usize].state).map(|state| state.slot);
        let pin = Pin { pages: pages.to_vec(), state };
        self.add_pins(&pin, 1);
        pin
    }

    pub(super) fn unpin(&mut self, pin: Pin) {
        self.add_pins(&pin, -1);
    }

    fn add_pins(&mut self, pin: &Pin, pins: i32) {
        pin.pages.iter().for_each(|slot| self.page_slots.add_pins(*slot, pins));
        pin.state.iter().for_each(|slot| self.state_slots.add_pins(*slot, pins));
    }

    /// Returns the key of the page of a path that follows `pages`; None if the path has no further whole page.
    fn next_key(&self, path: TokenPath<'_>, pages: &[u32]) -> Option<PageKey> {
        let tokens = *path.tokens.as_chunks().0.get(pages.len())?;
        let parent = match pages.last() {
            Some(slot) => Parent::Page(*slot),
            None => {
                Parent::Root { tenant: (!self.shares_pages).then(|| Arc::clone(path.tenant)), adapter: path.adapter }
            }
        };
        Some(PageKey { parent, tokens })
    }

    /// Puts a page into the slot that was just selected, and evicts the page that was there.
    fn insert(&mut self, slot: u32, tenant: &Arc<str>, page: Page) {
        self.page_slots.occupy(slot, tenant);
        if let Parent::Page(parent) = page.key.parent {
            self.page_slots.add_dependents(parent, 1);
        }
        self.index.insert(page.key.clone(), slot);

        let Some(place) = self.pages.get_mut(slot as usize) else { return self.pages.push(page) };
        let evicted = std::mem::replace(place, page);
        self.evicted_pages += 1;
        self.changes.record_dropped(evicted.announced_key);
        self.index.remove(&evicted.key);
        if let Parent::Page(parent) = evicted.key.parent {
            self.page_slots.add_dependents(parent, -1);
        }
        if let Some(state) = evicted.state {
            self.state_slots.free(state.slot);
            self.state_pages.remove(&state.slot);
        }
    }
}

// === impl Pin ===

impl Pin {
    /// Returns the number of tokens in its pages.
    pub(super) fn tokens(&self) -> usize {
        self.pages.len() * PAGE_TOKENS
    }
}

#[cfg(test)]
mod tests;
