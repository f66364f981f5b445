//! The order in which gated delta rules pass through the prefix trees of a step (kernels/delta.h).
//!
//! A walk visits each segment after the one that it follows. Where several segments follow, the state is kept for the
//! others. The largest branch comes last, so a walk keeps few states ([`state_slots`](crate::footprint::state_slots)).

use std::cmp::Reverse;

use crate::batch::Segment;
use crate::footprint::{MAX_WALKS, RECORD_WORDS};

/// A number that stands for no row, no slot, and the state before the first token.
const NONE: u32 = u32::MAX;
/// The state after the previous visit.
const CONTINUE: u32 = u32::MAX - 1;

/// The walks through the prefix trees of a step, as in kernels/args.h.
#[derive(Debug, Default)]
pub(crate) struct Walks {
    /// The row of the token before each row.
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
}

// === impl Walks ===

impl Walks {
    pub(crate) fn new(segments: &[Segment]) -> Self {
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

        let branches = Branches { segments, children };
        let mut walks = Self { previous: previous_rows(segments), ..Self::default() };
        for roots in divide_among_walks(roots, &subtree_tokens) {
            walks.starts.push(walks.visits.len() as u32);
            for root in roots {
                branches.visit(root, NONE, 0, &mut walks.visits);
            }
        }
        walks.starts.push(walks.visits.len() as u32);
        walks
    }
}

/// Returns the row of the token before each row.
fn previous_rows(segments: &[Segment]) -> Vec<u32> {
    let mut previous = Vec::new();
    for segment in segments {
        previous.push(segment.parent.map_or(NONE, |parent| segments[parent].rows.end as u32 - 1));
        previous.extend(segment.rows.start as u32..segment.rows.end as u32 - 1);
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
            visits.push([rows.start as u32, rows.len() as u32, from, keep]);

            let Some((&largest, smaller)) = children.split_last() else { return };
            for &child in smaller {
                self.visit(child, slot, slot + 1, visits);
            }

            // the largest branch is the last to need the kept state, so it can reuse the slot
            index = largest;
            from = if smaller.is_empty() { CONTINUE } else { slot };
        }
    }
}

#[cfg(test)]
mod tests;
