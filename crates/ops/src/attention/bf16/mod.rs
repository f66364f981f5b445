//! The attention kernel for bf16. It multiplies panels of 32 query vectors with one span of keys at a time.
//!
//! The products are so fast that the softmax and the loading of sums would take most of the time. So keys are processed
//! in spans of several pages. Spans and their blocks begin at fixed positions. Hidden keys have the weight 0, and a
//! block of zeros changes no sum, so a result again depends only on the query's own keys.

mod gathered;
mod softmax;

use std::cell::Cell;

use collective::LINE_BYTES;
use pulp::{Simd, WithSimd};

use self::gathered::{GatheredSpan, SPAN_BLOCKS, SPAN_KEYS};
use self::softmax::PanelSoftmax;
use super::head_tile::{HeadTile, Span};
use super::mask::Attention;
use crate::bf16::{Accumulator, Block, Blocks, SIDE, Sums, copy_first, round_row};
use crate::dispatch;
use crate::prefetch::Prefetcher;

/// Number of rows by which queries and outputs are prefetched.
const PREFETCH_ROWS: usize = 6;

struct PanelKernel<'a> {
    tile: &'a HeadTile<'a>,
    /// Output of the tile's heads for each row.
    output: Vec<&'a mut [f32]>,
    /// Number of blocks of a head.
    head_blocks: usize,
    /// `[panel][block of a head]`.
    queries: &'a mut [Block],
    /// `[panel][block of a head]`.
    sums: &'a mut [Sums],
    /// `[panel]`.
    softmax: &'a mut [PanelSoftmax],
    gathered: &'a mut GatheredSpan,
    /// The products of a panel with each block of keys.
    scores: &'a mut [Sums],
    /// Their exponentials.
    weights: &'a mut [Block],
}

/// The memory of a thread for the buffers of [`PanelKernel`].
#[derive(Default)]
struct Scratch {
    queries: Blocks,
    sums: Blocks,
    softmax: Vec<PanelSoftmax>,
    gathered: GatheredSpan,
    scores: Blocks,
    weights: Blocks,
}

thread_local! {
    /// Kept between tasks, because new memory has to be cleared.
    static SCRATCH: Cell<Scratch> = Cell::default();
}

/// Writes the attention of a tile to its part of each row.
pub(super) fn attend(tile: &HeadTile<'_>, output: Vec<&mut [f32]>) {
    let head_blocks = tile.spec.head_dim.div_ceil(SIDE);
    let blocks = tile.visible.len().div_ceil(SIDE) * head_blocks;

    let mut scratch = SCRATCH.take();
    scratch.gathered.resize(head_blocks);
    scratch.softmax.clear();
    scratch.softmax.extend(tile.visible.chunks(SIDE).map(|panel| PanelSoftmax::new(panel.len())));

    dispatch!(PanelKernel {
        tile,
        output,
        head_blocks,
        queries: scratch.queries.resize(blocks),
        sums: scratch.sums.resize_for_sums(blocks),
        softmax: &mut scratch.softmax,
        gathered: &mut scratch.gathered,
        scores: scratch.scores.resize_for_sums(SPAN_BLOCKS),
        weights: scratch.weights.resize(SPAN_BLOCKS),
    });
    SCRATCH.set(scratch);
}

// === impl PanelKernel ===

impl WithSimd for PanelKernel<'_> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(mut self, simd: S) {
        self.round_queries();
        let mut accumulator = Accumulator::fastest();
        for span in self.tile.spans(SPAN_KEYS) {
            self.gathered.gather(self.tile.read(span.keys.clone()));
            for panel in span.vectors.start / SIDE..span.vectors.end.div_ceil(SIDE) {
                self.add_span(simd, &mut accumulator, &span, panel);
            }
        }
        self.finish(simd);
    }
}

impl PanelKernel<'_> {
    #[inline(always)]
    fn round_queries(&mut self) {
        for (vector, query) in self.tile.queries().enumerate() {
            prefetch_later_row(self.tile.spec, query);
            let panel = &mut self.queries[vector / SIDE * self.head_blocks..];
            round_row(query, panel.iter_mut().map(|block| &mut block[vector % SIDE]));
        }
    }

    /// Adds the contribution of the gathered span to the sums of a panel.
    #[inline(always)]
    fn add_span<S: Simd>(&mut self, simd: S, accumulator: &mut Accumulator, span: &Span, panel: usize) {
        let Self { tile, head_blocks, .. } = *self;
        let vectors = panel * SIDE..tile.visible.len().min((panel + 1) * SIDE);
        let keys = tile.keys_of(&vectors);
        let first_block = (keys.start.max(span.keys.start) - span.start) / SIDE;
        let blocks = first_block..(keys.end.min(span.keys.end) - span.start).div_ceil(SIDE);

        let queries = &self.queries[panel * head_blocks..][..head_blocks];
        let scores = &mut self.scores[..blocks.len()];
        for (block, scores) in blocks.clone().zip(&mut *scores) {
            accumulator.multiply(queries, self.gathered.keys(block), scores, false);
        }
        let visible = &tile.visible[vectors];
        for (block, scores) in blocks.clone().zip(&mut *scores) {
            tile.spec.cap_and_mask(simd, &mut scores[..visible.len()], span.start + block * SIDE, visible);
        }

        let factor = tile.spec.score_factor();
        let softmax = &mut self.softmax[panel];
        let sums = &mut self.sums[panel * head_blocks..][..head_blocks];
        let has_earlier_sums = keys.start < span.start;
        let corrections = softmax.update_maxima(simd, scores, factor);
        if has_earlier_sums {
            softmax.rescale(&corrections, sums);
        }
        let weights = &mut self.weights[..blocks.len()];
        for (scores, weights) in scores.iter().zip(&mut *weights) {
            softmax.exponentiate(simd, scores, factor, weights);
        }

        for (head_block, sums) in sums.iter_mut().enumerate() {
            accumulator.multiply(weights, self.gathered.values(head_block, blocks.clone()), sums, has_earlier_sums);
        }
    }

    /// Divides the sums by the totals and writes the output.
    #[inline(always)]
    fn finish<S: Simd>(&mut self, simd: S) {
        let heads = self.output.iter_mut().flat_map(|row| row.chunks_exact_mut(self.tile.spec.head_dim));
        for (vector, output) in heads.enumerate() {
            prefetch_later_row(self.tile.spec, output);
            let factor = 1.0 / self.softmax[vector / SIDE].total(simd, vector % SIDE);
            for (output, sums) in output.chunks_mut(SIDE).zip(&self.sums[vector / SIDE * self.head_blocks..]) {
                let mut results = sums[vector % SIDE];
                for result in &mut results {
                    *result *= factor;
                }
                copy_first::<_, SIDE>(output, &results);
            }
        }
    }
}

/// Prefetches the same head of a later row. Rows are too far apart for the processor to do that.
#[inline(always)]
fn prefetch_later_row(spec: &Attention, head: &[f32]) {
    Prefetcher::at(head, PREFETCH_ROWS * spec.heads * spec.head_dim).fetch(size_of_val(head) / LINE_BYTES);
}
