//! The input of a matmul, packed in the order in which its kernel reads it.

use collective::Activations;
use rayon::prelude::*;

use crate::matmul::pack_strip;
use crate::tile::STRIP_ROWS;

/// Input of a matmul.
#[derive(Debug, Default)]
pub struct PackedRows {
    pub(crate) strips: Activations,
}

impl PackedRows {
    /// Packs the rows of `x`.
    pub fn pack(&mut self, x: &Activations) -> &Self {
        self.strips(x).for_each(|(packed, rows)| pack_strip(rows, x.columns(), packed));
        self
    }

    /// Packs the result of `write` for each row of `x`, which has the same width. The result is not stored anywhere
    /// else.
    pub fn fill(&mut self, x: &Activations, write: impl Fn(&[f32], &mut [f32]) + Sync) -> &Self {
        let depth = x.columns();
        self.strips(x).for_each_init(Vec::new, |written, (packed, rows)| {
            written.resize(rows.len(), 0.0);
            rows.chunks_exact(depth).zip(written.chunks_exact_mut(depth)).for_each(|(row, to)| write(row, to));
            pack_strip(written, depth, packed);
        });
        self
    }

    pub(crate) fn rows(&self) -> usize {
        self.strips.rows()
    }

    /// Returns all strips, after checking their depth.
    ///
    /// # Panics
    /// If the rows have another depth.
    pub(crate) fn values_checked(&self, depth: usize) -> &[f32] {
        assert_eq!(self.strips.columns(), depth, "rows that do not fit the weights");
        self.strips.values()
    }

    /// Resizes the buffer to the shape of `x`. Iterates over the strips of both.
    fn strips<'a>(&'a mut self, x: &'a Activations) -> impl IndexedParallelIterator<Item = (&'a mut [f32], &'a [f32])> {
        let strip = (STRIP_ROWS * x.columns()).max(1);
        self.strips.reshape(x.rows(), x.columns()).par_chunks_mut(strip).zip(x.values().par_chunks(strip))
    }
}
