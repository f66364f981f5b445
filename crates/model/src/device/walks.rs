//! The order in which gated delta rules pass through the prefix trees of a step (kernels/delta.h).
//!
//! A walk visits each segment after the one that it follows. Where several segments follow, the state is kept for the
//! others. The largest branch comes last, so a walk keeps few states ([`state_slots`](crate::footprint::state_slots)).
//!
//! A root after a cached prefix begins with a state of the pool. A visit ends wherever a state is written to the pool.
//!
//! A walk goes token by token, because chunks as on the CPU would round the state to bf16 for tensor cores. Up to 8
//! walks run in parallel, but a single long conversation has one, and waits for the latency of each token.

use std::cmp::Reverse;
use std::ops::Range;

use batch::{CacheAccess, CacheWrite, Segment};

use crate::footprint::{MAX_WALKS, RECORD_WORDS};

/// A number that stands for no row, no slot, and the state before the first token.
const NONE: u32 = u32::MAX;
/// The state after the previous visit.
const CONTINUE: u32 = u32::MAX - 1;
/// Marks a slot as one of the pool.
const CACHED: u32 = 1 << 30;

/// The walks through the prefix trees of a step, as in kernels/args.h.
#[derive(Debug, Default)]
pub(crate) struct Walks {
    /// The row of the token before each row, or the state of the pool after that token.
    pub(crate) previous: Vec<u32>,
    /// The visits of all walks, one walk after another.
    pub(crate) visits: Vec<[u32; RECORD_WORDS]>,
    /// The first visit of each walk, and the end of the last walk.
    pub(crate) starts: Vec<u32>,
}

/// The segments that follow each segment, the largest branch last.
struct Branches<'a> {
    segments: &'a [Segment],
    children: Vec<Vec<usize>>,
    /// The states that are written to the pool, sorted by row.
    writes: &'a [CacheWrite],
}

// === impl Walks ===

impl Walks {
    pub(crate) fn new(segments: &[Segment], cache: &CacheAccess) -> Self {
        let mut subtree_tokens: Vec<usize> = segments.iter().map(|segment| segment.rows.len()).collect();
        let mut children = vec![Vec::new(); segments.len()];
        let mut roots = Vec::new();

        // segments come after those that they follow
        for (index, segment) in segments.iter().enumerate().rev() {
            children[index].sort_by_key(|&child: &usize| subtree_tokens[child]);
            match segment.parent {
                Some(parent) => {
                    subtree_tokens[parent] += subtree_tokens[index];
                    children[parent].push(index);
                }
                None => roots.push(index),
            }
        }

        let branches = Branches { segments, children, writes: &cache.state_writes };
        let mut walks = Self { previous: previous_rows(segments, cache), ..Self::default() };
        for roots in divide_among_walks(roots, &subtree_tokens) {
            walks.starts.push(walks.visits.len() as u32);
            for root in roots {
                branches.visit(root, walks.previous[segments[root].rows.start], 0, &mut walks.visits);
            }
        }
        walks.starts.push(walks.visits.len() as u32);
        walks
    }
}

/// Returns the row of the token before each row. For the first row of a root, this is the state before it.
fn previous_rows(segments: &[Segment], cache: &CacheAccess) -> Vec<u32> {
    let mut previous = Vec::new();
    for segment in segments {
        previous.push(segment.parent.map_or(NONE, |parent| segments[parent].rows.end as u32 - 1));
        previous.extend(segment.rows.start as u32..segment.rows.end as u32 - 1);
    }

    for prefix in &cache.prefixes {
        previous[prefix.first_row] = prefix.state.map_or(NONE, |state| CACHED | state);
    }
    previous
}

/// Divides trees among walks, so that all have about as many tokens. Returns the roots of each walk.
fn divide_among_walks(mut roots: Vec<usize>, subtree_tokens: &[usize]) -> Vec<Vec<usize>> {
    #[derive(Clone, Default)]
    struct WalkLoad {
        tokens: usize,
        roots: Vec<usize>,
    }

    // the largest tree first, each to the walk with the fewest tokens
    roots.sort_by_key(|&root| Reverse(subtree_tokens[root]));
    let mut walks = vec![WalkLoad::default(); MAX_WALKS.min(roots.len())];
    for root in roots {
        if let Some(walk) = walks.iter_mut().min_by_key(|walk| walk.tokens) {
            walk.tokens += subtree_tokens[root];
            walk.roots.push(root);
        }
    }
    walks.into_iter().map(|walk| walk.roots).collect()
}

// === impl Branches ===

impl Branches<'_> {
    /// Visits a segment and all that follow it. `from` is the state before it, and `slot` the first free slot.
    fn visit(&self, first: usize, mut from: u32, slot: u32, visits: &mut Vec<[u32; RECORD_WORDS]>) {
        let mut index = first;
        loop {
            let rows = &self.segments[index].rows;
            let children = &self.children[index];
            let keep = if children.len() > 1 { slot } else { NONE };
            self.visit_rows(rows, from, keep, visits);

            let Some((&largest, smaller)) = children.split_last() else { return };
            for &child in smaller {
                self.visit(child, slot, slot + 1, visits);
            }

            // the largest branch is the last to need the kept state, so it can reuse the slot
            index = largest;
            from = if smaller.is_empty() { CONTINUE } else { slot };
        }
    }

    /// Visits the rows of a segment. A visit keeps one state, so further ones after the same row get empty visits.
    fn visit_rows(&self, rows: &Range<usize>, mut from: u32, keep: u32, visits: &mut Vec<[u32; RECORD_WORDS]>) {
        let first_write = self.writes.partition_point(|write| write.last_row < rows.start);
        let mut start = rows.start;

        for write in self.writes[first_write..].iter().take_while(|write| write.last_row < rows.end) {
            let end = write.last_row + 1;
            visits.push([start as u32, (end - start) as u32, from, CACHED | write.slot]);
            start = end;
            from = CONTINUE;
        }
        visits.push([start as u32, (rows.end - start) as u32, from, keep]);
    }
}

#[cfg(test)]
mod tests;
