//! A Bloom filter for hashes of n-grams. All bits of a hash are in the same word of memory, so that each lookup reads
//! memory once.

/// The filter. It finds all hashes that it contains, and wrongly about one in two thousand others.
#[derive(Debug)]
pub(crate) struct BloomFilter {
    blocks: Vec<u64>,
}

/// Number of bits for each hash.
const BITS_PER_HASH: u32 = 5;
/// Number of hashes for each word of memory.
const HASHES_PER_BLOCK: usize = 2;
/// Number of blocks that are fetched together.
const PREFETCHED_BLOCKS: usize = 256;

// === impl BloomFilter ===

impl BloomFilter {
    /// Creates a filter that contains these hashes.
    pub(crate) fn new(hashes: &[u64]) -> Self {
        let mut filter = Self { blocks: vec![0; hashes.len().div_ceil(HASHES_PER_BLOCK).max(1)] };
        for hash in hashes {
            let block = filter.block(*hash);
            filter.blocks[block] |= bits(*hash);
        }
        filter
    }

    /// Appends the indices of the hashes that may be in the filter to `found`. Many blocks are fetched before the first
    /// is tested, so that the processor waits for all of them at once.
    pub(crate) fn find(&self, mut hashes: impl Iterator<Item = u64>, found: &mut Vec<usize>) {
        let mut fetched = [(0, 0); PREFETCHED_BLOCKS];
        let mut offset = 0;
        loop {
            let mut count = 0;
            for (slot, hash) in fetched.iter_mut().zip(hashes.by_ref()) {
                *slot = (hash, self.blocks[self.block(hash)]);
                count += 1;
            }

            let may_hold = |(hash, block): (u64, u64)| block & bits(hash) == bits(hash);
            found.extend((0..count).filter(|index| may_hold(fetched[*index])).map(|index| offset + index));
            if count < PREFETCHED_BLOCKS {
                return;
            }
            offset += count;
        }
    }

    /// Returns the index of a hash's block, which depends on its high bits.
    fn block(&self, hash: u64) -> usize {
        ((u128::from(hash) * self.blocks.len() as u128) >> 64) as usize
    }
}

/// Returns the bits of a hash in its block, which depend on its low bits.
fn bits(hash: u64) -> u64 {
    (0..BITS_PER_HASH).fold(0, |bits, bit| bits | 1 << ((hash >> (6 * bit)) & 63))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_filter_finds_all_members_with_few_false_positives() {
        let mut rng = fastrand::Rng::with_seed(1);
        let hashes: Vec<u64> = (0..100_000).map(|_| rng.u64(..)).collect();
        let find = |filter: &BloomFilter, hashes: &[u64]| {
            let mut found = Vec::new();
            filter.find(hashes.iter().copied(), &mut found);
            found
        };

        let filter = BloomFilter::new(&hashes);
        assert!(find(&filter, &hashes).into_iter().eq(0..hashes.len()));

        let others: Vec<u64> = (0..1_000_000).map(|_| rng.u64(..)).collect();
        let false_positives = find(&filter, &others).len();
        assert!(false_positives < 1_000, "{false_positives} of a million");
        assert_eq!(find(&BloomFilter::new(&[]), &others).len(), 0);
    }
}
