//! Common prefixes of token sequences, and the pages in which replicas keep them.

use crate::checksum::fold;

/// Number of tokens in a page of the prefix cache. Pages begin at multiples of it.
pub const PAGE_TOKENS: usize = 64;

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

/// Returns the digest of no tokens, for the adapter with this number; 0 is the model itself.
pub const fn empty_prefix_digest(adapter: usize) -> u64 {
    fold(u64::MAX, adapter as u64)
}

/// Returns the digest of a sequence up to the end of each whole page, after tokens with the digest `before`.
///
/// Digests reveal mistakes. Collisions can be constructed, so equal digests do not prove equal tokens.
pub fn page_digests(before: u64, tokens: &[u32]) -> impl Iterator<Item = u64> {
    tokens.chunks_exact(PAGE_TOKENS).scan(before, |digest, page| {
        *digest = page.iter().fold(*digest, |digest, &token| fold(digest, u64::from(token)));
        Some(*digest)
    })
}
