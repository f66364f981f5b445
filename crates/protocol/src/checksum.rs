//! Checksums of values that must be the same on all ranks of a replica. They reveal an error on a single rank.
//!
//! The checksum of a conversation covers its token ids and embedded rows, from first to last, followed by the pooled row:
//! the hidden state that the head reads.

/// Number of independent folds of a row, which the processor can compute in parallel.
const LANES: usize = 4;

/// Folds a word into a checksum with the 64-bit FxHash of Firefox and rustc.
///
/// For a fixed checksum this is a bijection of the word, and the other way round. So two sequences that differ in
/// exactly one word have different checksums.
pub const fn fold(checksum: u64, word: u64) -> u64 {
    (checksum.rotate_left(5) ^ word).wrapping_mul(0x517c_c1b7_2722_0a95)
}

/// Returns a checksum of a token id and the bits of its embedded row.
pub fn embedded_row_checksum(token: u32, row: &[f32]) -> u64 {
    let mut lanes: [u64; LANES] = [1, 2, 3, 4];
    let (chunks, rest) = row.as_chunks::<{ 2 * LANES }>();

    for chunk in chunks {
        for (lane, pair) in lanes.iter_mut().zip(chunk.as_chunks::<2>().0) {
            *lane = fold(*lane, u64::from(pair[0].to_bits()) << 32 | u64::from(pair[1].to_bits()));
        }
    }
    for (index, value) in rest.iter().enumerate() {
        lanes[index % LANES] = fold(lanes[index % LANES], u64::from(value.to_bits()));
    }

    lanes.into_iter().fold(u64::from(token), fold)
}

#[cfg(test)]
mod tests;
