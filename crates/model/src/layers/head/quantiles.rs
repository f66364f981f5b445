//! QRM's head, which is loaded as ArmoRM's. Source: RewardBench, `LlamaForRewardModelWithGating31`.
//!
//! Its objectives are the means of their quantiles, multiplied by M. Both steps are linear, so they become part of W. In
//! the gate, a batch norm with the statistics of training follows each ReLU.

use architecture::{BATCH_NORM_TENSORS, Gate, GatedTensors};

use super::gated::Gated;
use super::mlp::{HiddenLayer, Mlp, load_weight};
use crate::error::Result;
use crate::layers::Linear;
use crate::weights::Weights;

/// Epsilon of PyTorch's batch norm, added to the variance.
const BATCH_NORM_EPS: f64 = 1e-5;

/// Loads the tensors. `shape` is `[objectives, hidden]`, and `norms` are the modules of the batch norms.
pub(super) fn load(
    weights: &Weights,
    shape: [usize; 2],
    gate: &Gate,
    tensors: GatedTensors,
    norms: [&str; 3],
) -> Result<Gated> {
    let [count, hidden] = shape;
    let GatedTensors { objectives, transform, scale, layers: [first @ .., last] } = tensors;
    let quantiles = weights.matrix(objectives, [count * gate.quantiles, hidden])?;
    let transform = weights.matrix(transform, [count, count])?;

    let mut hidden_layers = Vec::new();
    for ((module, norm), inputs) in first.into_iter().zip(norms).zip([hidden, gate.width, gate.width]) {
        hidden_layers.push(load_normed_layer(weights, module, norm, [gate.width, inputs])?);
    }

    Ok(Gated {
        objectives: fold_objectives(&quantiles, &transform, shape),
        transform: (0..count * count).map(|index| f32::from(index / count == index % count)).collect(),
        mlp: Mlp::load(weights, hidden_layers, last, [count, gate.width])?,
        temperature: gate.temperature,
        scale: f64::from(weights.tensor(scale, &[1])?[0]),
    })
}

/// Returns the matrix of the transformed means, which has this shape.
fn fold_objectives(quantiles: &[f32], transform: &[f32], shape: [usize; 2]) -> Vec<f32> {
    let [count, hidden] = shape;
    let quantile_count = quantiles.len() / (count * hidden);

    let mut sums = vec![0.0; count * hidden];
    for (index, quantile) in quantiles.chunks_exact(hidden).enumerate() {
        let factors = &transform[index / quantile_count * count..][..count];
        for (row, &factor) in sums.chunks_exact_mut(hidden).zip(factors) {
            row.iter_mut().zip(quantile).for_each(|(sum, &weight)| *sum += f64::from(factor) * f64::from(weight));
        }
    }
    sums.into_iter().map(|sum: f64| (sum / quantile_count as f64) as f32).collect()
}

/// Loads a projection without a bias, which a ReLU and a batch norm follow.
fn load_normed_layer(weights: &Weights, module: &str, norm: &str, shape: [usize; 2]) -> Result<HiddenLayer> {
    let linear = Linear::local(load_weight(weights, module, shape)?);
    let [weight, bias, mean, variance] =
        BATCH_NORM_TENSORS.map(|tensor| weights.tensor(&format!("{norm}.{tensor}"), &shape[..1]));
    let bias = bias?;
    let mean = mean?;

    let factor = |(weight, variance): (f32, f32)| f64::from(weight) / (f64::from(variance) + BATCH_NORM_EPS).sqrt();
    let factors: Vec<f64> = weight?.into_iter().zip(variance?).map(factor).collect();

    let activate = move |row: &mut [f32]| {
        for (column, x) in row.iter_mut().enumerate() {
            let centered = f64::from(x.max(0.0)) - f64::from(mean[column]);
            *x = (centered * factors[column] + f64::from(bias[column])) as f32;
        }
    };
    Ok(HiddenLayer { linear, activate: Box::new(activate) })
}
