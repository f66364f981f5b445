//! The Walsh-Hadamard transform of blocks of the depth, which is padded with zeros to whole chunks.
//!
//! Its stages replace two numbers by their sum and their difference, at the distances 1, 2, 4 and so on, in this order.

use std::ops::Range;

use crate::tile::UNROLL;

/// Maximum length of a block. A change of it changes the bits of scores, so `INT8_VERSION` must grow too.
const MAX_BLOCK_LEN: usize = 512;

/// Iterates over the blocks of a padded depth. Each is the longest power of two that fits, so 576 has 512 and 64.
#[inline(always)]
pub(super) fn blocks(depth: usize) -> impl Iterator<Item = Range<usize>> {
    let block_at = move |start: usize| Some(start..start + MAX_BLOCK_LEN.min(1 << (depth - start).checked_ilog2()?));
    std::iter::successors(block_at(0), move |block| block_at(block.end))
}

/// Pads factors, and divides each by the square root of its block's length. Rotating after them keeps dot products.
pub(super) fn normalized(factors: impl Iterator<Item = f32>) -> Vec<f32> {
    let mut factors: Vec<f32> = factors.collect();
    factors.resize(factors.len().next_multiple_of(UNROLL), 0.0);
    for block in blocks(factors.len()) {
        let growth = (block.len() as f32).sqrt();
        factors[block].iter_mut().for_each(|factor| *factor /= growth);
    }
    factors
}

/// Runs the stages within a chunk.
#[inline(always)]
pub(super) fn rotate_within([a, b, c, d]: [f32; UNROLL]) -> [f32; UNROLL] {
    let [a, b, c, d] = [a + b, a - b, c + d, c - d];
    [a + c, b + d, a - c, b - d]
}

/// Runs the stages between the vectors of a block, two stages in each pass over it.
#[inline(always)]
pub(super) fn rotate_between<const LANES: usize>(block: &mut [[f32; LANES]]) {
    let mut distance = 1;
    while 4 * distance <= block.len() {
        for group in block.chunks_exact_mut(4 * distance) {
            let (low, high) = group.split_at_mut(2 * distance);
            for ((a, b), (c, d)) in pairs(low).zip(pairs(high)) {
                let [low_sum, low_difference] = butterfly(*a, *b);
                let [high_sum, high_difference] = butterfly(*c, *d);
                [*a, *c] = butterfly(low_sum, high_sum);
                [*b, *d] = butterfly(low_difference, high_difference);
            }
        }
        distance *= 4;
    }

    if distance < block.len() {
        for (a, b) in pairs(block) {
            [*a, *b] = butterfly(*a, *b);
        }
    }
}

/// Iterates over both halves side by side.
#[inline(always)]
fn pairs<T>(vectors: &mut [T]) -> impl Iterator<Item = (&mut T, &mut T)> {
    let (low, high) = vectors.split_at_mut(vectors.len() / 2);
    low.iter_mut().zip(high)
}

#[inline(always)]
fn butterfly<const LANES: usize>(a: [f32; LANES], b: [f32; LANES]) -> [[f32; LANES]; 2] {
    let mut results = [a, a];
    for lane in 0..LANES {
        results[0][lane] += b[lane];
        results[1][lane] -= b[lane];
    }
    results
}
