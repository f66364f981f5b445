//! The pool of the simulated ranks. It keeps the tokens of each page, and scores are computed from those, so a wrong page
//! is a wrong score.

use std::iter;

use model::{CachedPrefix, PackedBatch, PoolSize};
use protocol::{PAGE_TOKENS, page_digests};

/// The slots of a pool. A slot outside of its size is a panic.
pub(crate) struct SimulatedPool {
    pages: Vec<Option<Page>>,
    /// The digest of the tokens that each state has seen.
    states: Vec<Option<u64>>,
}

#[derive(Clone)]
struct Page {
    tokens: Vec<u32>,
    /// The digest of all tokens up to its end. Real keys and values depend on them too.
    digest: u64,
}

// === impl SimulatedPool ===

impl SimulatedPool {
    pub(crate) fn new(size: PoolSize) -> Self {
        Self { pages: vec![None; size.pages], states: vec![None; size.states] }
    }

    /// Returns the tokens of the sequences of a step, as its rows and pages spell them, and carries out its writes.
    pub(crate) fn compute(&mut self, batch: &PackedBatch) -> Vec<Vec<u32>> {
        let access = &batch.cache;
        let sequences = batch.ends.iter().map(|&end| self.path(batch, batch.segments[end].rows.end - 1)).collect();

        // A rank may write before it has read everything. A slot that is used for both then shows as a wrong page.
        for write in &access.page_writes {
            self.pages[write.slot as usize] = None;
        }
        for write in &access.state_writes {
            self.states[write.slot as usize] = None;
        }
        access.prefixes.iter().for_each(|prefix| drop(self.read(prefix)));

        let digests = self.digests(batch);
        for write in &access.page_writes {
            let tokens = rows_to_root(batch, write.last_row).take(PAGE_TOKENS).map(|row| batch.tokens[row]);
            let mut tokens: Vec<u32> = tokens.collect();
            tokens.reverse();

            let page = Page { tokens, digest: digests[write.last_row] };
            assert!(self.pages[write.slot as usize].replace(page).is_none(), "a page is written twice");
        }
        for write in &access.state_writes {
            let previous = self.states[write.slot as usize].replace(digests[write.last_row]);
            assert!(previous.is_none(), "a state is written twice");
        }
        sequences
    }

    /// Returns the tokens of a cached prefix.
    fn read(&self, prefix: &CachedPrefix) -> Vec<u32> {
        let mut pages = prefix.pages.iter().map(|&slot| self.page(slot));
        let tokens = pages.clone().map(|page| &page.tokens[..]).collect::<Vec<_>>().concat();
        assert!(page_digests(0, &tokens).eq(pages.clone().map(|page| page.digest)), "a page follows other tokens");

        if !self.states.is_empty() {
            let state = prefix.state.and_then(|slot| self.states[slot as usize]);
            assert_eq!(state, pages.next_back().map(|page| page.digest), "a state has seen other tokens");
        }
        tokens
    }

    fn page(&self, slot: u32) -> &Page {
        self.pages[slot as usize].as_ref().expect("a page is read after it was written, and not in that step")
    }

    /// Returns the tokens from the start of a conversation up to a row.
    fn path(&self, batch: &PackedBatch, last_row: usize) -> Vec<u32> {
        let rows: Vec<usize> = rows_to_root(batch, last_row).collect();
        let prefix = rows.last().and_then(|&first_row| batch.cache.prefix_before(first_row));

        let mut tokens = prefix.map(|prefix| self.read(prefix)).unwrap_or_default();
        tokens.extend(rows.iter().rev().map(|&row| batch.tokens[row]));

        let segment = &batch.segments[segment_of(batch, last_row)];
        assert_eq!(tokens.len(), segment.position + last_row + 1 - segment.rows.start);
        tokens
    }

    /// Returns the digest of the tokens up to each row.
    fn digests(&self, batch: &PackedBatch) -> Vec<u64> {
        let mut digests: Vec<u64> = Vec::with_capacity(batch.tokens.len());
        for segment in &batch.segments {
            let last_page = batch.cache.prefix_before(segment.rows.start).and_then(|prefix| prefix.pages.last());
            let mut digest = match segment.parent {
                Some(parent) => digests[batch.segments[parent].rows.end - 1],
                None => last_page.map_or(0, |&slot| self.page(slot).digest),
            };

            for &token in &batch.tokens[segment.rows.clone()] {
                digest = protocol::checksum::fold(digest, u64::from(token));
                digests.push(digest);
            }
        }
        digests
    }
}

fn segment_of(batch: &PackedBatch, row: usize) -> usize {
    batch.segments.partition_point(|segment| segment.rows.end <= row)
}

/// Returns the rows from this one back to the first row of its root.
fn rows_to_root(batch: &PackedBatch, last_row: usize) -> impl Iterator<Item = usize> {
    let segments = iter::successors(Some(segment_of(batch, last_row)), |&index| batch.segments[index].parent);
    segments.flat_map(move |index| {
        let rows = &batch.segments[index].rows;
        (rows.start..rows.end.min(last_row + 1)).rev()
    })
}
