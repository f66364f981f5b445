//! Selects the fastest instructions whose results equal those of the portable code on a probe. So a fault of a
//! processor or an emulator that the probe shows costs speed, and changes no score.

use std::sync::OnceLock;

use pulp::{Simd, WithSimd};

use super::blocks::Blocks;
use super::instructions::Instructions;
use super::rows::Int16Rows;
use super::tile::{BlockProduct, Target};
use super::weights::{WeightBlock, pair};
use crate::dispatch;
use crate::prefetch::CacheLines;
use crate::tile::{MAX_LANES, STRIP_ROWS, STRIP_VECTORS, UNROLL};

/// The probe has an incomplete strip of rows and an odd number of chunks, so that it runs the end of each loop.
const PROBE_ROWS: usize = 2 * STRIP_ROWS - 1;
const PROBE_DEPTH: usize = 5 * UNROLL;
/// With fewer rows or shorter blocks, the terms of Winograd's tile take about as long as it saves.
const MIN_WINOGRAD_ROWS: usize = 48;
const MIN_WINOGRAD_BLOCK_LEN: usize = 128;

/// Computes a product with the selected instructions.
#[inline(always)]
pub(crate) fn add_product<S: Simd>(simd: S, product: BlockProduct<'_>) {
    selected(simd).add(simd, product);
}

/// Returns the name of the instructions with which this processor multiplies in int16.
pub fn int16_instructions() -> &'static str {
    of_this_processor().name()
}

/// Returns true if int16 is known to be much faster than f32 on this processor.
pub fn int16_outruns_f32() -> bool {
    of_this_processor().outruns_f32()
}

/// Returns true if a matmul of this many rows is faster with Winograd's tile.
pub(crate) fn prefers_winograd(rows: usize, blocks: Blocks) -> bool {
    rows >= MIN_WINOGRAD_ROWS && blocks.len >= MIN_WINOGRAD_BLOCK_LEN && of_this_processor().has_winograd()
}

fn of_this_processor() -> Instructions {
    struct Selection;
    impl WithSimd for Selection {
        type Output = Instructions;

        fn with_simd<S: Simd>(self, simd: S) -> Instructions {
            selected(simd)
        }
    }

    dispatch!(Selection)
}

#[inline(always)]
fn selected<S: Simd>(simd: S) -> Instructions {
    static BY_LANES: [OnceLock<Instructions>; MAX_LANES + 1] = [const { OnceLock::new() }; _];

    *BY_LANES[S::F32_LANES].get_or_init(|| {
        let expected = probe(simd, Instructions::PORTABLE);
        let mut candidates = Instructions::detect(S::F32_LANES);
        candidates.find(|candidate| probe(simd, *candidate) == expected).unwrap_or(Instructions::PORTABLE)
    })
}

/// Multiplies fixed numbers. Later rows are smaller, so that f32 shows the last bits of their sums.
fn probe<S: Simd>(simd: S, instructions: Instructions) -> Vec<f32> {
    let columns = STRIP_VECTORS * S::F32_LANES;
    // the first chunk is small, so that Winograd's tile does not correct it
    let number = |index: usize, k: usize| probe_number(index) >> if k < UNROLL { 2 } else { 0 };
    let mut rows = Int16Rows::default();
    rows.reshape(PROBE_ROWS, PROBE_DEPTH, 1);
    for row in 0..PROBE_ROWS {
        let integers: [_; PROBE_DEPTH] = std::array::from_fn(|k| number(row * PROBE_DEPTH + k, k) >> row);
        rows.set(row, &integers, 1.0);
    }
    rows.add_terms(Blocks::new(PROBE_DEPTH, PROBE_DEPTH));
    let weight = |index: usize| number(index, index / columns);
    let pairs: Vec<_> = (0..PROBE_DEPTH * columns).step_by(2).map(|at| pair(weight(at), weight(at + 1))).collect();
    let scales = vec![1.0; columns];

    let mut products = vec![[0.0; _]; PROBE_ROWS];
    let product = BlockProduct {
        x: rows.strips(0, PROBE_ROWS),
        weights: WeightBlock::whole(&pairs, &scales),
        target: Target::Set { rows: &mut products, strip: 0 },
        ahead: CacheLines::NONE,
    };
    instructions.add(simd, product);
    products.into_flattened()
}

/// Returns scattered numbers. Every third one is an extreme of the whole number or of a byte.
fn probe_number(index: usize) -> i16 {
    const EXTREMES: [i16; 5] = [i16::MAX, -i16::MAX, -1, 255, 128];
    const SCATTER: usize = 40_503;
    if index.is_multiple_of(3) { EXTREMES[index % EXTREMES.len()] } else { (index * SCATTER) as i16 }
}
