//! The key/value pool of a step. Each layer writes the keys and values of all tokens once, and the queries read them.
//!
//! The pool consists of pages of [`PAGE_TOKENS`] tokens. A head's part of a page is contiguous, so the processor
//! prefetches it. Keys are stored transposed, so that attention can load one dimension of consecutive keys as a vector.

use std::ops::Range;

use collective::Activations;
use rayon::prelude::*;

use crate::batch::Segment;
use crate::plan::KeyRun;

/// Number of tokens in a page.
pub(super) const PAGE_TOKENS: usize = 64;

/// Keys and values of one layer.
pub(crate) struct KvPool {
    /// `[page][kv_head][head_dim][PAGE_TOKENS]`.
    keys: Activations,
    /// `[page][kv_head][PAGE_TOKENS][head_dim]`.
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
    /// The keys from the first token on. The dimensions of a key are [`PAGE_TOKENS`] apart.
    pub(super) keys: &'a [f32],
    /// `[tokens, head_dim]`.
    pub(super) values: &'a [f32],
}

// === impl KvPool ===

impl KvPool {
    /// Creates a pool for a number of tokens.
    pub(crate) fn new(tokens: usize, kv_heads: usize, head_dim: usize, segments: Vec<Segment>) -> Self {
        let new_pages = || {
            let mut pages = Activations::default();
            pages.reshape(tokens.div_ceil(PAGE_TOKENS) * kv_heads, PAGE_TOKENS * head_dim);
            pages
        };
        Self { keys: new_pages(), values: new_pages(), kv_heads, head_dim, segments }
    }

    /// Writes the keys `[rows, kv_heads x head_dim]` of the tokens from row `first_row` on.
    pub(crate) fn write_keys(&mut self, first_row: usize, keys: &Activations) {
        write_rows(&mut self.keys, first_row, keys, |page, token, key| {
            let (dimensions, _) = page.as_chunks_mut::<PAGE_TOKENS>();
            for (dimension, &element) in dimensions.iter_mut().zip(key) {
                dimension[token] = element;
            }
        });
    }

    /// Writes the values `[rows, kv_heads x head_dim]` of the tokens from row `first_row` on.
    pub(crate) fn write_values(&mut self, first_row: usize, values: &Activations) {
        write_rows(&mut self.values, first_row, values, |page, token, value| {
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
            let start = (row / PAGE_TOKENS * self.kv_heads + kv_head) * PAGE_TOKENS * head_dim;
            let token = row % PAGE_TOKENS;

            // a part ends with the range, the run or the page, whichever comes first
            positions.start = positions.end.min(run.position + run.len).min(position + PAGE_TOKENS - token);
            Some(PagePart {
                positions: position..positions.start,
                keys: &self.keys.values()[start + token..start + PAGE_TOKENS * head_dim],
                values: &self.values.values()[start + token * head_dim..][..(positions.start - position) * head_dim],
            })
        })
    }
}

/// Writes `rows` to the tokens from `first_row` on. `write_token` receives a head's part of a page, the number of a
/// token in the page, and the token's vector for this head.
fn write_rows(
    pages: &mut Activations,
    first_row: usize,
    rows: &Activations,
    write_token: impl Fn(&mut [f32], usize, &[f32]) + Sync,
) {
    let width = rows.columns();
    let head_dim = pages.columns() / PAGE_TOKENS;
    let end = first_row + rows.rows();
    let kv_heads = width / head_dim;

    let parts = pages.values_mut().par_chunks_mut(PAGE_TOKENS * head_dim).enumerate();
    let written = parts.take(end.div_ceil(PAGE_TOKENS) * kv_heads).skip(first_row / PAGE_TOKENS * kv_heads);
    written.for_each(|(index, part)| {
        let start = index / kv_heads * PAGE_TOKENS;
        let kv_head = index % kv_heads;
        for row in first_row.max(start)..end.min(start + PAGE_TOKENS) {
            let vector = &rows.values()[(row - first_row) * width + kv_head * head_dim..][..head_dim];
            write_token(part, row - start, vector);
        }
    });
}
