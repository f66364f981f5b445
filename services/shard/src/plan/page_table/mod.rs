//! The page table: the leader's record of the pages and states that the pools of its ranks hold.
//!
//! Pages form a tree, in which each page is found by its parent and its tokens. So a hit never rests on a hash. Only
//! leaves are evicted, and a state leaves with its page.
//!
//! The table is changed when a step is planned. Ranks compute steps in order, so a step may use all that earlier ones
//! have written, even if they are not finished. Within a step, no slot is both read and written, or written twice.
//!
//! States are large, so they are kept only at the ends of sequences, prompts and parts, and at forks.

mod history;
mod slots;

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use model::{CachedPrefix, PoolSize};
use protocol::{PAGE_TOKENS, PrefixChanges, empty_prefix_digest, page_digests};

use self::history::PageHistory;
use self::slots::{AllocatedSlot, PreviousUse, Slots};
pub(super) use self::slots::{Need, Tick};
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
    history: PageHistory,
    evicted_pages: u64,
    evicted_states: u64,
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
    /// Number of pages that were overwritten or found no room.
    pub evicted_pages: u64,
    /// Number of states that were overwritten or found no room.
    pub evicted_states: u64,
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
    /// The hash under which the history knows it.
    hash: u64,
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
            history: PageHistory::new(pages),
            evicted_pages: 0,
            evicted_states: 0,
            changes: PrefixChanges::default(),
        }
    }

    pub(super) fn usage(&self) -> PoolUsage {
        PoolUsage {
            used_pages: self.page_slots.used(),
            pinned_pages: self.page_slots.pinned(),
            used_states: self.state_slots.used(),
            evicted_pages: self.evicted_pages,
            evicted_states: self.evicted_states,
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

        while let Some(slot) = self.next_page(path, &pages) {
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

        for slot in pages {
            self.page_slots.touch(*slot, have_repeated);
        }
        if let Some(slot) = state {
            self.state_slots.touch(slot, have_repeated);
        }
        Some(CachedPrefix { first_row: 0, pages: pages.to_vec(), state, digest: last.digest })
    }

    /// Appends the further pages of a path that the table has to `pages`, which the step has read. The step computes
    /// them again, for lack of a state or because it reads their rows.
    pub(super) fn follow(&mut self, pages: &mut Vec<u32>, path: TokenPath<'_>) {
        while let Some(slot) = self.next_page(path, pages) {
            self.page_slots.touch(slot, self.pages[slot as usize].written_in < self.page_slots.step());
            pages.push(slot);
        }
    }

    /// Appends the other whole pages of a path after [`follow`](Self::follow), as far as they get slots. The step must
    /// write them.
    pub(super) fn extend(&mut self, pages: &mut Vec<u32>, path: TokenPath<'_>, need: Need) {
        let root = self.root(path);
        let written_in = self.page_slots.step();
        let before = match pages.last() {
            Some(last) => self.pages[*last as usize].digest,
            None => empty_prefix_digest(path.adapter),
        };

        let mut has_parent = true;
        for digest in page_digests(before, &path.tokens[pages.len() * PAGE_TOKENS..]) {
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((&root, digest));
            if has_parent
                && let Some(key) = self.next_key(path, pages)
                && let Some(allocated) = self.page_slots.allocate(path.tenant, need, self.history.last_use(hash))
            {
                pages.push(allocated.slot);
                self.insert(allocated, Page { key, digest, hash, written_in, state: None, announced_key: None });
            } else {
                has_parent = false;
                // A long conversation tries again in the next step, which is no second use.
                if need != Need::Required {
                    self.history.insert(hash, self.page_slots.now());
                    self.evicted_pages += 1;
                }
            }
        }
    }

    /// Returns the previous use of a page that the step has followed; None unless an earlier conversation had it.
    pub(super) fn previous_use(&self, page: u32) -> Option<PreviousUse> {
        if self.page_slots.is_protected(page) { self.page_slots.previous_use(page) } else { None }
    }

    /// Returns true if a required state would get a slot, or if the model has no states.
    pub(super) fn has_room_for_state(&self) -> bool {
        !self.has_states || self.state_slots.has_room()
    }

    /// Keeps the state after a page that the step computes. Returns its slot if the step must write it.
    /// `previous_use` is that of its conversation, if this is expected to resume here.
    pub(super) fn keep_state(
        &mut self,
        page: u32,
        tenant: &Arc<str>,
        need: Need,
        previous_use: Option<Tick>,
    ) -> Option<u32> {
        if let Some(state) = self.pages[page as usize].state {
            self.state_slots.touch(state.slot, previous_use.is_some());
            return None;
        }

        let Some(AllocatedSlot { slot, .. }) = self.state_slots.allocate(tenant, need, previous_use) else {
            self.evicted_states += u64::from(need != Need::Spare);
            return None;
        };
        if let Some(previous) = self.state_pages.insert(slot, page) {
            self.evicted_states += 1;
            self.pages[previous as usize].state = None;
            self.changes.record_dropped(self.pages[previous as usize].announced_key.take());
        }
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
            self.state_slots.supersede(from.slot);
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
        for slot in &pin.pages {
            self.page_slots.add_pins(*slot, pins);
        }
        if let Some(slot) = pin.state {
            self.state_slots.add_pins(slot, pins);
        }
    }

    fn root(&self, path: TokenPath<'_>) -> Parent {
        let tenant = if self.shares_pages { None } else { Some(Arc::clone(path.tenant)) };
        Parent::Root { tenant, adapter: path.adapter }
    }

    /// Returns the slot of the page of a path that follows `pages`, if the table has it.
    fn next_page(&self, path: TokenPath<'_>, pages: &[u32]) -> Option<u32> {
        self.index.get(&self.next_key(path, pages)?).copied()
    }

    /// Returns the key of the page of a path that follows `pages`; None if the path has no further whole page.
    fn next_key(&self, path: TokenPath<'_>, pages: &[u32]) -> Option<PageKey> {
        let tokens = *path.tokens.as_chunks().0.get(pages.len())?;
        let parent = match pages.last() {
            Some(slot) => Parent::Page(*slot),
            None => self.root(path),
        };
        Some(PageKey { parent, tokens })
    }

    /// Puts a page into the slot that was just allocated, and evicts the page that was there.
    fn insert(&mut self, allocated: AllocatedSlot, page: Page) {
        let slot = allocated.slot;
        if let Parent::Page(parent) = page.key.parent {
            self.page_slots.add_dependents(parent, 1);
        }
        self.index.insert(page.key.clone(), slot);

        let Some(last_use) = allocated.evicted_use else { return self.pages.push(page) };
        let evicted = std::mem::replace(&mut self.pages[slot as usize], page);
        self.history.insert(evicted.hash, last_use);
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
