//! The key/value pool of a step. Each layer writes the keys and values of all tokens once, and the queries read them.
//!
//! The pool consists of pages of [`PAGE_TOKENS`] tokens. A head's part of a page is contiguous, so the processor
//! prefetches it. Keys are stored transposed, so that attention can load one dimension of consecutive keys as a vector.
//!
//! A slot of the prefix cache has the keys of one page, followed by its values, in the same layout.

use std::ops::Range;

use batch::{KeyRun, Segment, key_runs};
use collective::Activations;
use protocol::PAGE_TOKENS;
use rayon::prelude::*;

use super::{KvFormat, LayerCache};

/// Keys and values of one layer.
pub struct KvPool {
    /// `[page][kv_head][word][PAGE_TOKENS]`.
    keys: Activations,
    /// `[page][kv_head][PAGE_TOKENS][word]`.
    values: Activations,
    kv_heads: usize,
    pub(super) format: KvFormat,
    /// The prefix tree of the tokens, with the segments that tiles name.
    pub(super) segments: Vec<Segment>,
}

/// Consecutive keys and values of one head in one page.
pub(super) struct PagePart<'a> {
    /// Positions of the tokens in their conversation.
    pub(super) positions: Range<usize>,
    /// The keys from the first token on. The words of a key are [`PAGE_TOKENS`] apart.
    pub(super) keys: &'a [f32],
    /// `[tokens, words]`.
    pub(super) values: &'a [f32],
}

// === impl KvPool ===

impl KvPool {
    /// Creates a pool for a number of tokens.
    pub fn new(tokens: usize, kv_heads: usize, head_dim: usize, format: KvFormat, segments: Vec<Segment>) -> Self {
        let new_pages = |words: usize| {
            let mut pages = Activations::default();
            pages.reshape(tokens.div_ceil(PAGE_TOKENS) * kv_heads, PAGE_TOKENS * words);
            pages
        };
        let [keys, values] = format.words(head_dim).map(new_pages);
        Self { keys, values, kv_heads, format, segments }
    }

    /// Writes the keys `[rows, kv_heads x head_dim]` of the tokens from row `first_row` on.
    pub fn write_keys(&mut self, first_row: usize, keys: &Activations) {
        write_rows(&mut self.keys, self.kv_heads, first_row, keys, |page, token, key, buffer| {
            let key = self.format.encode_key(key, buffer);
            let (dimensions, _) = page.as_chunks_mut::<PAGE_TOKENS>();
            for (dimension, &element) in dimensions.iter_mut().zip(key) {
                dimension[token] = element;
            }
        });
    }

    /// Writes the values `[rows, kv_heads x head_dim]` of the tokens from row `first_row` on.
    pub fn write_values(&mut self, first_row: usize, values: &Activations) {
        write_rows(&mut self.values, self.kv_heads, first_row, values, |page, token, value, buffer| {
            let value = self.format.encode_value(value, buffer);
            page[token * value.len()..][..value.len()].copy_from_slice(value);
        });
    }

    /// Copies the pages that the step keeps to the slots of the prefix cache.
    pub fn keep_pages(&self, cache: &mut LayerCache<'_>) {
        let keys_len = self.keys.columns();
        let values_len = self.values.columns();

        cache.slots.for_writes(&cache.access.page_writes).into_par_iter().for_each(|(last_row, slot)| {
            let index = self.segments.partition_point(|segment| segment.rows.end <= last_row);
            let end = self.segments[index].position + last_row + 1 - self.segments[index].rows.start;
            let runs = key_runs(&self.segments, index);

            let (keys, values) = slot.split_at_mut(self.kv_heads * keys_len);
            let heads = keys.chunks_exact_mut(keys_len).zip(values.chunks_exact_mut(values_len));
            for (kv_head, (keys, values)) in heads.enumerate() {
                for part in self.read(&runs, kv_head, end - PAGE_TOKENS..end) {
                    part.copy_to_page(keys, values);
                }
            }
        });
    }

    /// Returns a head's keys and values in a slot of the prefix cache, whose page begins at `position`.
    pub(super) fn read_slot<'a>(&self, slot: &'a [f32], kv_head: usize, position: usize) -> PagePart<'a> {
        let keys_len = self.keys.columns();
        let values_len = self.values.columns();
        PagePart {
            positions: position..position + PAGE_TOKENS,
            keys: &slot[kv_head * keys_len..][..keys_len],
            values: &slot[self.kv_heads * keys_len + kv_head * values_len..][..values_len],
        }
    }

    /// Iterates over a head's keys and values at a range of positions in the conversation with these runs of keys.
    pub(super) fn read<'a>(
        &'a self,
        runs: &'a [KeyRun],
        kv_head: usize,
        mut positions: Range<usize>,
    ) -> impl Iterator<Item = PagePart<'a>> {
        let keys_len = self.keys.columns();
        let value_words = self.values.columns() / PAGE_TOKENS;
        std::iter::from_fn(move || {
            let position = positions.clone().next()?;
            let run = runs.get(runs.partition_point(|run| run.position + run.len <= position))?;
            let row = run.row + position - run.position;
            let head = row / PAGE_TOKENS * self.kv_heads + kv_head;
            let token = row % PAGE_TOKENS;
            let values = &self.values.values()[(head * PAGE_TOKENS + token) * value_words..];

            // a part ends with the range, the run or the page, whichever comes first
            positions.start = positions.end.min(run.position + run.len).min(position + PAGE_TOKENS - token);
            Some(PagePart {
                positions: position..positions.start,
                keys: &self.keys.values()[head * keys_len + token..(head + 1) * keys_len],
                values: &values[..(positions.start - position) * value_words],
            })
        })
    }
}

// === impl PagePart ===

impl PagePart<'_> {
    /// Copies the tokens to their places in a head's part of a page that begins at a multiple of [`PAGE_TOKENS`].
    fn copy_to_page(&self, keys: &mut [f32], values: &mut [f32]) {
        let first = self.positions.start % PAGE_TOKENS;
        let tokens = self.positions.len();
        let value_words = values.len() / PAGE_TOKENS;

        for (to, from) in keys.chunks_exact_mut(PAGE_TOKENS).zip(self.keys.chunks(PAGE_TOKENS)) {
            to[first..first + tokens].copy_from_slice(&from[..tokens]);
        }
        values[first * value_words..][..self.values.len()].copy_from_slice(self.values);
    }
}

/// Writes `rows` to the tokens from `first_row` on. `write_token` receives a head's part of a page, the number of a
/// token in the page, the token's vector for this head, and a buffer.
fn write_rows(
    pages: &mut Activations,
    kv_heads: usize,
    first_row: usize,
    rows: &Activations,
    write_token: impl Fn(&mut [f32], usize, &[f32], &mut Vec<f32>) + Sync,
) {
    let width = rows.columns();
    let head_dim = width / kv_heads;
    let end = first_row + rows.rows();
    let part_len = pages.columns();

    let parts = pages.values_mut().par_chunks_mut(part_len).enumerate();
    let written = parts.take(end.div_ceil(PAGE_TOKENS) * kv_heads).skip(first_row / PAGE_TOKENS * kv_heads);
    written.for_each_init(Vec::new, |buffer, (index, part)| {
        let start = index / kv_heads * PAGE_TOKENS;
        let kv_head = index % kv_heads;
        for row in first_row.max(start)..end.min(start + PAGE_TOKENS) {
            let vector = &rows.values()[(row - first_row) * width + kv_head * head_dim..][..head_dim];
            write_token(part, row - start, vector, buffer);
        }
    });
}
