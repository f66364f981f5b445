//! Common prefixes of token sequences.

/// Minimum length of a prefix that is computed once for several sequences. Below it, an additional segment costs more
/// than these tokens.
pub const MIN_SHARED_PREFIX: usize = 16;

/// Returns the length of the common prefix of two sequences.
pub fn common_prefix(a: &[u32], b: &[u32]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Returns the number of tokens that are computed once for both sequences: their common prefix, or 0 if it is too
/// short.
pub fn shared_prefix(a: &[u32], b: &[u32]) -> usize {
    let length = common_prefix(a, b);
    if length >= MIN_SHARED_PREFIX { length } else { 0 }
}
