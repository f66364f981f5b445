//! The blocks of a depth, which each have a scale.

use std::ops::Range;

use crate::tile::UNROLL;

/// Maximum length of a block. Longer blocks are faster and less precise. A change of it changes the bits of scores, so
/// `INT16_VERSION` must grow too.
pub(crate) const MAX_BLOCK_LEN: usize = 512;

/// The division of a depth into blocks. No block crosses a leaf, so any number of ranks has the same blocks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Blocks {
    pub(super) depth: usize,
    leaf_depth: usize,
    /// Length of all blocks but the last of a leaf, a multiple of [`UNROLL`].
    pub(crate) len: usize,
}

// === impl Blocks ===

impl Blocks {
    /// Divides each leaf into as few blocks as possible, of about the same length.
    pub(crate) fn new(depth: usize, leaf_depth: usize) -> Self {
        let per_leaf = leaf_depth.div_ceil(MAX_BLOCK_LEN);
        Self { depth, leaf_depth, len: leaf_depth.div_ceil(per_leaf).next_multiple_of(UNROLL) }
    }

    pub(super) fn count(self) -> usize {
        self.depth / self.leaf_depth * self.leaf_depth.div_ceil(self.len)
    }

    /// Returns the part of the depth that a block covers.
    pub(super) fn range(self, block: usize) -> Range<usize> {
        let per_leaf = self.leaf_depth.div_ceil(self.len);
        let leaf_start = block / per_leaf * self.leaf_depth;
        let start = leaf_start + block % per_leaf * self.len;
        start..(start + self.len).min(leaf_start + self.leaf_depth)
    }
}

/// Returns the chunks of [`UNROLL`] numbers that hold a block. The last chunk of the depth is padded with zeros.
#[inline(always)]
pub(super) fn chunks_of(block: &Range<usize>) -> Range<usize> {
    block.start / UNROLL..block.end.div_ceil(UNROLL)
}

/// Returns the number of bytes of weights `[depth, width]` with their scales.
pub fn int16_bytes(depth: usize, width: usize, leaves: usize) -> usize {
    let scales = Blocks::new(depth, depth / leaves).count();
    width * (depth * size_of::<i16>() + scales * size_of::<f32>())
}
