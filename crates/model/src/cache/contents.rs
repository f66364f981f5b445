//! The record of what each slot of a rank's pool holds.
//!
//! All ranks would agree on the score of a wrong page, so their checksums cannot reveal one. A rank therefore keeps a
//! digest of the tokens behind each slot, and refuses a step whose slots do not hold the tokens that the leader names.

use std::collections::BTreeSet;

use batch::{CacheWrite, CachedPrefix, PackedBatch, Segment, fold_rows};
use protocol::checksum::fold;
use protocol::{PAGE_TOKENS, empty_prefix_digest};

use crate::pool_size::PoolSize;

/// The digests of a pool's slots; None for a slot that was never written.
#[derive(Debug)]
pub(crate) struct PoolContents {
    pages: Vec<Option<Path>>,
    states: Vec<Option<Path>>,
    /// True if the model has gated delta rules, so that every prefix needs a state.
    needs_states: bool,
}

/// The tokens of a conversation up to a row.
#[derive(Debug, Clone, Copy)]
struct Path {
    tokens: usize,
    digest: u64,
    /// The digest of the pages before that of the last token.
    page_start_digest: u64,
}

// === impl PoolContents ===

impl PoolContents {
    /// Creates the record of an empty pool.
    pub(crate) fn new(size: PoolSize, needs_states: bool) -> Self {
        Self { pages: vec![None; size.pages], states: vec![None; size.states], needs_states }
    }

    /// Returns the size of the pool.
    pub(crate) fn size(&self) -> PoolSize {
        PoolSize { pages: self.pages.len(), states: self.states.len() }
    }

    /// Checks a step's use of the pool, and records its writes. A step that is refused changes nothing.
    pub(crate) fn apply(&mut self, batch: &PackedBatch, step_tokens: usize) -> Result<(), String> {
        self.check_prefixes(batch, step_tokens)?;
        let access = &batch.cache;
        if access.is_empty() {
            return Ok(());
        }

        let paths = paths(batch);
        let read_pages = access.prefixes.iter().flat_map(|prefix| prefix.pages.iter().copied());
        let read_states = access.prefixes.iter().filter_map(|prefix| prefix.state);
        check_writes(&access.page_writes, &paths, self.pages.len(), read_pages)?;
        check_writes(&access.state_writes, &paths, self.states.len(), read_states)?;

        for (slots, writes) in [(&mut self.pages, &access.page_writes), (&mut self.states, &access.state_writes)] {
            writes.iter().for_each(|write| slots[write.slot as usize] = Some(paths[write.last_row]));
        }
        Ok(())
    }

    /// Checks that exactly the roots after position 0 have a prefix, and that the pool holds it.
    fn check_prefixes(&self, batch: &PackedBatch, step_tokens: usize) -> Result<(), String> {
        let prefixes = &batch.cache.prefixes;
        let roots = || batch.segments.iter().filter(|segment| segment.parent.is_none() && segment.position > 0);
        if !roots().map(|root| root.rows.start).eq(prefixes.iter().map(|prefix| prefix.first_row)) {
            return Err("the cached prefixes do not match the segments that begin after position 0".to_owned());
        }

        let listed: usize = prefixes.iter().map(|prefix| prefix.pages.len()).sum();
        let max_listed = self.size().max_listed_pages(step_tokens);
        if listed > max_listed {
            return Err(format!("a step lists {listed} cached pages, and the maximum is {max_listed}"));
        }

        match roots().zip(prefixes).find(|(root, prefix)| !self.holds(root, prefix)) {
            Some((root, _)) => Err(format!("the pool does not hold the {} tokens before a segment", root.position)),
            None => Ok(()),
        }
    }

    /// Returns true if the slots of a prefix hold the tokens that its digest stands for.
    fn holds(&self, root: &Segment, prefix: &CachedPrefix) -> bool {
        let digest = prefix.pages.iter().try_fold(empty_prefix_digest(root.adapter), |before, &slot| {
            let page = (*self.pages.get(slot as usize)?)?;
            (page.page_start_digest == before).then_some(page.digest)
        });
        let state = prefix.state.map(|slot| self.states.get(slot as usize).copied().flatten().map(|path| path.digest));

        prefix.pages.len() * PAGE_TOKENS == root.position
            && digest == Some(prefix.digest)
            && state == self.needs_states.then_some(digest)
    }
}

/// Returns the path up to each row of a batch.
fn paths(batch: &PackedBatch) -> Vec<Path> {
    let before = |root: &Segment| {
        let prefix = batch.cache.prefix_before(root.rows.start);
        let digest = prefix.map_or(empty_prefix_digest(root.adapter), |prefix| prefix.digest);
        Path { tokens: root.position, digest, page_start_digest: digest }
    };

    fold_rows(&batch.segments, before, |path, row| Path {
        tokens: path.tokens + 1,
        digest: fold(path.digest, u64::from(batch.tokens[row])),
        page_start_digest: if path.tokens.is_multiple_of(PAGE_TOKENS) { path.digest } else { path.page_start_digest },
    })
}

/// Checks the writes to one kind of slots, of which the pool has `slots` and the step reads those in `read`.
fn check_writes(
    writes: &[CacheWrite],
    paths: &[Path],
    slots: usize,
    mut read: impl Iterator<Item = u32>,
) -> Result<(), String> {
    if !writes.is_sorted_by_key(|write| write.last_row) {
        return Err("the writes to the pool are not ordered by row".to_owned());
    }

    let mut written = BTreeSet::new();
    for &CacheWrite { slot, last_row } in writes {
        if !paths.get(last_row).is_some_and(|path| path.tokens.is_multiple_of(PAGE_TOKENS)) {
            return Err(format!("row {last_row} is not the end of a page"));
        }
        if slot as usize >= slots || !written.insert(slot) {
            return Err(format!("slot {slot} is written twice, or is not among the pool's {slots}"));
        }
    }

    match read.find(|slot| written.contains(slot)) {
        Some(slot) => Err(format!("slot {slot} is read and written in one step")),
        None => Ok(()),
    }
}
