//! Stateless random numbers: a hash of a seed and a counter. kernels/rows.h has the same function, and other programs
//! can generate the same weights.

/// The increment of SplitMix64's state for each number.
const INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;

/// Returns a number in 0 .. 1 with 24 random bits. Uses the output function of SplitMix64 (Steele, Lea, Flood 2014) on
/// a counter.
pub(crate) fn uniform(seed: u64, counter: u64) -> f32 {
    (random_bits(seed, counter) >> 40) as f32 / 16_777_216.0
}

/// Returns 64 random bits.
pub fn random_bits(seed: u64, counter: u64) -> u64 {
    let mut x = skip(seed, counter + 1);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Returns the seed whose numbers are those of `seed` without the first `count`.
pub(crate) fn skip(seed: u64, count: u64) -> u64 {
    seed.wrapping_add(count.wrapping_mul(INCREMENT))
}

/// Returns the seed of a tensor: the 64-bit FNV-1a hash of its name.
#[cfg(feature = "trial")]
pub(crate) fn tensor_seed(name: &str) -> u64 {
    name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}
