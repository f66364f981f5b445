//! The replacement policy for one kind of slots, pages or states. It is a segmented LRU that is fair between tenants.
//!
//! New contents are on probation, and are protected once they are used again. A new entry gets the first of these:
//! 1. a slot that was freed
//! 2. a slot that was never used, unless half of all slots are on probation: untouched slots take no memory on a CPU
//! 3. a slot that was not used for [`MAX_IDLE_TIME`]
//! 4. the oldest slot on probation of the tenant that has the most, if more than a quarter of all slots are on probation
//! 5. otherwise the oldest slot of the tenant that has the most
//!
//! A slot stays while it is pinned, while others depend on it, and during a step that uses it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The importance of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::plan) enum Need {
    /// The contents may be useful later. The write is left out if the policy prefers what the pool holds.
    Optional,
    /// A long conversation cannot continue without it.
    Required,
}

/// The slots of one kind. Memory grows with the slots that were used.
#[derive(Debug)]
pub(super) struct Slots {
    capacity: usize,
    /// The slots that were ever used; None for those in `freed`.
    entries: Vec<Option<SlotEntry>>,
    freed: Vec<u32>,
    now: Tick,

    holdings: BTreeMap<Arc<str>, Holding>,
    /// The tenants, ordered by their slots, and by those on probation.
    by_slots: BTreeSet<(usize, Arc<str>)>,
    by_probation: BTreeSet<(usize, Arc<str>)>,
    /// The slots of all tenants.
    total: Holding,
}

/// A step, and the time at which it is planned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Tick {
    step: u64,
    time: Duration,
}

/// A slot with contents.
#[derive(Debug)]
struct SlotEntry {
    /// The tenant that wrote it.
    tenant: Arc<str>,
    last_use: Tick,
    is_protected: bool,
    pins: u32,
    /// Number of slots that are useless without it.
    dependents: u32,
}

/// The properties of an entry that a [`Holding`] counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SlotStatus {
    is_pinned: bool,
    is_on_probation: bool,
    /// The last use, if neither a pin nor another slot needs it.
    idle_since: Option<Tick>,
}

/// The counts and the eviction order of some slots.
#[derive(Debug, Default)]
struct Holding {
    slots: usize,
    pinned: usize,
    on_probation: usize,
    idle: EvictionOrder,
    idle_on_probation: EvictionOrder,
}

/// Slots by their last use.
type EvictionOrder = BTreeSet<(Tick, u32)>;

/// Time without a use after which a slot is no longer protected from any tenant's writes.
pub(super) const MAX_IDLE_TIME: Duration = Duration::from_secs(600);
/// Protected slots are evicted to let those on probation reach the capacity divided by this.
const MIN_PROBATION_DIVISOR: usize = 4;
/// Slots that were never used stay so while those on probation exceed the capacity divided by this.
const MAX_PROBATION_DIVISOR: usize = 2;

// === impl Slots ===

impl Slots {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            entries: Vec::new(),
            freed: Vec::new(),
            now: Tick::default(),
            holdings: BTreeMap::new(),
            by_slots: BTreeSet::new(),
            by_probation: BTreeSet::new(),
            total: Holding::default(),
        }
    }

    pub(super) fn used(&self) -> usize {
        self.total.slots
    }

    pub(super) fn pinned(&self) -> usize {
        self.total.pinned
    }

    /// Returns the number of the step that is being planned, or is planned next.
    pub(super) fn step(&self) -> u64 {
        self.now.step
    }

    pub(super) fn begin_step(&mut self, now: Duration) {
        self.now.time = now;
    }

    pub(super) fn end_step(&mut self) {
        self.now.step += 1;
    }

    pub(super) fn is_protected(&self, slot: u32) -> bool {
        self.entries[slot as usize].as_ref().is_some_and(|entry| entry.is_protected)
    }

    pub(super) fn has_dependents(&self, slot: u32) -> bool {
        self.entries[slot as usize].as_ref().is_some_and(|entry| entry.dependents > 0)
    }

    /// Selects the slot for a tenant's write, by the rules at the top of this file. It may have contents.
    pub(super) fn select(&self, tenant: &str, need: Need) -> Option<u32> {
        if let Some(slot) = self.freed.last() {
            return Some(*slot);
        }

        let on_probation = || self.oldest_on_probation(tenant);
        if self.entries.len() < self.capacity {
            let is_probation_full = self.total.on_probation > self.capacity / MAX_PROBATION_DIVISOR;
            return is_probation_full.then(on_probation).flatten().or(Some(self.entries.len() as u32));
        }

        let oldest = self.oldest(&self.total.idle);
        if self.total.idle.first().is_some_and(|(used, _)| self.now.time.saturating_sub(used.time) > MAX_IDLE_TIME) {
            return oldest;
        }

        let min_probation = self.capacity / MIN_PROBATION_DIVISOR;
        match need {
            Need::Optional if self.total.on_probation > min_probation => on_probation(),
            Need::Optional => self.oldest_of_largest(tenant),
            // pinned slots will be on probation, so they use up its share
            Need::Required => (self.total.on_probation + self.total.pinned > min_probation)
                .then(on_probation)
                .flatten()
                .or_else(|| self.oldest_of_largest(tenant))
                .or(oldest),
        }
    }

    /// Gives the slot that was just selected to a tenant.
    pub(super) fn occupy(&mut self, slot: u32, tenant: &Arc<str>) {
        if slot as usize == self.entries.len() {
            self.entries.push(None);
        }
        self.free(slot);
        self.freed.pop_if(|freed| *freed == slot);

        let tenant = Arc::clone(tenant);
        let entry = SlotEntry { tenant, last_use: self.now, is_protected: false, pins: 0, dependents: 0 };
        let status = entry.status();
        self.update_holdings(&entry.tenant, |holding| holding.add(slot, status));
        self.entries[slot as usize] = Some(entry);
    }

    pub(super) fn free(&mut self, slot: u32) {
        let Some(entry) = self.entries[slot as usize].take() else { return };
        self.update_holdings(&entry.tenant, |holding| holding.remove(slot, entry.status()));
        self.freed.push(slot);
    }

    /// Records that the current step uses a slot. It is protected if its contents `have_repeated`.
    pub(super) fn touch(&mut self, slot: u32, have_repeated: bool) {
        let now = self.now;
        self.update(slot, |entry| {
            entry.last_use = now;
            entry.is_protected |= have_repeated;
        });
    }

    pub(super) fn put_on_probation(&mut self, slot: u32) {
        self.update(slot, |entry| entry.is_protected = false);
    }

    pub(super) fn add_pins(&mut self, slot: u32, pins: i32) {
        self.update(slot, |entry| entry.pins = entry.pins.saturating_add_signed(pins));
    }

    pub(super) fn add_dependents(&mut self, slot: u32, dependents: i32) {
        self.update(slot, |entry| entry.dependents = entry.dependents.saturating_add_signed(dependents));
    }

    /// Returns the first slot of an order, unless the current step uses it.
    fn oldest(&self, order: &EvictionOrder) -> Option<u32> {
        order.first().filter(|(used, _)| used.step < self.now.step).map(|(_, slot)| *slot)
    }

    fn oldest_on_probation(&self, writer: &str) -> Option<u32> {
        let own = self.holdings.get(writer).map_or(0, |holding| holding.on_probation);
        self.victims(&self.by_probation, writer, own).find_map(|holding| self.oldest(&holding.idle_on_probation))
    }

    fn oldest_of_largest(&self, writer: &str) -> Option<u32> {
        let own = self.holdings.get(writer).map_or(0, |holding| holding.slots);
        self.victims(&self.by_slots, writer, own).find_map(|holding| self.oldest(&holding.idle))
    }

    /// Returns the holdings that a writer with `own` slots in a ranking may take from: larger ones, then its own.
    fn victims<'a>(
        &'a self,
        ranking: &'a BTreeSet<(usize, Arc<str>)>,
        writer: &'a str,
        own: usize,
    ) -> impl Iterator<Item = &'a Holding> {
        let larger = ranking.iter().rev().take_while(move |(slots, _)| *slots > own).map(|(_, tenant)| &**tenant);
        larger.chain([writer]).filter_map(|tenant| self.holdings.get(tenant))
    }

    fn update(&mut self, slot: u32, update: impl FnOnce(&mut SlotEntry)) {
        let Some(entry) = &mut self.entries[slot as usize] else { return };
        let before = entry.status();
        update(entry);
        let after = entry.status();

        if before != after {
            let tenant = Arc::clone(&entry.tenant);
            self.update_holdings(&tenant, |holding| {
                holding.remove(slot, before);
                holding.add(slot, after);
            });
        }
    }

    /// Changes the holding of a tenant and the total, and keeps the rankings. A tenant without slots is forgotten.
    fn update_holdings(&mut self, tenant: &Arc<str>, update: impl Fn(&mut Holding)) {
        let holding = self.holdings.entry(Arc::clone(tenant)).or_default();
        self.by_slots.remove(&(holding.slots, Arc::clone(tenant)));
        self.by_probation.remove(&(holding.on_probation, Arc::clone(tenant)));

        update(holding);
        update(&mut self.total);

        if holding.slots == 0 {
            self.holdings.remove(tenant);
        } else {
            self.by_slots.insert((holding.slots, Arc::clone(tenant)));
            self.by_probation.insert((holding.on_probation, Arc::clone(tenant)));
        }
    }

    /// Returns the size of the largest collection, which must not exceed the capacity.
    #[cfg(test)]
    pub(super) fn longest_collection(&self) -> usize {
        let idle = self.holdings.values().map(|holding| holding.idle.len() + holding.idle_on_probation.len());
        let tenants = self.holdings.len().max(self.by_slots.len()).max(self.by_probation.len());
        self.entries.len().max(self.freed.len()).max(tenants).max(idle.sum::<usize>() / 2).max(self.total.idle.len())
    }
}

// === impl SlotEntry ===

impl SlotEntry {
    fn status(&self) -> SlotStatus {
        let is_pinned = self.pins > 0;
        SlotStatus {
            is_pinned,
            is_on_probation: !self.is_protected && !is_pinned,
            idle_since: (!is_pinned && self.dependents == 0).then_some(self.last_use),
        }
    }
}

// === impl Holding ===

impl Holding {
    fn add(&mut self, slot: u32, status: SlotStatus) {
        self.slots += 1;
        self.pinned += usize::from(status.is_pinned);
        self.on_probation += usize::from(status.is_on_probation);

        let Some(since) = status.idle_since else { return };
        self.idle.insert((since, slot));
        if status.is_on_probation {
            self.idle_on_probation.insert((since, slot));
        }
    }

    fn remove(&mut self, slot: u32, status: SlotStatus) {
        self.slots -= 1;
        self.pinned -= usize::from(status.is_pinned);
        self.on_probation -= usize::from(status.is_on_probation);

        let Some(since) = status.idle_since else { return };
        self.idle.remove(&(since, slot));
        self.idle_on_probation.remove(&(since, slot));
    }
}
