//! The simulated ranks' computation: a pure function of a sequence's tokens, so that mixed-up results are noticed.

use crate::random::SeededRandom;

/// A token that makes the score of its conversation NaN.
pub(crate) const POISON_TOKEN: u32 = 666;
pub(crate) const VOCAB: u32 = 50_000;

/// Returns a rank's logit and checksum of a sequence.
pub(crate) fn partial(tokens: &[u32], generation: u64, rank: usize) -> (f32, u64) {
    let mix = |hash: u64, token: &u32| (hash ^ u64::from(*token)).wrapping_mul(0x0100_0000_01b3).rotate_left(23);
    let checksum = SeededRandom::new(tokens.iter().fold(generation, mix)).next();

    let logit = ((checksum >> (16 * rank)) & 0xffff) as f32 / 777.0 - 40.0;
    (if tokens.contains(&POISON_TOKEN) { f32::NAN } else { logit }, checksum)
}

/// Returns the score of a sequence.
pub(crate) fn score(tokens: &[u32], generation: u64, ranks: usize) -> f32 {
    (0..ranks).fold(0.0, |sum, rank| sum + partial(tokens, generation, rank).0)
}
