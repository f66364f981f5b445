//! The innermost loops of the matmul: all panels of a task pass a chunk of one strip of weights.
//!
//! AMX works while the vector units run the code that follows. So these loops prefetch, and finish the results of the
//! previous panel, between the products of blocks.

use architecture::Activation;
use collective::LINE_BYTES;

use super::accumulator::{Accumulator, Reused};
use super::blocks::{Block, SIDE, Sums, copy_first, round};
use crate::activation::activate_inline;
use crate::prefetch::Prefetcher;
use crate::vectorised;

/// A chunk of a strip takes 32 of the 48 KiB of the L1 cache.
pub(super) const MAX_CHUNK_BLOCKS: usize = 16;
/// Number of lines of the next panel's sums that are prefetched for each block, which gains a tenth.
const SUM_LINES: usize = size_of::<Sums>() / LINE_BYTES / MAX_CHUNK_BLOCKS;

/// The product of all panels of a task with a chunk of one strip.
pub(super) struct Pass<'a> {
    /// The rows from the chunk of the first panel on.
    pub(super) rows: &'a [Block],
    pub(super) panel_blocks: usize,
    pub(super) columns: &'a [Block],
    /// The sums of the leaf for each panel.
    pub(super) sums: &'a mut [Sums],
    /// False for the first chunk of a leaf.
    pub(super) adds: bool,
    /// The columns of the next pass.
    pub(super) next_columns: Prefetcher,
    /// This pass's share of the next chunk of the first panel.
    pub(super) next_rows: Prefetcher,
    /// Number of lines of that share that are prefetched for each block.
    pub(super) row_lines: usize,
    /// Number of the strip within the task.
    pub(super) strip: usize,
}

#[repr(align(64))]
struct AlignedSums(Sums);

// === impl Pass ===

// `waiting` is `[slot][row]`.
impl Pass<'_> {
    /// Keeps the results as the sums of the leaf.
    #[inline(never)]
    pub(super) fn keep(&mut self, accumulator: &mut Accumulator) {
        for panel in 0..self.sums.len() {
            let mut next_sums = Prefetcher::at(self.sums, panel + 1);
            self.multiply_panel(accumulator, panel, || next_sums.fetch_near(SUM_LINES));
            accumulator.store(&mut self.sums[panel]);
        }
    }

    /// Adds the results to the waiting sums. The first slot receives the total.
    pub(super) fn merge(&mut self, accumulator: &mut Accumulator, waiting: &mut [[f32; SIDE]]) {
        let rows = self.sums.len() * SIDE;
        vectorised!(self.for_each_row(
            accumulator,
            #[inline(always)]
            |row, sums| waiting[row] = add_slots(sums, waiting, row, rows)
        ));
    }

    /// Writes that total to a strip of the output.
    pub(super) fn write(&mut self, accumulator: &mut Accumulator, waiting: &[[f32; SIDE]], to: &mut [&mut [f32]]) {
        let strip = self.strip;
        let rows = self.sums.len() * SIDE;
        vectorised!(self.for_each_row(
            accumulator,
            #[inline(always)]
            |row, sums| {
                if let Some(later) = to.get(row + SIDE) {
                    Prefetcher::at(later, strip * SIDE).fetch(2);
                }
                if let Some(to) = to.get_mut(row) {
                    copy_first::<_, SIDE>(&mut to[strip * SIDE..], &add_slots(sums, waiting, row, rows));
                }
            }
        ));
    }

    /// Multiplies the results with the activations of `gates`, and rounds them to a block of each panel.
    pub(super) fn gate(
        &mut self,
        accumulator: &mut Accumulator,
        activation: Activation,
        gates: &[[f32; SIDE]],
        to: &mut [&mut [Block]],
    ) {
        let strip = self.strip;
        vectorised!(self.for_each_row(
            accumulator,
            #[inline(always)]
            |row, up| {
                Prefetcher::at(gates, row + SIDE).fetch(2);
                let mut gated = gates[row];
                activate_inline(activation, &mut gated, &up);
                to[row / SIDE][strip][row % SIDE] = round(&gated);
            }
        ));
    }

    /// Passes each row of the results to `finish`, while AMX multiplies the next panel.
    #[inline(always)]
    fn for_each_row(&mut self, accumulator: &mut Accumulator, mut finish: impl FnMut(usize, [f32; SIDE])) {
        let AlignedSums(results) = &mut AlignedSums(Sums::default());
        let rows_per_block = SIDE.div_ceil(self.columns.len());
        let mut unfinished = 0..0;

        for panel in 0..self.sums.len() {
            let mut next_sums = Prefetcher::at(self.sums, panel + 1);
            self.multiply_panel(
                accumulator,
                panel,
                #[inline(always)]
                || {
                    if self.adds {
                        next_sums.fetch_near(SUM_LINES);
                    }
                    for row in unfinished.by_ref().take(rows_per_block) {
                        finish(row, results[row % SIDE]);
                    }
                },
            );
            accumulator.store(results);
            unfinished = panel * SIDE..(panel + 1) * SIDE;
        }
        for row in unfinished {
            finish(row, results[row % SIDE]);
        }
    }

    /// Leaves the results of a panel in `accumulator`. Calls `meanwhile` after each block.
    #[inline(always)]
    fn multiply_panel(&self, accumulator: &mut Accumulator, panel: usize, mut meanwhile: impl FnMut()) {
        let column_lines = SIDE.div_ceil(self.sums.len());
        let mut next_columns = self.next_columns.skip(panel * column_lines * self.columns.len());
        let row_lines = self.row_lines;
        let mut next_rows = self.next_rows.skip(panel * self.panel_blocks * SIDE);

        accumulator.begin(self.adds.then_some(&self.sums[panel]));
        for (rows, columns) in self.rows[panel * self.panel_blocks..].iter().zip(self.columns) {
            accumulator.add(rows, columns, Reused::Columns);
            next_columns.fetch(column_lines);
            next_rows.fetch(row_lines);
            meanwhile();
        }
    }
}

/// Adds a row of each slot to `sums`, from the last slot to the first.
#[inline(always)]
fn add_slots(mut sums: [f32; SIDE], mut waiting: &[[f32; SIDE]], row: usize, rows: usize) -> [f32; SIDE] {
    while let Some(start) = waiting.len().checked_sub(rows) {
        for (sum, earlier) in sums.iter_mut().zip(&waiting[start + row]) {
            *sum += earlier;
        }
        waiting = &waiting[..start];
    }
    sums
}
