//! Divides the result of a matmul into tasks: rectangles of panels and strips. Their shape changes no bit.

use std::ops::Range;

/// The sums of a task and two chunks of its rows fit the 2 MiB of the L2 cache.
const MAX_TASK_PANELS: usize = 16;
const MAX_TASK_STRIPS: usize = 12;
/// Rows of at most half of that cache stay in it. Wide tasks then gain nothing, and make threads wait for the last one.
const MAX_CACHED_BLOCKS: usize = 512;
const SMALL_TASK_STRIPS: usize = 4;
/// Approximate time to read a block from outside the L2 cache, as a number of products of blocks.
const READ_COST: usize = 4;

/// The size of a matmul.
#[derive(Debug, Clone, Copy)]
pub(super) struct MatmulSize {
    pub(super) panels: usize,
    pub(super) strips: usize,
    /// The depth in blocks.
    pub(super) blocks: usize,
    /// 2 if the results of two matrices are gated, and otherwise 1.
    pub(super) matrices: usize,
}

/// The division of a matmul's panels and strips into parts whose sizes differ by at most one.
#[derive(Debug, Clone, Copy)]
pub(super) struct TaskGrid {
    size: MatmulSize,
    panel_parts: usize,
    strip_parts: usize,
}

/// The part of a result that one task writes.
pub(super) struct Rectangle<'a, T> {
    pub(super) panels: Range<usize>,
    pub(super) strips: Range<usize>,
    /// Its part of each row of the result.
    pub(super) rows: Vec<&'a mut [T]>,
}

/// Returns true if a number of panels with this depth in blocks stay in the L2 cache.
pub(super) fn are_rows_cached(panels: usize, blocks: usize) -> bool {
    panels * blocks <= MAX_CACHED_BLOCKS
}

// === impl TaskGrid ===

impl TaskGrid {
    /// Gives all threads about the same work, in tasks that fit the cache.
    pub(super) fn new(size: MatmulSize, threads: usize) -> Self {
        let panel_parts = size.panels.div_ceil(MAX_TASK_PANELS).max(1);
        let is_cached = are_rows_cached(size.panels.div_ceil(panel_parts), size.blocks);
        let max_strips = if is_cached { SMALL_TASK_STRIPS } else { MAX_TASK_STRIPS };
        let min_strip_parts = size.strips.div_ceil(max_strips / size.matrices);

        let strip_parts = min_strip_parts.next_multiple_of(threads).min(size.strips);
        let whole_bands = Self { size, panel_parts, strip_parts };
        if panel_parts * min_strip_parts >= threads {
            return whole_bands;
        }

        // Threads would be idle, or would read all rows for a few strips. So the rows are divided too.
        let candidates = (panel_parts..=size.panels).map(|panel_parts| {
            let strip_parts = threads.div_ceil(panel_parts).clamp(min_strip_parts, size.strips);
            Self { size, panel_parts, strip_parts }
        });
        let idle_threads = |grid: &Self| threads.saturating_sub(grid.tasks());
        candidates.min_by_key(|grid| (idle_threads(grid), grid.cost(threads))).unwrap_or(whole_bands)
    }

    fn tasks(self) -> usize {
        self.panel_parts * self.strip_parts
    }

    /// Estimates the time of the busiest thread for each block of the depth.
    fn cost(self, threads: usize) -> usize {
        let panels = self.size.panels.div_ceil(self.panel_parts);
        let strips = self.size.strips.div_ceil(self.strip_parts) * self.size.matrices;
        self.tasks().div_ceil(threads) * (panels * strips + READ_COST * (panels + strips))
    }

    /// Splits a result whose rows are `stride` elements apart. A panel has `side` of its rows, and a strip has `side` of
    /// its columns.
    pub(super) fn split<T>(self, result: &mut [T], stride: usize, side: usize) -> Vec<Rectangle<'_, T>> {
        let mut rectangles = Vec::with_capacity(self.tasks());
        let mut rows = result.chunks_mut(stride);

        for panels in even_parts(self.size.panels, self.panel_parts) {
            let first = rectangles.len();
            let height = panels.len() * side;
            for strips in even_parts(self.size.strips, self.strip_parts) {
                rectangles.push(Rectangle { panels: panels.clone(), strips, rows: Vec::with_capacity(height) });
            }

            for mut row in rows.by_ref().take(height) {
                for rectangle in &mut rectangles[first..] {
                    let (part, rest) = row.split_at_mut(row.len().min(rectangle.strips.len() * side));
                    rectangle.rows.push(part);
                    row = rest;
                }
            }
        }
        rectangles
    }
}

/// Iterates over a number of ranges that cover `0..len`. Leaves out empty ones.
fn even_parts(len: usize, parts: usize) -> impl Iterator<Item = Range<usize>> {
    (0..parts).map(move |part| len * part / parts..len * (part + 1) / parts).filter(|range| !range.is_empty())
}
