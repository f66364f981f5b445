//! The attention kernel for f32 and int16. It multiplies bands of rows with one block of keys at a time.
//!
//! A query is part of exactly the blocks that contain keys it attends to, and executes the same instructions in them.
//! The products with [keys](super::keys) and with [values](super::values) use the formats of the pool.

use std::cell::RefCell;
use std::ops::Range;

use collective::{Activations, LINE_BYTES};
use pulp::{Simd, WithSimd};

use super::head_tile::{HeadTile, Span};
use super::keys::KeyProducts;
use super::softmax::{KEY_BLOCK, Softmax};
use super::values::ValueBlock;
use crate::dispatch;
use crate::kv_format::{VectorFormat, VectorFormats};
use crate::math::{coarse_exp, exp, sum_block};
use crate::prefetch::Prefetcher;
use crate::product::WIDTH_MULTIPLE;
use crate::tile::STRIP_ROWS;

/// Number of rows that are multiplied with a block at a time. Their scores stay in the L1 cache.
const BAND_ROWS: usize = 4 * STRIP_ROWS;

struct BandKernel<'a> {
    tile: &'a HeadTile<'a>,
    format: VectorFormats,
    /// Output of the tile's heads for each row.
    output: Vec<&'a mut [f32]>,
    scratch: &'a mut Scratch,
}

/// Buffers of a thread for one tile.
#[derive(Default)]
struct Scratch {
    keys: KeyProducts,
    values: ValueBlock,
    /// `[query vectors, padded head_dim]`.
    sums: Activations,
    softmax: Vec<Softmax>,
}

thread_local! {
    /// Kept between tasks, because new memory has to be cleared.
    static SCRATCH: RefCell<Scratch> = RefCell::default();
}

/// The keys and values of the next block, which are prefetched during the exponentials of this one. Those of a long
/// conversation do not fit the L2 cache.
struct NextBlock {
    keys: Prefetcher,
    values: Prefetcher,
    /// Number of cache lines of each that one query vector prefetches.
    lines: usize,
}

/// Writes the attention of a tile to its part of each row.
pub(super) fn attend(tile: &HeadTile<'_>, format: VectorFormats, output: Vec<&mut [f32]>) {
    SCRATCH.with_borrow_mut(|scratch| dispatch!(BandKernel { tile, format, output, scratch }));
}

// === impl BandKernel ===

impl WithSimd for BandKernel<'_> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(mut self, simd: S) {
        self.start();
        for block in self.tile.spans(KEY_BLOCK) {
            self.add_block(simd, block);
        }
        self.finish();
    }
}

impl BandKernel<'_> {
    /// Loads the queries, and resets their sums.
    #[inline(always)]
    fn start(&mut self) {
        let head_dim = self.tile.spec.head_dim;
        let vectors = self.tile.visible.len();
        let padded = head_dim.next_multiple_of(WIDTH_MULTIPLE);

        let Scratch { keys, values, sums, softmax } = &mut *self.scratch;
        keys.start(self.format.keys, vectors, head_dim, self.tile.queries());
        values.start(self.format.values, padded);
        sums.reshape(vectors, padded).fill(0.0);
        softmax.clear();
        softmax.resize(vectors, Softmax::EMPTY);
    }

    /// Adds the contribution of a block of keys to the sums of the queries.
    #[inline(always)]
    fn add_block<S: Simd>(&mut self, simd: S, block: Span) {
        let Span { start, vectors, keys } = block;
        for part in self.tile.read(keys.clone()) {
            self.scratch.keys.gather::<S>(&part);
            self.scratch.values.gather::<S>(&part);
        }
        let mut next = self.find_next_block(start + KEY_BLOCK, vectors.len());

        // in bands of rows, each with only the keys up to its last row, which skips most of the masked products
        let band_vectors = BAND_ROWS * self.tile.spec.group();
        for first in vectors.clone().step_by(band_vectors) {
            let band = first..vectors.end.min(first + band_vectors);
            let end = keys.end.min(self.tile.keys_of(&band).end);
            self.add_band(simd, band, start..end, &mut next);
        }
    }

    /// Returns the block at a position if the conversation has it, to be prefetched by a number of query vectors.
    #[inline(always)]
    fn find_next_block(&self, start: usize, vectors: usize) -> Option<NextBlock> {
        // an earlier part shares its page with the current block
        let part = self.tile.read(start..start + KEY_BLOCK).last()?;
        let page_lines = KEY_BLOCK * self.format.keys.words(self.tile.spec.head_dim) * size_of::<f32>() / LINE_BYTES;
        let lines = page_lines.div_ceil(vectors);
        Some(NextBlock { keys: Prefetcher::at(part.keys, 0), values: Prefetcher::at(part.values, 0), lines })
    }

    /// Adds the contribution of the first gathered keys, which have these positions, to the sums of some query vectors.
    #[inline(always)]
    fn add_band<S: Simd>(
        &mut self,
        simd: S,
        vectors: Range<usize>,
        key_positions: Range<usize>,
        next: &mut Option<NextBlock>,
    ) {
        let spec = *self.tile.spec;
        let Range { start, end } = key_positions;
        let padded = spec.head_dim.next_multiple_of(WIDTH_MULTIPLE);
        let Scratch { keys, values, sums, softmax } = &mut *self.scratch;
        let sums = &mut sums.values_mut()[vectors.start * padded..vectors.end * padded];

        let scores = keys.multiply(simd, vectors.clone(), end - start);
        spec.cap_and_mask(simd, scores, start, &self.tile.visible[vectors.clone()]);

        let factor = spec.score_factor();
        let softmax = &mut softmax[vectors];
        for ((softmax, scores), sums) in softmax.iter_mut().zip(&*scores).zip(sums.chunks_exact_mut(padded)) {
            softmax.update_max(simd, scores, factor, sums);
        }
        // a loop of its own, in which no instruction waits for a maximum
        let vectors = softmax.iter().zip(&mut *scores);
        match self.format.values {
            VectorFormat::F32 => exponentiate_all(vectors, factor, next, exp),
            VectorFormat::Int16 => exponentiate_all(vectors, factor, next, coarse_exp),
        }
        // and one in which the sums of several vectors overlap
        for (softmax, weights) in softmax.iter_mut().zip(&*scores) {
            softmax.total += sum_block(simd, weights);
        }

        values.add_weighted(simd, scores, end - start, sums);
    }

    /// Divides the sums by the totals and writes the output.
    #[inline(always)]
    fn finish(&mut self) {
        let head_dim = self.tile.spec.head_dim;
        let padded = head_dim.next_multiple_of(WIDTH_MULTIPLE);
        let heads = self.output.iter_mut().flat_map(|row| row.chunks_exact_mut(head_dim));
        let vectors = self.scratch.sums.values().chunks_exact(padded).zip(&self.scratch.softmax);
        for (output, (sums, softmax)) in heads.zip(vectors) {
            for (output, sum) in output.iter_mut().zip(sums) {
                *output = sum / softmax.total;
            }
        }
    }
}

/// Replaces the scores of query vectors by their exponentials, and prefetches a part of the next block for each.
#[inline(always)]
fn exponentiate_all<'a>(
    vectors: impl Iterator<Item = (&'a Softmax, &'a mut [f32; KEY_BLOCK])>,
    factor: f32,
    next: &mut Option<NextBlock>,
    exp: impl Fn(f32) -> f32 + Copy,
) {
    for (softmax, scores) in vectors {
        if let Some(NextBlock { keys, values, lines }) = next {
            for _ in 0..*lines {
                keys.fetch(1);
                values.fetch(1);
            }
        }
        softmax.exponentiate(scores, factor, exp);
    }
}
