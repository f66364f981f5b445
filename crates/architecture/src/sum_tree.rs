//! The tree in which projections that are split by input are added up along their depth.
//!
//! The depth has [`LEAVES`] equal parts. Their sums are added pairwise: (0 + 1) + (2 + 3), and so on. A rank computes a
//! subtree, and the all-reduce adds the ranks in the same way. So 1, 2, 4 and 8 ranks compute the same bits
//! (docs/design/numerics.md).

use crate::{MatrixSlice, ModelShard};

const LEAVES: usize = 8;
/// The depth of a leaf is a multiple of this, because the matmul reads its input in groups of four columns.
const COLUMN_GROUP: usize = 4;

// === impl ModelShard ===

impl ModelShard {
    /// Returns the number of leaves that this rank adds up for a projection that is split by input. None if the ranks or
    /// the depth do not divide the tree evenly. The projection is then added up in order.
    pub fn leaves(&self, projection: &MatrixSlice) -> Option<usize> {
        let [_, depth] = projection.shape;
        let is_even = LEAVES.is_multiple_of(self.world_size) && depth.is_multiple_of(LEAVES * COLUMN_GROUP);
        is_even.then(|| LEAVES / self.world_size)
    }

    /// Returns true if the replica adds up all projections in the tree, so that its scores have the same bits as
    /// those of a single rank.
    pub fn sums_in_tree(&self) -> bool {
        (0..self.config.layers.len()).all(|number| {
            let layer = self.layer(number);
            [layer.output, layer.down].iter().all(|projection| self.leaves(projection).is_some())
        })
    }
}
