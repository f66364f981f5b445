//! The own terms and the peaks that [Winograd's inner product](super::winograd) needs of its operands.

use super::blocks::MAX_BLOCK_LEN;
use crate::tile::{STRIP_ROWS, UNROLL};

/// Number of chunks in a turn of the tile's loop. The first two take Winograd's product.
pub(super) const TURN_CHUNKS: usize = 3;

/// The [`peak`] of each chunk of a block, or 0 if the chunk takes the plain product.
pub(super) type Peaks = [u8; MAX_BLOCK_LEN / UNROLL];

/// The own terms and the peaks of one block in a strip of rows.
#[derive(Clone)]
pub(super) struct RowTerms {
    pub(super) own_terms: [i32; STRIP_ROWS],
    pub(super) peaks: Peaks,
}

impl RowTerms {
    #[inline(always)]
    pub(super) fn of(chunks: &[[i16; STRIP_ROWS * UNROLL]]) -> Self {
        let mut peaks: Peaks = [0; _];
        let mut sums = [0_i32; STRIP_ROWS * UNROLL];
        for (turn, peaks) in chunks.as_chunks::<TURN_CHUNKS>().0.iter().zip(peaks.as_chunks_mut::<TURN_CHUNKS>().0) {
            for (chunk, chunk_peak) in turn[..2].iter().zip(peaks) {
                *chunk_peak = peak(chunk);
                // `k ^ 2` is the same place in the row's other pair; only the sums of the first pair are used
                for k in 0..STRIP_ROWS * UNROLL {
                    sums[k] = sums[k].wrapping_add(i32::from(chunk[k]) * i32::from(chunk[k ^ 2]));
                }
            }
        }
        Self { own_terms: std::array::from_fn(|row| sums[row * UNROLL].wrapping_add(sums[row * UNROLL + 1])), peaks }
    }
}

/// Returns the largest magnitude divided by 128, and at most 255. If two peaks add up to less than 255, the sum of any
/// two of their numbers fits 16 bits.
#[inline(always)]
pub(super) fn peak(numbers: &[i16]) -> u8 {
    let largest = numbers.iter().fold(0, |largest, number| number.unsigned_abs().max(largest));
    // `min` would compile to a branch
    (largest / 128 - largest / 32_768) as u8
}
