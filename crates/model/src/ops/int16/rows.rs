//! The input of a matmul, rounded to 16-bit integers.

use rayon::prelude::*;

use super::blocks::{Blocks, chunks_of};
use super::rounding::Scaling;
use crate::ops::tile::{STRIP_ROWS, UNROLL};
use crate::ops::vectorised;

/// Number of elements in a chunk of a strip: `[row][column of the chunk]`.
pub(super) const CHUNK_LEN: usize = STRIP_ROWS * UNROLL;

/// Rows in the order of `PackedRows`, padded with zeros to whole strips and chunks.
#[derive(Default)]
pub(in crate::ops) struct Int16Rows {
    /// `[strip][chunk]`.
    chunks: Vec<[i16; CHUNK_LEN]>,
    /// `[strip][block]`.
    scales: Vec<[f32; STRIP_ROWS]>,
    strip_chunks: usize,
    strip_blocks: usize,
}

/// Consecutive strips of [`Int16Rows`].
#[derive(Clone, Copy)]
pub(in crate::ops) struct RowStrips<'a> {
    all: &'a Int16Rows,
    first_strip: usize,
    pub(super) rows: usize,
}

// === impl Int16Rows ===

impl Int16Rows {
    /// Replaces the rows by strips of `PackedRows`.
    pub(in crate::ops) fn round(&mut self, x: &[f32], blocks: Blocks) {
        let strips = x.par_chunks(STRIP_ROWS * blocks.depth);
        self.strip_chunks = blocks.depth.div_ceil(UNROLL);
        self.strip_blocks = blocks.count();
        // never shorter, because growing again would clear the memory
        self.chunks.resize(self.chunks.len().max(strips.len() * self.strip_chunks), [0; CHUNK_LEN]);
        self.scales.resize(strips.len() * self.strip_blocks, [0.0; STRIP_ROWS]);

        let rounded = self.chunks.par_chunks_mut(self.strip_chunks).zip(self.scales.par_chunks_mut(self.strip_blocks));
        strips.zip(rounded).for_each(|(strip, (chunks, scales))| {
            let is_whole = strip.len() == chunks.len() * CHUNK_LEN;
            let strip = if is_whole { strip.as_chunks().0 } else { &padded(strip, blocks.depth) };
            vectorised(
                #[inline(always)]
                || round_strip(strip, blocks, chunks, scales),
            );
        });
    }

    /// Returns a number of rows. The first one must begin a strip.
    pub(in crate::ops) fn strips(&self, first_row: usize, rows: usize) -> RowStrips<'_> {
        RowStrips { all: self, first_strip: first_row / STRIP_ROWS, rows }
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
        for (to, &numbers) in to[chunks].iter_mut().zip(numbers) {
            for lane in 0..CHUNK_LEN {
                to[lane] = scaling.round(lane, numbers[lane]);
            }
        }
    }
}

/// Pads a strip of `PackedRows` to [`STRIP_ROWS`] rows and whole chunks.
fn padded(strip: &[f32], depth: usize) -> Vec<[f32; CHUNK_LEN]> {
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
    /// Returns the chunks of a strip, and everything behind them.
    #[inline(always)]
    pub(super) fn chunks(self, strip: usize) -> &'a [[i16; CHUNK_LEN]] {
        &self.all.chunks[(self.first_strip + strip) * self.all.strip_chunks..]
    }

    /// Returns the scale of each row of a strip in a block.
    #[inline(always)]
    pub(super) fn scales(self, strip: usize, block: usize) -> &'a [f32; STRIP_ROWS] {
        &self.all.scales[(self.first_strip + strip) * self.all.strip_blocks + block]
    }
}
