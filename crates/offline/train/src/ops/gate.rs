//! The activation of a gated MLP: activation(gate) * up.

use architecture::Activation;
use candle_core::{Result, Tensor};

use super::fused::{Fused, FusedOperation};
use super::real::Real;

struct Gate(Activation);

/// Returns activation(gate) * up.
pub(crate) fn gated(activation: Activation, gate: &Tensor, up: &Tensor) -> Result<Tensor> {
    gate.apply_op2(up, Fused(Gate(activation)))
}

/// Returns the activation and its derivative.
#[inline(always)]
fn activate<T: Real>(activation: Activation, x: T) -> (T, T) {
    match activation {
        Activation::GeluTanh => {
            let scale = T::from_f64(std::f64::consts::FRAC_2_SQRT_PI / std::f64::consts::SQRT_2);
            let cubic = T::from_f64(0.044715);
            let half = T::from_f64(0.5);
            let square = x * x;

            let tanh = (scale * x * (T::one() + cubic * square)).tanh();
            let inner = scale * (T::one() + T::from_f64(3.0) * cubic * square);
            let share = half * (T::one() + tanh);
            (x * share, share + half * x * (T::one() - tanh * tanh) * inner)
        }
        Activation::Silu => {
            let share = T::one() / (T::one() + (T::zero() - x).exp());
            (x * share, share * (T::one() + x * (T::one() - share)))
        }
    }
}

impl FusedOperation<2> for Gate {
    const NAME: &'static str = "gate";

    #[inline(always)]
    fn forward<T: Real>(&self, [gate, up]: [&[T]; 2]) -> Result<Vec<T>> {
        let mut y = up.to_vec();
        for (y, gate) in y.iter_mut().zip(gate) {
            *y *= activate(self.0, *gate).0;
        }
        Ok(y)
    }

    #[inline(always)]
    fn backward<T: Real>(&self, [gate, up]: [&[T]; 2], gradient: &[T]) -> Result<[Vec<T>; 2]> {
        let mut gate_gradient = gradient.to_vec();
        let mut up_gradient = gradient.to_vec();
        for ((gate_gradient, up_gradient), (gate, up)) in
            gate_gradient.iter_mut().zip(&mut up_gradient).zip(gate.iter().zip(up))
        {
            let (value, slope) = activate(self.0, *gate);
            *gate_gradient *= slope * *up;
            *up_gradient *= value;
        }
        Ok([gate_gradient, up_gradient])
    }
}
