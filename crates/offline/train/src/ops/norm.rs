//! RMSNorm: x / sqrt(mean(x^2) + epsilon) * (offset + w), for each row.

use candle_core::{Result, Tensor};

use super::fused::{Fused, FusedOperation};
use super::real::{Real, dot};

struct RmsNorm {
    offset: f64,
    epsilon: f64,
}

/// Divides the last dimension by its root mean square, and multiplies it with `offset` + `weight`.
pub(crate) fn norm(x: &Tensor, weight: &Tensor, offset: f64, epsilon: f64) -> Result<Tensor> {
    x.contiguous()?.apply_op2(weight, Fused(RmsNorm { offset, epsilon }))
}

impl RmsNorm {
    /// Returns the factor of a row.
    #[inline(always)]
    fn factor<T: Real>(&self, row: &[T]) -> T {
        T::one() / (dot(row, row) / T::from_f64(row.len() as f64) + T::from_f64(self.epsilon)).sqrt()
    }
}

impl FusedOperation<2> for RmsNorm {
    const NAME: &'static str = "rms-norm";

    #[inline(always)]
    fn forward<T: Real>(&self, [x, weight]: [&[T]; 2]) -> Result<Vec<T>> {
        let mut y = x.to_vec();
        let offset = T::from_f64(self.offset);
        for row in y.chunks_exact_mut(weight.len()) {
            let factor = self.factor(row);
            for (value, weight) in row.iter_mut().zip(weight) {
                *value *= factor * (offset + *weight);
            }
        }
        Ok(y)
    }

    #[inline(always)]
    fn backward<T: Real>(&self, [x, weight]: [&[T]; 2], gradient: &[T]) -> Result<[Vec<T>; 2]> {
        let size = weight.len();
        let offset = T::from_f64(self.offset);
        let mut x_gradient = gradient.to_vec();
        let mut weight_gradient = vec![T::zero(); size];

        for (x, x_gradient) in x.chunks_exact(size).zip(x_gradient.chunks_exact_mut(size)) {
            let factor = self.factor(x);
            for ((x_gradient, x), (weight_gradient, weight)) in
                x_gradient.iter_mut().zip(x).zip(weight_gradient.iter_mut().zip(weight))
            {
                *weight_gradient += *x_gradient * *x * factor;
                *x_gradient *= factor * (offset + *weight);
            }

            let projection = dot(x_gradient, x) * factor * factor / T::from_f64(size as f64);
            for (x_gradient, x) in x_gradient.iter_mut().zip(x) {
                *x_gradient -= projection * *x;
            }
        }
        Ok([x_gradient, weight_gradient])
    }
}
