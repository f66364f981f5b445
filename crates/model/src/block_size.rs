//! The number of rows that a CPU passes through a layer at a time.
//!
//! Ranks add up whole blocks, and may be of two releases during an upgrade. So the blocks of several ranks cannot
//! change, unless the fingerprint changes too.

use batch::BlockSize;

use crate::compute::Arithmetic;

const MAX_ROWS: usize = 512;
const MAX_INTERMEDIATE_VALUES: usize = 4 << 20;
/// With AMX, reading the weights takes as long as multiplying them with about 150 rows. So blocks are as large as
/// possible. They consist of whole panels, because a part of one takes as long.
const BF16_BLOCKS: BlockSize = BlockSize { max_rows: MAX_ROWS, unit: 32 };

/// Returns the size for a rank whose MLP has `intermediate` columns.
pub(crate) fn block_size(arithmetic: Arithmetic, intermediate: usize, world_size: usize) -> BlockSize {
    if arithmetic == Arithmetic::Bf16 {
        return BF16_BLOCKS;
    }

    // few enough rows that the MLP's activations stay in the cache, many enough that the matmul runs at full speed
    let min_rows = if world_size == 1 { 192 } else { 64 };
    BlockSize::up_to((MAX_INTERMEDIATE_VALUES / (2 * intermediate)).clamp(min_rows, MAX_ROWS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_ranks_of_the_27b_have_the_blocks_of_every_release() {
        let lengths = |arithmetic, tokens| {
            block_size(arithmetic, 18_432, 2).split(tokens).map(|rows| rows.len()).collect::<Vec<_>>()
        };
        assert_eq!(lengths(Arithmetic::Float, 227), [75, 76, 76]);
        assert_eq!(lengths(Arithmetic::FullInt16, 226), [113, 113]);
        assert_eq!(lengths(Arithmetic::Bf16, 1), [1]);
        assert_eq!(lengths(Arithmetic::Bf16, 512), [512]);
        assert_eq!(lengths(Arithmetic::Bf16, 513), [256, 257]);
        assert_eq!(lengths(Arithmetic::Bf16, 1400), [448, 480, 472]);
    }
}
