//! The gated activation of an MLP, activation(gate) x up, applied to the result of a matmul before it is written, and
//! the gate of attention.

use architecture::Activation;
use collective::Activations;
use rayon::prelude::*;

use super::math::sigmoid;
use super::{task_rows, vectorised};

/// Multiplies `x` by sigmoid(gate). Both have the same shape.
pub(crate) fn gate_attention(x: &mut Activations, gate: &Activations) {
    let task_len = task_rows(gate.columns()) * gate.columns();
    x.values_mut().par_chunks_mut(task_len).zip(gate.values().par_chunks(task_len)).for_each(|(x, gate)| {
        vectorised(
            #[inline(always)]
            || {
                for (x, &gate) in x.iter_mut().zip(gate) {
                    *x *= sigmoid(gate);
                }
            },
        );
    });
}

/// Replaces `gate` by `activation(gate) x up`. Call it from [`vectorised`] or another function that
/// selects the instruction set.
#[inline(always)]
pub(super) fn activate(activation: Activation, gate: &mut [f32], up: &[f32]) {
    match activation {
        Activation::GeluTanh => apply(gate, up, gelu_tanh),
        Activation::Silu => apply(gate, up, silu),
    }
}

#[inline(always)]
fn apply(gate: &mut [f32], up: &[f32], activation: impl Fn(f32) -> f32) {
    // not `for_each`, which would be a separate function, compiled for the oldest processor
    for (gate, &up) in gate.iter_mut().zip(up) {
        *gate = activation(*gate) * up;
    }
}

/// Computes 0.5 x (1 + tanh(u)) as x sigmoid(2u), which stays precise where tanh is near -1.
#[inline(always)]
fn gelu_tanh(x: f32) -> f32 {
    const SQRT_2_OVER_PI: f32 = 0.797_884_6;
    let u = SQRT_2_OVER_PI * (0.044_715 * x * x).mul_add(x, x);
    x * sigmoid(2.0 * u)
}

#[inline(always)]
pub(super) fn silu(x: f32) -> f32 {
    x * sigmoid(x)
}
