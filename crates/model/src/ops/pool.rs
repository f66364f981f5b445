//! The key/value pool of a step. Each layer writes the keys and values of all tokens once, and the queries read them.
//!
//! The pool consists of pages of [`PAGE`] tokens. A head's part of a page is contiguous, so the processor prefetches it.
//! Keys are stored transposed, so that attention can load one dimension of consecutive keys as a vector.

use std::ops::Range;

use collective::Activations;
use rayon::prelude::*;

use crate::batch::Segment;
use crate::plan::KeyRun;

/// Number of tokens in a page.
pub(super) const PAGE: usize = 64;

/// Keys and values of one layer.
pub(crate) struct KvPool {
    /// `[page][kv_head][head_dim][PAGE]`.
    keys: Activations,
    /// `[page][kv_head][PAGE][head_dim]`.
    values: Activations,
    kv_heads: usize,
    head_dim: usize,
    /// The prefix tree of the tokens, with the segments that tiles name.
    pub(super) segments: Vec<Segment>,
}

/// Consecutive keys and values of one head in one page.
pub(super) struct PagePart<'a> {
    /// Positions of the tokens in their conversation.
    pub(super) positions: Range<usize>,
    /// The keys from the first token on. The dimensions of a key are [`PAGE`] apart.
    pub(super) keys: &'a [f32],
    /// `[tokens, head_dim]`.
    pub(super) values: &'a [f32],
}

// === impl KvPool ===

impl KvPool {
    /// Creates a pool for a number of tokens.
    pub(crate) fn new(tokens: usize, kv_heads: usize, head_dim: usize, segments: Vec<Segment>) -> Self {
        let [keys, values] = [(); 2].map(|()| {
            let mut pages = Activations::default();
            pages.reshape(tokens.div_ceil(PAGE) * kv_heads, PAGE * head_dim);
            pages
        });
        Self { keys, values, kv_heads, head_dim, segments }
    }

    /// Writes the keys `[rows, kv_heads x head_dim]` of the tokens from row `first` on.
    pub(crate) fn write_keys(&mut self, first: usize, keys: &Activations) {
        write(&mut self.keys, first, keys, |page, token, key| {
            page.as_chunks_mut::<PAGE>().0.iter_mut().zip(key).for_each(|(dimension, &key)| dimension[token] = key);
        });
    }

    /// Writes the values `[rows, kv_heads x head_dim]` of the tokens from row `first` on.
    pub(crate) fn write_values(&mut self, first: usize, values: &Activations) {
        write(&mut self.values, first, values, |page, token, value| {
            page[token * value.len()..][..value.len()].copy_from_slice(value);
        });
    }

    /// Iterates over a head's keys and values at a range of positions in the conversation with these runs of keys.
    pub(super) fn read<'a>(
        &'a self,
        runs: &'a [KeyRun],
        kv_head: usize,
        mut positions: Range<usize>,
    ) -> impl Iterator<Item = PagePart<'a>> {
        let head_dim = self.head_dim;
        std::iter::from_fn(move || {
            let position = positions.clone().next()?;
            let run = runs.get(runs.partition_point(|run| run.position + run.len <= position))?;
            let row = run.row + position - run.position;
            let (start, token) = ((row / PAGE * self.kv_heads + kv_head) * PAGE * head_dim, row % PAGE);
            positions.start = positions.end.min(run.position + run.len).min(position + PAGE - token);
            Some(PagePart {
                positions: position..positions.start,
                keys: &self.keys.values()[start + token..start + PAGE * head_dim],
                values: &self.values.values()[start + token * head_dim..][..(positions.start - position) * head_dim],
            })
        })
    }
}

/// Writes `rows` to the tokens from `first` on. `put` receives a head's part of a page, the number of a token in the
/// page, and the token's vector for this head.
fn write(pages: &mut Activations, first: usize, rows: &Activations, put: impl Fn(&mut [f32], usize, &[f32]) + Sync) {
    let (width, head_dim, end) = (rows.columns(), pages.columns() / PAGE, first + rows.rows());
    let kv_heads = width / head_dim;
    let parts = pages.values_mut().par_chunks_mut(PAGE * head_dim).enumerate();
    parts.take(end.div_ceil(PAGE) * kv_heads).skip(first / PAGE * kv_heads).for_each(|(number, part)| {
        let (start, kv_head) = (number / kv_heads * PAGE, number % kv_heads);
        for row in first.max(start)..end.min(start + PAGE) {
            put(part, row - start, &rows.values()[(row - first) * width + kv_head * head_dim..][..head_dim]);
        }
    });
}
