//! The input of a matmul, rounded to 16-bit integers.

use std::ops::Range;

use pulp::Simd;
use rayon::prelude::*;

use super::blocks::{Blocks, chunks_of};
use super::rounding::Scaling;
use super::terms::RowTerms;
use super::weights::WeightBlock;
use crate::tile::{STRIP_ROWS, UNROLL};
use crate::vectorised;

/// Number of elements in a chunk of a strip: `[row][column of the chunk]`.
pub(crate) const CHUNK_LEN: usize = STRIP_ROWS * UNROLL;

/// Rows in the order of `PackedRows`, padded with zeros to whole strips and chunks.
#[derive(Default)]
pub(crate) struct Int16Rows {
    /// `[strip][chunk]`.
    chunks: Vec<[i16; CHUNK_LEN]>,
    /// `[strip][block]`.
    scales: Vec<[f32; STRIP_ROWS]>,
    /// `[strip][block]`. Empty if the rows take only the plain tile.
    terms: Vec<RowTerms>,
    strip_chunks: usize,
    strip_blocks: usize,
}

/// Consecutive strips of [`Int16Rows`].
#[derive(Clone, Copy)]
pub(crate) struct RowStrips<'a> {
    /// The chunks and the scales, from the first strip on.
    chunks: &'a [[i16; CHUNK_LEN]],
    scales: &'a [[f32; STRIP_ROWS]],
    pub(super) terms: &'a [RowTerms],
    strip_chunks: usize,
    strip_blocks: usize,
    pub(crate) rows: usize,
}

/// One strip of [`Int16Rows`], for writing.
pub(crate) struct RoundedStrip<'a> {
    pub(crate) chunks: &'a mut [[i16; CHUNK_LEN]],
    /// The scales of each block.
    pub(crate) scales: &'a mut [[f32; STRIP_ROWS]],
}

/// One block of the depth in each of some strips.
pub(crate) struct BlockStrips<'a> {
    remaining: RowStrips<'a>,
    block: usize,
    chunks: Range<usize>,
}

// === impl Int16Rows ===

impl Int16Rows {
    /// Replaces the rows by strips of `PackedRows`.
    pub(crate) fn round(&mut self, x: &[f32], blocks: Blocks) {
        let strips = x.par_chunks(STRIP_ROWS * blocks.depth);
        self.reshape(x.len() / blocks.depth, blocks.depth, blocks.count());

        strips.zip(self.strips_mut()).for_each(|(strip, RoundedStrip { chunks, scales })| {
            let is_whole = strip.len() == chunks.len() * CHUNK_LEN;
            let strip = if is_whole { strip.as_chunks().0 } else { &padded(strip, blocks.depth) };
            vectorised!(round_strip(strip, blocks, chunks, scales));
        });
    }

    /// Iterates over the strips.
    pub(crate) fn strips_mut(&mut self) -> impl IndexedParallelIterator<Item = RoundedStrip<'_>> {
        let strips = self.chunks.par_chunks_mut(self.strip_chunks).zip(self.scales.par_chunks_mut(self.strip_blocks));
        strips.map(|(chunks, scales)| RoundedStrip { chunks, scales })
    }

    /// Computes the terms with which the rows can take Winograd's tile.
    pub(crate) fn add_terms(&mut self, blocks: Blocks) {
        self.terms.resize(self.scales.len(), RowTerms::of(&[]));
        let strips = self.terms.par_chunks_mut(self.strip_blocks).zip(self.chunks.par_chunks(self.strip_chunks));
        strips.for_each(|(terms, chunks)| {
            vectorised!(for (block, terms) in terms.iter_mut().enumerate() {
                *terms = RowTerms::of(&chunks[chunks_of(&blocks.range(block))]);
            });
        });
    }

    /// Replaces the rows by the weights of weighted sums, as [`Scaling::of_weights`] scales them.
    #[inline(always)]
    pub(crate) fn round_weights<S: Simd, const N: usize>(&mut self, simd: S, weights: &[[f32; N]], max_sum: f32) {
        self.reshape(weights.len(), N, 1);

        for (strip, rows) in weights.chunks(STRIP_ROWS).enumerate() {
            let scaling = Scaling::<{ STRIP_ROWS.next_power_of_two() }>::of_weights(simd, rows, max_sum);
            self.scales[strip].copy_from_slice(&scaling.scales[..STRIP_ROWS]);

            let chunks = &mut self.chunks[strip * N / UNROLL..][..N / UNROLL];
            for (row, weights) in rows.iter().enumerate() {
                let mut integers = [0; N];
                for index in 0..N {
                    integers[index] = scaling.round(row, weights[index]);
                }
                set_row(chunks, row, &integers);
            }
        }
    }

    /// Makes room for rows with a number of blocks. Their numbers are undefined.
    pub(crate) fn reshape(&mut self, rows: usize, depth: usize, blocks: usize) {
        let strips = rows.div_ceil(STRIP_ROWS);
        self.strip_chunks = depth.div_ceil(UNROLL);
        self.strip_blocks = blocks;
        // never shorter, because growing again would clear the memory
        self.chunks.resize(self.chunks.len().max(strips * self.strip_chunks), [0; CHUNK_LEN]);
        self.scales.resize(strips * blocks, [0.0; STRIP_ROWS]);
        self.terms.clear();
    }

    /// Replaces a row that is one block. `integers` has whole chunks.
    #[inline(always)]
    pub(crate) fn set(&mut self, row: usize, integers: &[i16], scale: f32) {
        let strip = row / STRIP_ROWS;
        set_row(&mut self.chunks[strip * self.strip_chunks..], row % STRIP_ROWS, integers);
        self.scales[strip][row % STRIP_ROWS] = scale;
    }

    /// Returns a number of rows. The first one must begin a strip.
    pub(crate) fn strips(&self, first_row: usize, rows: usize) -> RowStrips<'_> {
        let Self { strip_chunks, strip_blocks, .. } = *self;
        let first_strip = first_row / STRIP_ROWS;
        // a matmul in f32 has no rounded rows
        let chunks = self.chunks.get(first_strip * strip_chunks..).unwrap_or_default();
        let scales = self.scales.get(first_strip * strip_blocks..).unwrap_or_default();
        let terms = self.terms.get(first_strip * strip_blocks..).unwrap_or_default();
        RowStrips { chunks, scales, terms, strip_chunks, strip_blocks, rows }
    }
}

/// Writes a row of a strip. `integers` has whole chunks.
#[inline(always)]
fn set_row(strip: &mut [[i16; CHUNK_LEN]], row: usize, integers: &[i16]) {
    let (integers, _) = integers.as_chunks::<UNROLL>();
    for (chunk, &integers) in strip[..integers.len()].iter_mut().zip(integers) {
        chunk.as_chunks_mut().0[row] = integers;
    }
}

#[inline(always)]
fn round_strip(
    strip: &[[f32; CHUNK_LEN]],
    blocks: Blocks,
    to: &mut [[i16; CHUNK_LEN]],
    scales: &mut [[f32; STRIP_ROWS]],
) {
    for (block, scales) in scales.iter_mut().enumerate() {
        let chunks = chunks_of(&blocks.range(block));
        let numbers = &strip[chunks.clone()];
        let scaling = Scaling::of::<UNROLL>(numbers);

        for (row, scale) in scales.iter_mut().enumerate() {
            *scale = scaling.scales[row * UNROLL];
        }
        scaling.round_all(numbers, &mut to[chunks]);
    }
}

/// Pads a strip of `PackedRows` to [`STRIP_ROWS`] rows and whole chunks.
pub(crate) fn padded(strip: &[f32], depth: usize) -> Vec<[f32; CHUNK_LEN]> {
    let rows = strip.len() / depth;
    let mut padded = vec![[0.0; CHUNK_LEN]; depth.div_ceil(UNROLL)];

    let chunks = strip.chunks_exact(rows * UNROLL);
    for (index, &number) in chunks.remainder().iter().enumerate() {
        padded[depth / UNROLL][index % rows * UNROLL + index / rows] = number;
    }
    for (to, chunk) in padded.iter_mut().zip(chunks) {
        to[..chunk.len()].copy_from_slice(chunk);
    }
    padded
}

// === impl RowStrips ===

impl<'a> RowStrips<'a> {
    /// Returns the part of the rows that is multiplied with a block of weights, which has a number of chunks.
    #[inline(always)]
    pub(crate) fn block(self, weights: &WeightBlock<'_>, chunks: usize) -> BlockStrips<'a> {
        let chunks = weights.first_chunk..weights.first_chunk + chunks;
        // checked here, so that the compiler does not check it for each strip
        assert!(chunks.start <= chunks.end && chunks.end <= self.strip_chunks && weights.block < self.strip_blocks);
        BlockStrips { remaining: self, block: weights.block, chunks }
    }

    /// Returns the scale of a row that is one block.
    #[inline(always)]
    pub(crate) fn scale(self, row: usize) -> f32 {
        self.scales.as_flattened()[row]
    }

    /// Removes the strips that have all their rows, and returns their terms for a block.
    #[inline(always)]
    pub(super) fn take_whole_strips(&mut self, block: usize) -> impl Iterator<Item = &'a RowTerms> + use<'a> {
        let strips = self.rows / STRIP_ROWS;
        self.rows %= STRIP_ROWS;
        self.chunks = &self.chunks[strips * self.strip_chunks..];
        self.scales = &self.scales[strips * self.strip_blocks..];
        std::mem::take(&mut self.terms)[block..].iter().step_by(self.strip_blocks).take(strips)
    }
}

// === impl BlockStrips ===

impl<'a> BlockStrips<'a> {
    /// Returns the chunks of the next strip, and the scale of each of its rows.
    #[inline(always)]
    pub(crate) fn next_strip(&mut self) -> (&'a [[i16; CHUNK_LEN]], &'a [f32; STRIP_ROWS]) {
        let (chunks, later_chunks) = self.remaining.chunks.split_at(self.remaining.strip_chunks);
        let (scales, later_scales) = self.remaining.scales.split_at(self.remaining.strip_blocks);
        self.remaining.chunks = later_chunks;
        self.remaining.scales = later_scales;
        (&chunks[self.chunks.clone()], &scales[self.block])
    }
}
