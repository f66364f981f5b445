//! The MLP with which a head weights its objectives.

use architecture::MatrixSlice;
use collective::Activations;
use ops::{PackedRows, PackedWeights};

use super::dot;
use crate::error::Result;
use crate::layers::Linear;
use crate::weights::Weights;

/// Hidden layers in f32, and a last layer in f64.
pub(super) struct Mlp {
    hidden_layers: Vec<HiddenLayer>,
    /// [outputs, width].
    last_weight: Vec<f32>,
    last_bias: Vec<f32>,
}

/// A projection, and the function that is then applied to each of its rows.
pub(super) struct HiddenLayer {
    pub(super) linear: Linear,
    pub(super) activate: RowFunction,
}

type RowFunction = Box<dyn Fn(&mut [f32]) + Send + Sync>;

// === impl Mlp ===

impl Mlp {
    /// Loads the module `last`, whose weight has the shape `[outputs, width]`.
    pub(super) fn load(
        weights: &Weights,
        hidden_layers: Vec<HiddenLayer>,
        last: &str,
        shape: [usize; 2],
    ) -> Result<Self> {
        Ok(Self {
            hidden_layers,
            last_weight: weights.matrix(&format!("{last}.weight"), shape)?,
            last_bias: weights.tensor(&format!("{last}.bias"), &shape[..1])?,
        })
    }

    /// Computes the outputs of each row.
    pub(super) fn forward(&self, rows: &Activations) -> Result<Vec<Vec<f64>>> {
        let mut packed = PackedRows::default();
        let mut inner = rows.clone();
        for HiddenLayer { linear, activate } in &self.hidden_layers {
            let mut next = Activations::default();
            linear.forward(packed.pack(&inner), &[], &mut next)?; // (rows, width)
            let width = next.columns();
            next.values_mut().chunks_exact_mut(width).for_each(activate);
            inner = next;
        }

        let last_layer = |row: &[f32]| {
            let layer = self.last_weight.chunks_exact(row.len()).zip(&self.last_bias);
            layer.map(|(weight, bias)| dot(row, weight) + f64::from(*bias)).collect()
        };
        Ok(inner.values().chunks_exact(inner.columns()).map(last_layer).collect())
    }
}

// === impl HiddenLayer ===

impl HiddenLayer {
    /// Loads a module with a weight of the shape `[width, inputs]` and a bias.
    pub(super) fn load(weights: &Weights, module: &str, shape: [usize; 2], activation: fn(f32) -> f32) -> Result<Self> {
        let bias = weights.tensor(&format!("{module}.bias"), &shape[..1])?;
        Ok(Self {
            linear: Linear::biased(load_weight(weights, module, shape)?, bias),
            activate: Box::new(move |row| row.iter_mut().for_each(|x| *x = activation(*x))),
        })
    }
}

/// Loads the whole weight of a module for the matmul.
pub(super) fn load_weight(weights: &Weights, module: &str, shape: [usize; 2]) -> Result<PackedWeights> {
    let name = format!("{module}.weight");
    weights.packed(&MatrixSlice { name, shape, rows: (0..shape[0]).into(), columns: 0..shape[1] })
}
