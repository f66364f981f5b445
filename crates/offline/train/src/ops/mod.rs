//! The operations of the forward pass that candle does not have with a gradient, or only slowly.
//!
//! Candle's fused operations (`softmax_last_dim`, `rms_norm`, `rope`) have no gradient, and say nothing about it. They
//! must not be used here. The tests compare all gradients with finite differences.
//!
//! | module | job |
//! |---|---|
//! | `fused` | makes operations with their own derivatives known to candle |
//! | `real` | f32 and f64, and loops over them |
//! | `products` | products of matrices in both |
//! | `in_place` | changes of whole tensors, for the optimiser |
//! | `attention`, `convolution`, `delta_rule`, `gate`, `norm`, `projection` | such operations |

mod attention;
mod convolution;
mod delta_rule;
mod fused;
mod gate;
mod in_place;
mod norm;
mod products;
mod projection;
mod real;

use candle_core::{Result, Tensor};

pub(crate) use self::attention::{AttentionRows, AttentionShape, Rotation, attention};
pub(crate) use self::convolution::convolution;
pub(crate) use self::delta_rule::delta_rule;
pub(crate) use self::gate::gated;
pub(crate) use self::in_place::{combine, combine_two};
pub(crate) use self::norm::norm;
pub(crate) use self::projection::{FrozenMatrix, project};

/// Returns 1 / (1 + e^-x).
pub(crate) fn sigmoid(x: &Tensor) -> Result<Tensor> {
    ((x * 0.5)?.tanh()? + 1.0)? * 0.5
}

/// Returns ln(1 + e^x).
pub(crate) fn softplus(x: &Tensor) -> Result<Tensor> {
    x.relu()? + (x.abs()?.neg()?.exp()? + 1.0)?.log()?
}
