//! Matrices in f32 with any strides, as inputs of the matmul. Training multiplies them also in transposed form.

use std::ops::Range;

/// A matrix within a slice.
#[derive(Debug, Clone, Copy)]
pub struct Matrix<'a, T = f32> {
    /// The numbers, from the first element on.
    pub values: &'a [T],
    /// The numbers of rows and of columns.
    pub shape: [usize; 2],
    /// The distances between two rows and between two columns.
    pub strides: [usize; 2],
}

/// Number of columns that are transposed together: a cache line of the target.
const TRANSPOSED_COLUMNS: usize = 16;

impl<'a, T: Copy> Matrix<'a, T> {
    /// Views whole rows with this number of columns.
    pub fn new(values: &'a [T], columns: usize) -> Self {
        Self { values, shape: [values.len() / columns, columns], strides: [columns, 1] }
    }

    /// Returns the transposed matrix.
    #[must_use]
    pub fn transposed(self) -> Self {
        let [rows, columns] = self.shape;
        let [row_stride, column_stride] = self.strides;
        Self { values: self.values, shape: [columns, rows], strides: [column_stride, row_stride] }
    }

    /// Returns some of its rows and columns.
    #[must_use]
    pub fn block(self, rows: Range<usize>, columns: Range<usize>) -> Self {
        let start = rows.start * self.strides[0] + columns.start * self.strides[1];
        Self { values: &self.values[start..], shape: [rows.len(), columns.len()], strides: self.strides }
    }

    /// Copies the matrix to rows that are `width` apart.
    pub fn copy_to(self, to: &mut [T], width: usize) {
        let [rows, columns] = self.shape;
        let [row_stride, column_stride] = self.strides;
        if column_stride == 1 {
            for row in 0..rows {
                to[row * width..][..columns].copy_from_slice(&self.values[row * row_stride..][..columns]);
            }
            return;
        }

        // the lines of the source that a group of columns reads stay in the cache for the next rows
        for first in (0..columns).step_by(TRANSPOSED_COLUMNS) {
            let count = TRANSPOSED_COLUMNS.min(columns - first);
            for row in 0..rows {
                let from = &self.values[row * row_stride + first * column_stride..];
                for (column, to) in to[row * width + first..][..count].iter_mut().enumerate() {
                    *to = from[column * column_stride];
                }
            }
        }
    }
}
