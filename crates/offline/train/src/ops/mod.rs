//! The operations of the forward pass that candle does not have with a gradient, or only slowly.
//!
//! Candle's fused operations (`softmax_last_dim`, `rms_norm`, `rope`) have no gradient, and say nothing about it. They
//! must not be used here. The tests compare all gradients with finite differences.
//!
//! | module | job |
//! |---|---|
//! | `fused` | makes operations with their own derivatives known to candle |
//! | `real` | f32 and f64, and loops over them |
//! | `vectors` | products of vectors of several heads |
//! | `attention`, `convolution`, `delta_rule`, `gate`, `norm` | such operations |

mod attention;
mod convolution;
mod delta_rule;
mod fused;
mod gate;
mod norm;
mod real;
mod vectors;

use candle_core::{CpuStorage, CustomOp2, Layout, Result, Shape, Tensor};

pub(crate) use self::attention::{AttentionRows, AttentionShape, Rotation, attention};
pub(crate) use self::convolution::convolution;
pub(crate) use self::delta_rule::delta_rule;
pub(crate) use self::gate::gated;
pub(crate) use self::norm::norm;
use self::vectors::MatrixView;

/// x W^T for a frozen W [out, in] and rows x [rows, in]. Candle's own matmul would also compute the gradient of W.
struct FrozenProduct;

impl CustomOp2 for FrozenProduct {
    fn name(&self) -> &'static str {
        "frozen-product"
    }

    fn cpu_fwd(
        &self,
        x: &CpuStorage,
        x_layout: &Layout,
        w: &CpuStorage,
        w_layout: &Layout,
    ) -> Result<(CpuStorage, Shape)> {
        let weight = vectors::transposed(MatrixView { values: w, layout: w_layout.clone() })?;
        let product = vectors::matmul(MatrixView { values: x, layout: x_layout.clone() }, weight)?;
        Ok((product, (x_layout.dims()[0], w_layout.dims()[0]).into()))
    }

    fn bwd(&self, _: &Tensor, w: &Tensor, _: &Tensor, gradient: &Tensor) -> Result<(Option<Tensor>, Option<Tensor>)> {
        Ok((Some(gradient.matmul(w)?), None))
    }
}

/// Returns x W^T for rows x [rows, in] and a matrix W [out, in].
pub(crate) fn product(x: &Tensor, weight: &Tensor) -> Result<Tensor> {
    if weight.is_variable() { x.matmul(&weight.t()?) } else { x.contiguous()?.apply_op2(weight, FrozenProduct) }
}

/// Returns 1 / (1 + e^-x).
pub(crate) fn sigmoid(x: &Tensor) -> Result<Tensor> {
    ((x * 0.5)?.tanh()? + 1.0)? * 0.5
}

/// Returns ln(1 + e^x).
pub(crate) fn softplus(x: &Tensor) -> Result<Tensor> {
    x.relu()? + (x.abs()?.neg()?.exp()? + 1.0)?.log()?
}
