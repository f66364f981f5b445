//! The use of the page table for sequences: where each one resumes, and which of its pages and states are kept.

use std::sync::Arc;

use model::{CacheAccess, CacheWrite, CachedPrefix, PackedBatch, adapter_of};
use protocol::{PAGE_TOKENS, page_digests};

use super::page_table::{Need, PageTable, TokenPath};
use super::{CacheSettings, TokenSequence};

/// The page table of an epoch, with the rules of its model.
#[derive(Debug)]
pub(super) struct PrefixCache {
    pub(super) settings: CacheSettings,
    pub(super) table: PageTable,
}

/// The slots that a step uses for one sequence.
#[derive(Debug, Default)]
pub(super) struct SequenceSlots {
    /// The pages from the start of the sequence that the pool holds, after the writes so far.
    pub(super) pages: Vec<u32>,
    prefix: Option<CachedPrefix>,
    page_writes: Vec<PlannedWrite>,
    state_writes: Vec<PlannedWrite>,
}

/// A write whose row is not known yet.
#[derive(Debug)]
struct PlannedWrite {
    slot: u32,
    /// Number of pages of the sequence up to the end of the write.
    pages: usize,
}

// === impl PrefixCache ===

impl PrefixCache {
    pub(super) fn new(settings: CacheSettings) -> Self {
        Self { table: PageTable::new(&settings), settings }
    }

    /// Returns the position at which a sequence can resume. Earlier steps have read it up to `done` tokens.
    pub(super) fn start_of(&self, tenant: Option<&Arc<str>>, sequence: &TokenSequence, done: usize) -> usize {
        let Some(tenant) = tenant.filter(|_| self.settings.pool.pages > 0) else { return 0 };
        self.table.find(path(tenant, sequence, self.first_read_row(sequence, done))).len() * PAGE_TOKENS
    }

    /// Records that the step reads the pages before the positions of a sequence, where
    /// [`start_of`](Self::start_of) has put them since the last write.
    pub(super) fn read(&mut self, tenant: &Arc<str>, sequence: &TokenSequence, done: usize) -> SequenceSlots {
        let start = sequence.positions.start;
        let pages = self.table.find(path(tenant, sequence, start));
        debug_assert_eq!(pages.len() * PAGE_TOKENS, start, "the table has changed since the lookup");

        SequenceSlots { prefix: self.table.read(&pages, start > done), pages, ..SequenceSlots::default() }
    }

    /// Keeps the pages that the step computes for a sequence, and some of their states.
    pub(super) fn write(&mut self, tenant: &Arc<str>, sequence: &TokenSequence, slots: &mut SequenceSlots, need: Need) {
        let read = slots.pages.len();
        let continued_leaf = slots.pages.last().copied().filter(|page| self.table.is_leaf(*page));
        let known = self.table.extend(&mut slots.pages, path(tenant, sequence, sequence.positions.end), need);
        let end = slots.pages.len();
        slots.page_writes.extend((known..end).map(|index| PlannedWrite { slot: slots.pages[index], pages: index + 1 }));

        // States are large, so they are kept only where a later sequence is likely to resume, the likeliest first.
        let resumable = self.first_read_row(sequence, sequence.positions.start) / PAGE_TOKENS;
        let fork = known.min(resumable);
        let prompt = (sequence.prompt_tokens / PAGE_TOKENS).min(resumable);
        // a text that is new may return with another ending, which may begin in its last page
        let before_ending = if known == 0 && sequence.is_finished() { end.saturating_sub(1) } else { 0 };

        let places = [(end, need), (fork, Need::Optional), (prompt, Need::Optional), (before_ending, Need::Optional)];
        if self.settings.has_states && end > read {
            for (pages, need) in places.into_iter().filter(|(pages, _)| (read + 1..=end).contains(pages)) {
                let slot = self.table.keep_state(slots.pages[pages - 1], tenant, need);
                slots.state_writes.extend(slot.map(|slot| PlannedWrite { slot, pages }));
            }

            // the next turn of an episode needs only the newest state
            if let Some(leaf) = continued_leaf {
                self.table.move_protection(leaf, slots.pages[end - 1]);
            }
        }

        // Gateways are told of the same places.
        let keys = page_digests(sequence.empty_prefix_key, sequence.tokens());
        for ((pages, page), key) in (1..).zip(&slots.pages).zip(keys) {
            if places.iter().any(|(place, _)| *place == pages) {
                self.table.announce(*page, key);
            }
        }
    }

    /// Returns the position of the first token after `done` whose row the head reads. It must be computed.
    fn first_read_row(&self, sequence: &TokenSequence, done: usize) -> usize {
        let tokens = sequence.tokens();
        let reads = sequence.readout.positions.iter().map(|position| *position as usize);
        let first_read = reads.filter(|position| *position > done).fold(tokens.len(), usize::min);

        match self.settings.response_start.as_deref().filter(|pattern| !pattern.is_empty()) {
            None => first_read - 1,
            // if no response starts before the first read position, one may start right across it
            Some(pattern) => (tokens[..first_read].windows(pattern.len()))
                .rposition(|window| window == pattern)
                .unwrap_or(first_read.saturating_sub(pattern.len())),
        }
    }
}

/// Returns the first `tokens` tokens of a sequence.
fn path<'a>(tenant: &'a Arc<str>, sequence: &'a TokenSequence, tokens: usize) -> TokenPath<'a> {
    TokenPath { tenant, adapter: adapter_of(&sequence.ids), tokens: &sequence.tokens()[..tokens] }
}

/// Returns the use of the pool by a batch, from the slots of each of its sequences.
pub(super) fn cache_access(batch: &PackedBatch, sequences: Vec<SequenceSlots>) -> CacheAccess {
    let mut prefixes = Vec::new();
    let mut page_writes = Vec::new();
    let mut state_writes = Vec::new();

    for (index, slots) in sequences.into_iter().enumerate() {
        if let Some(prefix) = slots.prefix {
            let first_row = batch.last_row_of_prefix(index, prefix.pages.len() * PAGE_TOKENS + 1);
            prefixes.push(CachedPrefix { first_row, ..prefix });
        }

        let with_row = |write: &PlannedWrite| CacheWrite {
            slot: write.slot,
            last_row: batch.last_row_of_prefix(index, write.pages * PAGE_TOKENS),
        };
        page_writes.extend(slots.page_writes.iter().map(with_row));
        state_writes.extend(slots.state_writes.iter().map(with_row));
    }

    // sequences with the same root have the same prefix
    let mut access = CacheAccess::new(prefixes, page_writes, state_writes);
    access.prefixes.dedup_by_key(|prefix| prefix.first_row);
    access
}
