//! Products of matrices. Training computes them in f32, with the matmul of the crate `ops`. The tests of the gradients
//! need f64, which candle computes.

use std::cell::Cell;

use ::ops::{Arithmetic, LowRankWeights, Matrix, PackedRows, StripWeights};
use candle_core::{Device, Result, Tensor, WithDType};

/// A number type whose matrices can be multiplied.
pub(super) trait Products: WithDType {
    /// Returns a b.
    fn product(a: Matrix<'_, Self>, b: Matrix<'_, Self>) -> Result<Vec<Self>>;

    /// Returns x W + (x A) B. Without an `update` [A, B], that is x W.
    fn project(
        x: Matrix<'_, Self>,
        weights: &StripWeights,
        update: Option<[Matrix<'_, Self>; 2]>,
    ) -> Result<Projected<Self>>;
}

/// The result of [`Products::project`].
pub(super) struct Projected<T> {
    pub(super) y: Vec<T>,
    /// x A; empty without an update.
    pub(super) inner: Vec<T>,
}

thread_local! {
    /// Kept between products, because new memory has to be cleared.
    static PACKED_ROWS: Cell<PackedRows> = Cell::default();
}

/// Returns the numbers of a matrix, row after row.
pub(super) fn to_rows<T: WithDType>(matrix: Matrix<'_, T>) -> Vec<T> {
    let [rows, columns] = matrix.shape;
    let mut values = vec![T::zero(); rows * columns];
    matrix.copy_to(&mut values, columns);
    values
}

impl Products for f32 {
    fn product(a: Matrix<'_>, b: Matrix<'_>) -> Result<Vec<f32>> {
        Ok(Self::project(a, &StripWeights::from_matrix(b), None)?.y)
    }

    fn project(x: Matrix<'_>, weights: &StripWeights, update: Option<[Matrix<'_>; 2]>) -> Result<Projected<f32>> {
        let mut packed = PACKED_ROWS.take();
        let mut projected = Projected { y: weights.product(packed.pack_matrix(x)), inner: Vec::new() };

        if let Some([a, b]) = update {
            let rows = 0..x.shape[0];
            let update = LowRankWeights::new(&to_rows(a), to_rows(b), b.shape[0], 1, Arithmetic::Float);
            projected.inner = update.multiply_a(&packed, &rows);
            update.add_times_b(&projected.inner, &rows, &mut projected.y);
        }
        PACKED_ROWS.set(packed);
        Ok(projected)
    }
}

impl Products for f64 {
    fn product(a: Matrix<'_, f64>, b: Matrix<'_, f64>) -> Result<Vec<f64>> {
        let [a, b] = [a, b].map(|matrix| Tensor::from_vec(to_rows(matrix), &matrix.shape, &Device::Cpu));
        a?.matmul(&b?)?.flatten_all()?.to_vec1()
    }

    fn project(
        x: Matrix<'_, f64>,
        weights: &StripWeights,
        update: Option<[Matrix<'_, f64>; 2]>,
    ) -> Result<Projected<f64>> {
        let weights: Vec<f64> = weights.unpack_transposed().into_iter().map(f64::from).collect();
        let y = Self::product(x, Matrix::new(&weights, x.shape[1]).transposed())?;
        let Some([a, b]) = update else { return Ok(Projected { y, inner: Vec::new() }) };

        let inner = Self::product(x, a)?;
        let change = Self::product(Matrix::new(&inner, b.shape[0]), b)?;
        Ok(Projected { y: y.iter().zip(change).map(|(y, change)| y + change).collect(), inner })
    }
}
