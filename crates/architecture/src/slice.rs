//! Slices of stored tensors.

use std::ops::Range;

/// A rank's rows and columns of a stored matrix [out, in].
#[derive(Debug, Clone)]
pub struct MatrixSlice {
    /// Name of the tensor in transformers.
    pub name: String,
    /// Shape of the stored matrix.
    pub shape: [usize; 2],
    /// Rows of the slice.
    pub rows: Rows,
    /// Columns of the slice.
    pub columns: Range<usize>,
}

/// Rows of a stored matrix: runs of consecutive rows at equal distances.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Rows {
    first: usize,
    /// Number of rows in a run.
    run: usize,
    /// Distance between the first rows of two runs.
    stride: usize,
    runs: usize,
}

/// A rank's part of a stored vector.
#[derive(Debug, Clone)]
pub struct VectorSlice {
    /// Name of the tensor in transformers.
    pub name: String,
    /// Length of the stored vector.
    pub len: usize,
    /// Elements of the slice.
    pub range: Range<usize>,
}

// === impl MatrixSlice ===

impl MatrixSlice {
    /// Returns the number of elements in the slice.
    pub fn elements(&self) -> usize {
        self.rows.count() * self.columns.len()
    }
}

// === impl Rows ===

impl Rows {
    /// Creates `runs` runs of `run` rows. The first one starts at `first`, each other one `stride` rows after the one
    /// before.
    pub fn strided(first: usize, run: usize, stride: usize, runs: usize) -> Self {
        Self { first, run, stride, runs }
    }

    /// Returns the number of rows.
    pub fn count(&self) -> usize {
        self.run * self.runs
    }

    /// Splits the rows into ranges of at most `max_rows` consecutive rows. Each comes with its offset: the number of rows
    /// before it.
    pub fn pieces(&self, max_rows: usize) -> impl Iterator<Item = (Range<usize>, usize)> {
        let Self { first, run, stride, runs } = *self;
        (0..runs).flat_map(move |run_index| {
            let run_start = first + run_index * stride;
            (0..run).step_by(max_rows.max(1)).map(move |start| {
                let end = run.min(start.saturating_add(max_rows));
                (run_start + start..run_start + end, run_index * run + start)
            })
        })
    }
}

impl From<Range<usize>> for Rows {
    fn from(rows: Range<usize>) -> Self {
        Self { first: rows.start, run: rows.len(), stride: rows.len(), runs: 1 }
    }
}

// === impl VectorSlice ===

impl VectorSlice {
    /// Creates a slice of all elements.
    pub fn whole(name: impl Into<String>, len: usize) -> Self {
        Self { name: name.into(), len, range: 0..len }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_split_into_pieces_of_consecutive_rows() {
        let pieces = |rows: Rows, max_rows| rows.pieces(max_rows).collect::<Vec<_>>();
        assert_eq!(pieces((3..8).into(), 2), [(3..5, 0), (5..7, 2), (7..8, 4)]);
        assert_eq!(pieces((3..8).into(), usize::MAX / 2), [(3..8, 0)]);
        let strided = Rows::strided(4, 3, 10, 2);
        assert_eq!((strided.count(), pieces(strided, 2)), (6, vec![(4..6, 0), (6..7, 2), (14..16, 3), (16..17, 5)]));
        assert_eq!(pieces((3..3).into(), 2), []);
    }
}
