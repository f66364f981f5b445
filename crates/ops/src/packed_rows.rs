//! The input of a matmul, packed in the order in which its kernel reads it.

use std::sync::atomic::{AtomicU64, Ordering};

use collective::Activations;
use rayon::iter::Either;
use rayon::prelude::*;

use crate::bf16::{Bf16Rows, Panel, SIDE};
use crate::matrix::Matrix;
use crate::row_strips::pack_strip;
use crate::tile::STRIP_ROWS;

/// Input of a matmul. It has a buffer for each layout, so that a change of the layout allocates nothing.
#[derive(Debug, Default)]
pub struct PackedRows {
    pub(crate) layout: RowLayout,
    pub(crate) strips: Activations,
    /// A number that no other content of strips has had in this process.
    pub(crate) revision: u64,
    pub(crate) panels: Bf16Rows,
    /// Number of the last rows that weights in int8 multiply in two terms.
    pub two_term_rows: usize,
}

/// The form in which [weights](crate::PackedWeights::row_layout) take their input.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RowLayout {
    /// Strips of rows in f32.
    #[default]
    Strips,
    /// Panels of rows in bf16.
    Panels {
        /// Number of equal parts of a row, each of which is padded.
        parts: usize,
    },
}

/// Rows that are packed together, for writing.
pub(crate) enum RowGroup<'a> {
    Strip(&'a mut [f32]),
    Panel(Panel<'a>),
}

// === impl PackedRows ===

impl PackedRows {
    /// Selects the layout of the rows that are packed from now on.
    pub fn in_layout(&mut self, layout: RowLayout) -> &mut Self {
        self.layout = layout;
        self
    }

    /// Packs the rows of `x`.
    pub fn pack(&mut self, x: &Activations) -> &Self {
        let depth = x.columns();
        let rows = x.values().par_chunks(self.group_len(depth));
        self.groups(x.rows(), depth).zip(rows).for_each(|(group, rows)| group.pack(rows, depth));
        self
    }

    /// Packs the rows of a matrix with any strides.
    pub fn pack_matrix(&mut self, x: Matrix<'_>) -> &Self {
        let [rows, depth] = x.shape;
        let group_rows = self.group_rows();
        self.groups(rows, depth).enumerate().for_each_init(Activations::default, |buffer, (index, group)| {
            let block = x.block(index * group_rows..rows.min((index + 1) * group_rows), 0..depth);
            let [block_rows, _] = block.shape;
            if x.strides == [depth, 1] {
                return group.pack(&block.values[..block_rows * depth], depth);
            }

            let whole_rows = buffer.reshape(block_rows, depth);
            block.copy_to(whole_rows, depth);
            group.pack(whole_rows, depth);
        });
        self
    }

    /// Packs the result of `write` for each row of `x`, which has the same width. The result is not stored anywhere
    /// else.
    pub fn fill(&mut self, x: &Activations, write: &(dyn Fn(&[f32], &mut [f32]) + Sync)) -> &Self {
        let depth = x.columns();
        let rows = x.values().par_chunks(self.group_len(depth));
        self.groups(x.rows(), depth).zip(rows).for_each_init(Activations::default, |buffer, (group, rows)| {
            group.fill(rows.chunks_exact(depth), depth, buffer, write);
        });
        self
    }

    pub(crate) fn rows(&self) -> usize {
        match self.layout {
            RowLayout::Strips => self.strips.rows(),
            RowLayout::Panels { .. } => self.panels.rows,
        }
    }

    /// Returns the number of rows that are packed together.
    pub(crate) fn group_rows(&self) -> usize {
        match self.layout {
            RowLayout::Strips => STRIP_ROWS,
            RowLayout::Panels { .. } => SIDE,
        }
    }

    /// Returns all strips.
    ///
    /// # Panics
    /// If the rows have another depth or layout.
    pub(crate) fn checked_strips(&self, depth: usize) -> &[f32] {
        assert!(self.layout == RowLayout::Strips && self.strips.columns() == depth, "rows that do not fit the weights");
        self.strips.values()
    }

    /// Returns all panels.
    ///
    /// # Panics
    /// If the rows have another layout.
    pub(crate) fn checked_panels(&self) -> &Bf16Rows {
        assert_ne!(self.layout, RowLayout::Strips, "rows that do not fit the weights");
        &self.panels
    }

    /// Returns the number of elements of the rows that are packed together.
    pub(crate) fn group_len(&self, depth: usize) -> usize {
        (self.group_rows() * depth).max(1)
    }

    /// Changes the shape, and returns all strips for writing.
    pub(crate) fn new_strips(&mut self, rows: usize, depth: usize) -> &mut [f32] {
        static NEXT_REVISION: AtomicU64 = AtomicU64::new(1);

        self.revision = NEXT_REVISION.fetch_add(1, Ordering::Relaxed);
        self.strips.reshape(rows, depth)
    }

    /// Changes the shape, and iterates over the groups of rows.
    pub(crate) fn groups(&mut self, rows: usize, depth: usize) -> impl IndexedParallelIterator<Item = RowGroup<'_>> {
        let len = self.group_len(depth);
        match self.layout {
            RowLayout::Strips => Either::Left(self.new_strips(rows, depth).par_chunks_mut(len).map(RowGroup::Strip)),
            RowLayout::Panels { parts } => {
                Either::Right(self.panels.reshape(rows, depth, parts).panels().map(RowGroup::Panel))
            }
        }
    }
}

// === impl RowGroup ===

impl RowGroup<'_> {
    fn pack(self, rows: &[f32], depth: usize) {
        match self {
            Self::Strip(strip) => pack_strip(rows, depth, strip),
            Self::Panel(mut panel) => {
                for (index, row) in rows.chunks_exact(depth).enumerate() {
                    panel.set_row(index, row);
                }
            }
        }
    }

    /// Packs the row that `write` makes of each source. `buffer` holds as few rows as the layout allows.
    pub(crate) fn fill<T>(
        self,
        sources: impl Iterator<Item = T>,
        depth: usize,
        buffer: &mut Activations,
        write: impl Fn(T, &mut [f32]),
    ) {
        match self {
            Self::Strip(strip) => {
                let rows = buffer.reshape(strip.len() / depth, depth);
                for (source, row) in sources.zip(rows.chunks_exact_mut(depth)) {
                    write(source, row);
                }
                pack_strip(rows, depth, strip);
            }
            Self::Panel(mut panel) => {
                let row = buffer.reshape(1, depth);
                for (index, source) in sources.enumerate() {
                    write(source, row);
                    panel.set_row(index, row);
                }
            }
        }
    }
}
