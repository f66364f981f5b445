//! Splits rows over ranks for reduce-scatter and all-gather.

use std::ops::Range;

/// Rows in consecutive slices, one per rank. The first `rows % world_size` slices have one row more than the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowSplit {
    rows: usize,
    world_size: usize,
}

// === impl RowSplit ===

impl RowSplit {
    /// Splits `rows` over `world_size` ranks. A `world_size` of 0 is treated as 1.
    pub fn new(rows: usize, world_size: usize) -> Self {
        Self { rows, world_size: world_size.max(1) }
    }

    /// Returns the total number of rows.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Returns the number of ranks.
    pub fn world_size(&self) -> usize {
        self.world_size
    }

    /// Returns the rows of a rank. The range is empty if there are fewer rows than ranks, or if there is no such rank.
    pub fn range(&self, rank: usize) -> Range<usize> {
        let min_rows = self.rows / self.world_size;
        let longer_slices = self.rows % self.world_size;
        let start = |rank: usize| rank.min(self.world_size) * min_rows + rank.min(longer_slices);
        start(rank)..start(rank + 1)
    }

    /// Returns the length of the longest slice, for allocating buffers.
    pub fn longest(&self) -> usize {
        self.rows.div_ceil(self.world_size)
    }

    /// Returns true if all slices have the same length.
    pub fn is_even(&self) -> bool {
        self.rows.is_multiple_of(self.world_size)
    }
}

#[cfg(test)]
mod tests;
