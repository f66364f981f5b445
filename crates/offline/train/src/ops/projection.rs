//! Projections of rows x [rows, in] by a matrix W [out, in], which is trained, or frozen with an optional update by LoRA.

use std::sync::{Arc, OnceLock};

use ::ops::{Matrix, StripWeights};
use candle_core::{CpuStorage, Device, Result, Shape, Tensor};
use rayon::prelude::*;

use super::fused::{Fused, FusedOperation};
use super::products::{Projected, to_rows};
use super::real::Real;

/// A matrix W that does not change, packed for the matmul.
pub(crate) struct FrozenMatrix {
    inputs: usize,
    outputs: usize,
    /// W^T, for the forward pass.
    forward: StripWeights,
    /// W, for the backward pass. Without it, W is packed again for each use.
    backward: Option<StripWeights>,
}

/// x W^T, for the inputs x and W.
struct TrainedProjection {
    inputs: usize,
    outputs: usize,
}

/// x W^T, for the input x.
struct FrozenProjection(Arc<FrozenMatrix>);

/// x W^T + (x A^T) B^T, for the inputs x, A [rank, in] and B [out, rank].
struct AdaptedProjection {
    matrix: Arc<FrozenMatrix>,
    rank: usize,
    /// x A^T, which the forward pass leaves for the backward pass.
    inner: OnceLock<CpuStorage>,
}

/// Number of columns of activations that are packed at a time, so that they stay in the cache.
const PANEL_COLUMNS: usize = 96;

/// Returns x W^T for a trained W.
pub(crate) fn project(x: &Tensor, weight: &Tensor) -> Result<Tensor> {
    let (outputs, inputs) = weight.dims2()?;
    x.contiguous()?.apply_op2(weight, Fused(TrainedProjection { inputs, outputs }))
}

// === impl FrozenMatrix ===

impl FrozenMatrix {
    /// Packs W [out, in]. With `keeps_backward`, it takes twice the memory.
    pub(crate) fn new(values: &[f32], inputs: usize, keeps_backward: bool) -> Self {
        let matrix = Matrix::new(values, inputs);
        Self {
            inputs,
            outputs: matrix.shape[0],
            forward: StripWeights::from_matrix(matrix.transposed()),
            backward: keeps_backward.then(|| StripWeights::from_matrix(matrix)),
        }
    }

    /// Returns W.
    pub(crate) fn to_tensor(&self) -> Result<Tensor> {
        Tensor::from_vec(self.forward.unpack_transposed(), (self.outputs, self.inputs), &Device::Cpu)
    }

    /// Returns x W^T, plus (x A^T) B^T for an `update` [A, B].
    pub(crate) fn project(self: &Arc<Self>, x: &Tensor, update: Option<[&Tensor; 2]>) -> Result<Tensor> {
        let matrix = Arc::clone(self);
        match update {
            Some([a, b]) => x.contiguous()?.apply_op3(
                a,
                b,
                Fused(AdaptedProjection { matrix, rank: a.dim(0)?, inner: OnceLock::new() }),
            ),
            None => x.contiguous()?.apply_op1(Fused(FrozenProjection(matrix))),
        }
    }

    /// Returns g W + (g B) A, for the gradient g of the result and an `update` [B, A].
    fn project_back<T: Real>(&self, gradient: &[T], update: Option<[Matrix<'_, T>; 2]>) -> Result<Projected<T>> {
        let gradient = Matrix::new(gradient, self.outputs);
        if let Some(backward) = &self.backward {
            return T::project(gradient, backward, update);
        }

        let backward = StripWeights::from_f32(&self.forward.unpack_transposed(), self.outputs, self.inputs);
        T::project(gradient, &backward, update)
    }
}

// === the operations ===

impl FusedOperation<2> for TrainedProjection {
    const NAME: &'static str = "trained-projection";

    fn result_shape(&self, x: &Shape) -> Shape {
        (x.dims()[0], self.outputs).into()
    }

    fn forward<T: Real>(&self, inputs: [&[T]; 2]) -> Result<Vec<T>> {
        let [x, weight] = inputs.map(|values| Matrix::new(values, self.inputs));
        T::product(x, weight.transposed())
    }

    fn backward<T: Real>(&self, inputs: [&[T]; 2], gradient: &[T]) -> Result<[Vec<T>; 2]> {
        let [x, weight] = inputs.map(|values| Matrix::new(values, self.inputs));
        let gradient = Matrix::new(gradient, self.outputs);
        Ok([T::product(gradient, weight)?, T::product(gradient.transposed(), x)?])
    }
}

impl FusedOperation<1> for FrozenProjection {
    const NAME: &'static str = "frozen-projection";

    fn result_shape(&self, x: &Shape) -> Shape {
        (x.dims()[0], self.0.outputs).into()
    }

    fn forward<T: Real>(&self, [x]: [&[T]; 1]) -> Result<Vec<T>> {
        Ok(T::project(Matrix::new(x, self.0.inputs), &self.0.forward, None)?.y)
    }

    fn backward<T: Real>(&self, _: [&[T]; 1], gradient: &[T]) -> Result<[Vec<T>; 1]> {
        Ok([self.0.project_back(gradient, None)?.y])
    }
}

impl FusedOperation<3> for AdaptedProjection {
    const NAME: &'static str = "adapted-projection";

    fn result_shape(&self, x: &Shape) -> Shape {
        (x.dims()[0], self.matrix.outputs).into()
    }

    fn forward<T: Real>(&self, [x, a, b]: [&[T]; 3]) -> Result<Vec<T>> {
        let [x, a] = [x, a].map(|values| Matrix::new(values, self.matrix.inputs));
        // B is 0 until the first step, so the features for the initial head need no update
        if b.iter().all(|value| *value == T::zero()) {
            return Ok(T::project(x, &self.matrix.forward, None)?.y);
        }

        let update = [a.transposed(), Matrix::new(b, self.rank).transposed()];
        let Projected { y, inner } = T::project(x, &self.matrix.forward, Some(update))?;
        self.inner.get_or_init(|| T::to_cpu_storage_owned(inner));
        Ok(y)
    }

    fn backward<T: Real>(&self, [x, a, b]: [&[T]; 3], gradient: &[T]) -> Result<[Vec<T>; 3]> {
        let Self { matrix, rank, .. } = self;
        let [x, a] = [x, a].map(|values| Matrix::new(values, matrix.inputs));
        let back = matrix.project_back(gradient, Some([Matrix::new(b, *rank), a]))?;
        let a_gradient = transposed_product(x, Matrix::new(&back.inner, *rank))?;

        let inner = match self.inner.get() {
            Some(inner) => inner.as_slice()?,
            None => &T::product(x, a.transposed())?[..],
        };
        let b_gradient = transposed_product(Matrix::new(gradient, matrix.outputs), Matrix::new(inner, *rank))?;
        Ok([back.y, to_rows(Matrix::new(&a_gradient, *rank).transposed()), b_gradient])
    }
}

/// Returns wide^T narrow, for two matrices with the same rows. Only the narrow one is really transposed.
fn transposed_product<T: Real>(wide: Matrix<'_, T>, narrow: Matrix<'_, T>) -> Result<Vec<T>> {
    let [rows, columns] = wide.shape;
    let narrow = to_rows(narrow.transposed());

    let panels = (0..columns).into_par_iter().step_by(PANEL_COLUMNS).map(|first| {
        let panel = wide.block(0..rows, first..columns.min(first + PANEL_COLUMNS));
        let product = T::product(Matrix::new(&narrow, rows), panel)?;
        Ok(to_rows(Matrix::new(&product, panel.shape[1]).transposed()))
    });
    Ok(panels.collect::<Result<Vec<_>>>()?.concat())
}
