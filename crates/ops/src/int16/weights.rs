//! The weights of a matmul, rounded to 16-bit integers.

use std::ops::Range;

use collective::LINE_BYTES;
use rayon::prelude::*;

use super::blocks::{Blocks, chunks_of};
use super::rounding::Scaling;
use crate::prefetch::{CacheLines, Prefetcher};
use crate::tile::UNROLL;
use crate::{WeightValues, vectorised};

/// Number of pairs of integers in a chunk of a row or a column.
pub(super) const CHUNK_PAIRS: usize = UNROLL / 2;
/// Number of pairs in a cache line.
const LINE_PAIRS: usize = LINE_BYTES / size_of::<i32>();

/// Weights in strips of columns. Two consecutive weights of a column share a lane of 32 bits, the first in its low half.
#[derive(Debug)]
pub(crate) struct Int16Weights {
    /// `[strip][pair of the depth][column]`, preceded by padding up to `start`, which is aligned to a cache line.
    pairs: Vec<i32>,
    start: usize,
    /// `[strip][block][column]`.
    scales: Vec<f32>,
    strip_pairs: usize,
    strip_scales: usize,
    strip_columns: usize,
    pub(crate) blocks: Blocks,
}

/// One block of a strip of [`Int16Weights`].
#[derive(Clone, Copy)]
pub(crate) struct WeightBlock<'a> {
    /// Number of the block.
    pub(super) block: usize,
    pub(super) first_chunk: usize,
    pub(crate) pairs: &'a [i32],
    pub(super) scales: &'a [f32],
}

// === impl Int16Weights ===

impl Int16Weights {
    /// Rounds a range of `values`, which holds `[strip][depth][strip_columns]`.
    pub(crate) fn round(values: &WeightValues, range: Range<usize>, strip_columns: usize, blocks: Blocks) -> Self {
        let strip_values = blocks.depth * strip_columns;
        let strip_pairs = blocks.depth.div_ceil(UNROLL) * CHUNK_PAIRS * strip_columns;
        let strip_scales = blocks.count() * strip_columns;

        let strips = range.len() / strip_values;
        let mut pairs = vec![0; strips * strip_pairs + LINE_PAIRS];
        let mut scales = vec![0.0; strips * strip_scales];
        let start = pairs.as_ptr().align_offset(LINE_BYTES).min(LINE_PAIRS);

        let strips = pairs[start..].par_chunks_mut(strip_pairs).zip(scales.par_chunks_mut(strip_scales));
        strips.enumerate().for_each_init(Vec::new, |buffer, (strip, (pairs, scales))| {
            buffer.resize(blocks.len * strip_columns, 0.0);
            let first = range.start + strip * strip_values;

            for (block, scales) in scales.chunks_exact_mut(strip_columns).enumerate() {
                let Range { start, end } = blocks.range(block);
                let numbers = values.widened(first + start * strip_columns..first + end * strip_columns, buffer);
                let pairs = &mut pairs[start / 2 * strip_columns..];
                vectorised!(match strip_columns {
                    8 => round_block::<8>(numbers, pairs, scales),
                    16 => round_block::<16>(numbers, pairs, scales),
                    _ => round_block::<32>(numbers, pairs, scales),
                });
            }
        });
        Self { pairs, start, scales, strip_pairs, strip_scales, strip_columns, blocks }
    }

    /// Returns the block of a strip that has this number and this range of the depth.
    #[inline(always)]
    pub(crate) fn block(&self, strip: usize, block: usize, depth: &Range<usize>) -> WeightBlock<'_> {
        WeightBlock {
            block,
            first_chunk: chunks_of(depth).start,
            pairs: &self.pairs[self.pair_range(strip, depth)],
            scales: &self.scales[strip * self.strip_scales + block * self.strip_columns..][..self.strip_columns],
        }
    }

    /// Returns the cache lines that hold a range of the depth of a strip.
    #[inline(always)]
    pub(crate) fn cache_lines(&self, strip: usize, depth: &Range<usize>) -> CacheLines {
        let range = self.pair_range(strip, depth);
        CacheLines { start: Prefetcher::at(&self.pairs, range.start), count: range.len().div_ceil(LINE_PAIRS) }
    }

    #[inline(always)]
    fn pair_range(&self, strip: usize, depth: &Range<usize>) -> Range<usize> {
        let first = self.start + strip * self.strip_pairs;
        let chunks = chunks_of(depth);
        let chunk_pairs = CHUNK_PAIRS * self.strip_columns;
        first + chunks.start * chunk_pairs..first + chunks.end * chunk_pairs
    }
}

// === impl WeightBlock ===

impl<'a> WeightBlock<'a> {
    /// Creates the only block of a strip: `[pair of the depth][column]`, and the scales of the columns.
    #[inline(always)]
    pub(crate) fn whole(pairs: &'a [i32], scales: &'a [f32]) -> Self {
        Self { block: 0, first_chunk: 0, pairs, scales }
    }

    /// Creates a part of the only block of a strip, for sums in integers.
    #[inline(always)]
    pub(crate) fn without_scales(first_chunk: usize, pairs: &'a [i32]) -> Self {
        Self { block: 0, first_chunk, pairs, scales: &[] }
    }
}

/// Rounds a block of a strip, `[depth][COLUMNS]`.
#[inline(always)]
fn round_block<const COLUMNS: usize>(numbers: &[f32], pairs: &mut [i32], scales: &mut [f32]) {
    let (numbers, _) = numbers.as_chunks::<COLUMNS>();
    let scaling = Scaling::of::<1>(numbers);
    scales.copy_from_slice(&scaling.scales);

    for (pairs, numbers) in pairs.as_chunks_mut::<COLUMNS>().0.iter_mut().zip(numbers.chunks(2)) {
        let first = numbers[0];
        let second = *numbers.get(1).unwrap_or(&[0.0; COLUMNS]);
        for column in 0..COLUMNS {
            pairs[column] = pair(scaling.round(column, first[column]), scaling.round(column, second[column]));
        }
    }
}

/// Returns the lane that holds two integers.
#[inline(always)]
pub(crate) fn pair(first: i16, second: i16) -> i32 {
    i32::from(first.cast_unsigned()) | (i32::from(second) << 16)
}
