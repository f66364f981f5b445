//! The vectors of several heads, and products of them with candle's matmul.

use std::ops::Range;

use candle_core::backend::BackendStorage as _;
use candle_core::{CpuStorage, Layout, Result};

use super::real::Real;

/// Vectors, [rows, heads, size].
pub(super) struct HeadVectors {
    values: CpuStorage,
    heads: usize,
    size: usize,
}

/// A matrix in a buffer.
#[derive(Clone)]
pub(super) struct MatrixView<'a> {
    pub(super) values: &'a CpuStorage,
    pub(super) layout: Layout,
}

/// Returns the place of a head's vector in [rows, heads, size].
#[inline(always)]
pub(super) fn head_range(row: usize, head: usize, heads: usize, size: usize) -> Range<usize> {
    let start = (row * heads + head) * size;
    start..start + size
}

// === impl HeadVectors ===

impl HeadVectors {
    pub(super) fn new<T: Real>(values: Vec<T>, heads: usize, size: usize) -> Self {
        Self { values: T::to_cpu_storage_owned(values), heads, size }
    }

    /// Returns a head's vectors of some rows, [rows, size].
    pub(super) fn head(&self, head: usize, rows: &Range<usize>) -> MatrixView<'_> {
        let strides = vec![self.heads * self.size, 1];
        let start = head_range(rows.start, head, self.heads, self.size).start;
        MatrixView { values: &self.values, layout: Layout::new((rows.len(), self.size).into(), strides, start) }
    }
}

/// Returns a whole matrix with this number of columns.
pub(super) fn contiguous(values: &CpuStorage, rows: usize, columns: usize) -> MatrixView<'_> {
    MatrixView { values, layout: Layout::contiguous((rows, columns)) }
}

/// Returns the transposed matrix.
pub(super) fn transposed(matrix: MatrixView<'_>) -> Result<MatrixView<'_>> {
    Ok(MatrixView { values: matrix.values, layout: matrix.layout.transpose(0, 1)? })
}

/// Returns the product of two matrices.
pub(super) fn product<T: Real>(a: MatrixView<'_>, b: MatrixView<'_>) -> Result<Vec<T>> {
    T::cpu_storage_data(matmul(a, b)?)
}

/// Returns the same in a buffer of the matrices' type.
pub(super) fn matmul(a: MatrixView<'_>, b: MatrixView<'_>) -> Result<CpuStorage> {
    let (rows, depth) = a.layout.shape().dims2()?;
    let (_, columns) = b.layout.shape().dims2()?;
    a.values.matmul(b.values, (1, rows, columns, depth), &a.layout, &b.layout)
}
