//! The Walsh-Hadamard transform of blocks of the depth, which is padded with zeros to whole chunks.
//!
//! Its stages replace two numbers by their sum and their difference, at the distances 1, 2, 4 and so on, in this order.

use std::ops::Range;

use pulp::Simd;
use pulp::bytemuck::cast;

use crate::int16::CHUNK_LEN;
use crate::tile::{STRIP_ROWS, UNROLL};

/// Maximum length of a block. A change of it changes the bits of scores, so `INT8_VERSION` must grow too.
const MAX_BLOCK_LEN: usize = 512;
/// Number of elements in two chunks of a strip.
const PAIR_LEN: usize = 2 * CHUNK_LEN;

/// Iterates over the blocks of a padded depth. Each is the longest power of two that fits, so 576 has 512 and 64.
#[inline(always)]
pub(super) fn blocks(depth: usize) -> impl Iterator<Item = Range<usize>> {
    let block_at = move |start: usize| Some(start..start + MAX_BLOCK_LEN.min(1 << (depth - start).checked_ilog2()?));
    std::iter::successors(block_at(0), move |block| block_at(block.end))
}

/// Returns the factors of the weights before their rotation.
pub fn weight_factors(balance: &[f32]) -> Vec<f32> {
    normalized(balance.iter().copied())
}

/// Returns the factors of the inputs before their rotation.
pub fn input_factors(balance: &[f32]) -> Vec<f32> {
    normalized(balance.iter().map(|factor| 1.0 / factor))
}

/// Pads factors, and divides each by the square root of its block's length. Rotating after them keeps dot products.
fn normalized(factors: impl Iterator<Item = f32>) -> Vec<f32> {
    let mut factors: Vec<f32> = factors.collect();
    factors.resize(factors.len().next_multiple_of(UNROLL), 0.0);
    for block in blocks(factors.len()) {
        let growth = (block.len() as f32).sqrt();
        factors[block].iter_mut().for_each(|factor| *factor /= growth);
    }
    factors
}

/// Balances and rotates a strip of rows.
#[inline(always)]
pub(super) fn rotate_rows<S: Simd>(simd: S, strip: &[[f32; CHUNK_LEN]], factors: &[f32], to: &mut [[f32; CHUNK_LEN]]) {
    let (pairs, last) = strip.as_chunks::<2>();
    let (pair_factors, last_factors) = factors.as_chunks::<{ 2 * UNROLL }>();
    let (to_pairs, to_last) = to.as_chunks_mut::<2>();
    for block in blocks(pairs.len() * 2 * UNROLL) {
        let range = block.start / (2 * UNROLL)..block.end / (2 * UNROLL);
        let block = &mut to_pairs[range.clone()];
        for (to, (pair, factors)) in block.iter_mut().zip(pairs[range.clone()].iter().zip(&pair_factors[range])) {
            *to = cast(rotate_pair(simd, cast(*pair), factors));
        }
        // the next stage is within a pair, whose chunks may share a vector
        for pair in &mut *block {
            let partners: [f32; PAIR_LEN] = cast([pair[1], pair[0]]);
            for (index, x) in S::as_mut_simd_f32s(pair.as_flattened_mut()).0.iter_mut().enumerate() {
                let signs = S::as_simd_f32s(&const { signs(CHUNK_LEN) }).0[index];
                *x = simd.mul_add_f32s(*x, signs, S::as_simd_f32s(&partners).0[index]);
            }
        }

        let (vectors, _) = S::as_mut_simd_f32s(block.as_flattened_mut().as_flattened_mut());
        rotate_between(
            vectors,
            PAIR_LEN / S::F32_LANES,
            #[inline(always)]
            |a, b| [simd.add_f32s(a, b), simd.sub_f32s(a, b)],
        );
    }

    // a last chunk is a block of its own
    if let ([chunk], [to]) = (last, to_last) {
        let factors = std::array::from_fn(|index| last_factors[index % UNROLL]);
        let [rotated, _] = cast(rotate_pair(simd, cast([*chunk, [0.0; CHUNK_LEN]]), &factors));
        *to = rotated;
    }
}

/// Balances two chunks, which fill whole vectors of any width, and runs the stages within each.
///
/// A stage adds each number's partner to it, or to its negation. Left to itself, the compiler would use scatters.
#[inline(always)]
fn rotate_pair<S: Simd>(simd: S, mut pair: [f32; PAIR_LEN], factors: &[f32; 2 * UNROLL]) -> [f32; PAIR_LEN] {
    const SIGNS: [[f32; PAIR_LEN]; 2] = [signs(1), signs(2)];
    let [first_signs, second_signs] = &SIGNS;

    let [first_factors, second_factors]: [[f32; UNROLL]; 2] = cast(*factors);
    let spread: [f32; PAIR_LEN] = cast([[first_factors; STRIP_ROWS], [second_factors; STRIP_ROWS]]);
    for (index, x) in S::as_mut_simd_f32s(&mut pair).0.iter_mut().enumerate() {
        *x = simd.mul_f32s(*x, S::as_simd_f32s(&spread).0[index]);
        let partners = cast(simd.swap_re_im_c32s(cast(*x)));
        *x = simd.mul_add_f32s(*x, S::as_simd_f32s(first_signs).0[index], partners);
        let partners = cast(simd.swap_re_im_c64s(cast(*x)));
        *x = simd.mul_add_f32s(*x, S::as_simd_f32s(second_signs).0[index], partners);
    }
    pair
}

/// Returns 1 for the numbers that a stage replaces by a sum, and -1 for the others.
const fn signs(distance: usize) -> [f32; PAIR_LEN] {
    let mut signs = [1.0; PAIR_LEN];
    let mut index = 0;
    while index < PAIR_LEN {
        if index / distance % 2 == 1 {
            signs[index] = -1.0;
        }
        index += 1;
    }
    signs
}

/// Runs all stages of a block of weights, `[depth][COLUMNS]`.
#[inline(always)]
pub(super) fn rotate_columns<const COLUMNS: usize>(block: &mut [[f32; COLUMNS]]) {
    rotate_between(
        block,
        1,
        #[inline(always)]
        |a, b| {
            let mut results = [a, a];
            for lane in 0..COLUMNS {
                results[0][lane] += b[lane];
                results[1][lane] -= b[lane];
            }
            results
        },
    );
}

/// Runs the stages between the vectors of a block from a distance on, two stages in each pass over it. `butterfly`
/// returns the sum and the difference.
#[inline(always)]
fn rotate_between<T: Copy>(block: &mut [T], mut distance: usize, butterfly: impl Fn(T, T) -> [T; 2]) {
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
