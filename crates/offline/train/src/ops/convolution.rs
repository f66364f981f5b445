//! A causal convolution of each column over the last tokens of a conversation.

use std::sync::Arc;

use candle_core::{Result, Tensor};

use super::attention::AttentionRows;
use super::fused::{Fused, FusedOperation};
use super::real::{Real, add_product};

struct Convolution(Arc<AttentionRows>);

/// Returns the sums of each column of x [rows, columns] over the last tokens, weighted by `weight` [columns, 1, kernel].
/// The last weight is that of the token itself.
pub(crate) fn convolution(x: &Tensor, weight: &Tensor, rows: &Arc<AttentionRows>) -> Result<Tensor> {
    // [kernel, columns], so that a loop over the columns reads consecutive numbers
    let weight = weight.squeeze(1)?.t()?.contiguous()?;
    x.contiguous()?.apply_op2(&weight, Fused(Convolution(Arc::clone(rows))))
}

impl Convolution {
    /// Returns the number of columns.
    fn columns<T>(&self, x: &[T]) -> usize {
        x.len() / self.0.rows()
    }

    /// Iterates over each row, the rows that it reads, and the numbers of their weights.
    fn taps(&self, kernel: usize) -> impl Iterator<Item = (usize, usize, usize)> {
        let rows = self.0.spans.iter().flat_map(|span| span.rows.clone().map(move |row| (span, row)));
        rows.flat_map(move |(span, row)| {
            let sources = span.last_rows(kernel, row);
            let first = kernel - sources.iter().map(ExactSizeIterator::len).sum::<usize>();
            sources.into_iter().flatten().zip(first..).map(move |(source, tap)| (row, source, tap))
        })
    }
}

impl FusedOperation<2> for Convolution {
    const NAME: &'static str = "convolution";

    #[inline(always)]
    fn forward<T: Real>(&self, [x, weight]: [&[T]; 2]) -> Result<Vec<T>> {
        let mut y = vec![T::zero(); x.len()];
        let columns = self.columns(x);
        let row_range = |row: usize| row * columns..(row + 1) * columns;

        for (row, source, tap) in self.taps(weight.len() / columns) {
            add_product(&mut y[row_range(row)], &x[row_range(source)], &weight[row_range(tap)]);
        }
        Ok(y)
    }

    #[inline(always)]
    fn backward<T: Real>(&self, [x, weight]: [&[T]; 2], gradient: &[T]) -> Result<[Vec<T>; 2]> {
        let mut x_gradient = vec![T::zero(); x.len()];
        let mut weight_gradient = vec![T::zero(); weight.len()];
        let columns = self.columns(x);
        let row_range = |row: usize| row * columns..(row + 1) * columns;

        for (row, source, tap) in self.taps(weight.len() / columns) {
            add_product(&mut x_gradient[row_range(source)], &gradient[row_range(row)], &weight[row_range(tap)]);
            add_product(&mut weight_gradient[row_range(tap)], &gradient[row_range(row)], &x[row_range(source)]);
        }
        Ok([x_gradient, weight_gradient])
    }
}
