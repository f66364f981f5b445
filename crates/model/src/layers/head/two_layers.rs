//! A head of two layers: V relu(W h + b) + c. Source: INF-ORM, `INFORMForSequenceClassification`.

use architecture::MatrixSlice;
use collective::Activations;
use ops::PackedRows;

use super::NonlinearHead;
use crate::error::Result;
use crate::layers::Linear;
use crate::weights::Weights;

/// The weights of both layers.
pub(super) struct TwoLayers {
    /// W and b.
    first: Linear,
    /// V, [outputs, inner].
    second: Vec<f32>,
    /// c.
    bias: Vec<f32>,
}

// === impl TwoLayers ===

impl TwoLayers {
    /// Loads the modules `first` and `second`, for this number of outputs.
    pub(super) fn load(weights: &Weights, hidden: usize, first: &str, second: &str, outputs: usize) -> Result<Self> {
        let name = format!("{first}.weight");
        let inner = weights.rows(&name);
        let slice = MatrixSlice { name, shape: [inner, hidden], rows: (0..inner).into(), columns: 0..hidden };
        Ok(Self {
            first: Linear::biased(weights.packed(&slice)?, weights.tensor(&format!("{first}.bias"), &[inner])?),
            second: weights.matrix(&format!("{second}.weight"), [outputs, inner])?,
            bias: weights.tensor(&format!("{second}.bias"), &[outputs])?,
        })
    }
}

impl NonlinearHead for TwoLayers {
    fn outputs(&self, rows: &Activations) -> Result<Vec<f32>> {
        let mut packed = PackedRows::default();
        let mut inner = Activations::default();
        self.first.forward(packed.pack(rows), &[], &mut inner)?; // (rows, inner)

        let mut outputs = Vec::new();
        for row in inner.values().chunks_exact(inner.columns()) {
            for (weights, &bias) in self.second.chunks_exact(inner.columns()).zip(&self.bias) {
                let products = row.iter().zip(weights).map(|(&x, &w)| f64::from(x.max(0.0)) * f64::from(w));
                outputs.push((products.sum::<f64>() + f64::from(bias)) as f32);
            }
        }
        Ok(outputs)
    }
}
