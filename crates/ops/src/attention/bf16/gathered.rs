//! The keys and values of a span, as the columns of products in bf16.

use std::ops::Range;

use protocol::PAGE_TOKENS;
use pulp::bytemuck::cast_slice;

use crate::bf16::{Block, Blocks, HALF, Line, SIDE, copy_first};
use crate::pool::PagePart;

/// Number of keys in a span. A change of it changes the bits of scores, so `BF16_VERSION` must grow too.
pub(super) const SPAN_KEYS: usize = 4 * PAGE_TOKENS;
pub(super) const SPAN_BLOCKS: usize = SPAN_KEYS / SIDE;

#[derive(Default)]
pub(super) struct GatheredSpan {
    /// Number of blocks of a head.
    head_blocks: usize,
    /// `[block of keys][block of a head]`.
    keys: Blocks,
    /// `[block of a head][block of keys]`.
    values: Blocks,
}

impl GatheredSpan {
    /// Makes room for heads of a number of blocks.
    pub(super) fn resize(&mut self, head_blocks: usize) {
        self.head_blocks = head_blocks;
        self.keys.resize(SPAN_BLOCKS * head_blocks);
        self.values.resize(SPAN_BLOCKS * head_blocks);
    }

    /// Copies consecutive parts to their places in the span. The first one begins a block.
    #[inline(always)]
    pub(super) fn gather<'a>(&mut self, parts: impl Iterator<Item = PagePart<'a>>) {
        let mut end = 0;
        for part in parts {
            self.gather_keys(&part);
            self.gather_values(&part);
            end = part.positions.end;
        }
        self.clear_values_from(end % SPAN_KEYS);
    }

    /// Returns a block of keys, in the whole depth of a head.
    #[inline(always)]
    pub(super) fn keys(&self, block: usize) -> &[Block] {
        &self.keys[block * self.head_blocks..][..self.head_blocks]
    }

    /// Returns one block of a head, of the values of some blocks of keys.
    #[inline(always)]
    pub(super) fn values(&self, head_block: usize, blocks: Range<usize>) -> &[Block] {
        &self.values[head_block * SPAN_BLOCKS..][blocks]
    }

    /// Copies keys to their columns of the span.
    #[inline(always)]
    fn gather_keys(&mut self, part: &PagePart<'_>) {
        let words: &[u32] = cast_slice(part.keys);
        let first = part.positions.start % SPAN_KEYS;
        let end = first + part.positions.len();

        for half in first / HALF..end.div_ceil(HALF) {
            let keys = first.max(half * HALF)..end.min((half + 1) * HALF);
            let blocks = &mut self.keys[half / 2 * self.head_blocks..];
            for word in 0..self.head_blocks * HALF {
                let line = &mut blocks[word / HALF][half % 2 * HALF + word % HALF];
                let from = &words[word * PAGE_TOKENS + keys.start - first..];
                copy_first::<_, HALF>(&mut line[keys.start % HALF..][..keys.len()], from);
            }
        }
    }

    /// Copies values to their depths of the span. Parts must come in the order of their positions.
    #[inline(always)]
    fn gather_values(&mut self, part: &PagePart<'_>) {
        let values = cast_slice::<_, Line>(part.values).chunks_exact(self.head_blocks);
        let blocks = &mut *self.values;
        for (key, value) in (part.positions.start % SPAN_KEYS..).zip(values) {
            // the first key of a pair clears the second
            let (kept, shift) = if key % SIDE < HALF { (0, 0) } else { (0xffff, 16) };
            for (index, &line) in value.iter().enumerate() {
                let block = &mut blocks[index * SPAN_BLOCKS + key / SIDE];
                let mut left = block[key % HALF];
                let mut right = block[HALF + key % HALF];
                for column in 0..HALF {
                    left[column] = left[column] & kept | (line[column] & 0xffff) << shift;
                    right[column] = right[column] & kept | (line[column] >> 16) << shift;
                }
                block[key % HALF] = left;
                block[HALF + key % HALF] = right;
            }
        }
    }

    /// Clears the rest of the last block. It could hold a NaN of another conversation, which the weight 0 would keep.
    fn clear_values_from(&mut self, key: usize) {
        if (1..HALF).contains(&(key % SIDE)) {
            for blocks in self.values.chunks_exact_mut(SPAN_BLOCKS) {
                blocks[key / SIDE].chunks_exact_mut(HALF).for_each(|half| half[key % SIDE..].fill([0; HALF]));
            }
        }
    }
}
