//! The matrices of a rank as a GPU holds them. Projections with the same input are fused into one matrix.

use architecture::{MatrixSlice, ModelShard};

/// A matrix in a GPU's memory: slices of stored matrices, one below the other. It is an allocation of its own.
pub(crate) struct DeviceMatrix {
    pub(crate) slices: Vec<MatrixSlice>,
    /// Number of rows. Those after the last slice may have any content.
    pub(crate) rows: usize,
}

impl DeviceMatrix {
    fn new(slices: Vec<MatrixSlice>) -> Self {
        Self { rows: slices.iter().map(|slice| slice.rows.count()).sum(), slices }
    }

    /// Returns the embedding, which is whole on every rank.
    pub(crate) fn embedding(shard: &ModelShard) -> Self {
        Self::new(vec![shard.embedding()])
    }

    /// Returns the rank's rows of a language model's head. None for other models, and for a rank without rows.
    pub(crate) fn language_head(shard: &ModelShard) -> Option<Self> {
        shard.language_head().map(|slice| Self::new(vec![slice])).filter(|matrix| matrix.rows > 0)
    }

    /// Returns the matrices of a layer: the input and the output of its mixer, gate and up, and down.
    pub(crate) fn of_layer(shard: &ModelShard, index: usize) -> [Self; 4] {
        let tensors = shard.layer(index);
        let inputs = [tensors.queries, tensors.keys, tensors.values].into_iter().chain(tensors.output_gate);
        let rates = tensors.delta_rule.into_iter().flat_map(|rule| [rule.strength, rule.decay]);
        let (projected_width, _) = shard.mixer_widths(shard.config.layers[index].kind);

        [
            Self { slices: inputs.chain(rates).collect(), rows: projected_width },
            Self::new(vec![tensors.output]),
            Self::new(vec![tensors.gate, tensors.up]),
            Self::new(vec![tensors.down]),
        ]
    }

    /// Iterates over all matrices of a rank.
    pub(crate) fn all(shard: &ModelShard) -> impl Iterator<Item = Self> {
        let layers = (0..shard.config.layers.len()).flat_map(|index| Self::of_layer(shard, index));
        layers.chain([Self::embedding(shard)]).chain(Self::language_head(shard))
    }

    pub(crate) fn columns(&self) -> usize {
        self.slices.first().map_or(0, |slice| slice.columns.len())
    }

    pub(crate) fn elements(&self) -> usize {
        self.rows * self.columns()
    }
}
