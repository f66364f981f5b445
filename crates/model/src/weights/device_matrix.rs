//! The matrices of a rank as a GPU holds them. Projections with the same input are fused into one matrix.

use architecture::{Dtype, MatrixSlice, ModelShard};

use crate::compute::Compute;

/// Alignment of matrices, as the fastest loads need it.
pub(crate) const MATRIX_ALIGNMENT: usize = 256;

/// The format of a matrix in a GPU's memory, and of the rows that are multiplied with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum MatrixFormat {
    Float(Dtype),
    /// Rounded as in [`ops::Int8Matrix`], with sums in int32. The scales of the outputs and the factors of the inputs
    /// follow the integers, both in f32.
    Int8,
}

/// A matrix in a GPU's memory: slices of stored matrices, one below the other. It is an allocation of its own.
pub(crate) struct DeviceMatrix {
    pub(crate) slices: Vec<MatrixSlice>,
    /// Number of rows. Those after the last slice may have any content.
    pub(crate) rows: usize,
    /// True for the matrices of a layer.
    is_projection: bool,
}

// === impl MatrixFormat ===

impl MatrixFormat {
    /// Returns the format of the matrices of a layer.
    pub(crate) fn of_projections(compute: &Compute) -> Self {
        if compute.has_int8_on_device() { Self::Int8 } else { Self::Float(compute.dtype) }
    }

    /// Returns the size of a weight, and of an input.
    pub(crate) fn operand_bytes(self) -> usize {
        match self {
            Self::Float(dtype) => dtype.size(),
            Self::Int8 => size_of::<i8>(),
        }
    }

    /// Returns the size of an output of the matmul.
    #[cfg(any(feature = "cuda", feature = "trial"))]
    pub(crate) fn product_bytes(self) -> usize {
        match self {
            Self::Float(dtype) => dtype.size(),
            Self::Int8 => size_of::<i32>(),
        }
    }
}

// === impl DeviceMatrix ===

impl DeviceMatrix {
    fn new(slices: Vec<MatrixSlice>) -> Self {
        Self { rows: slices.iter().map(|slice| slice.rows.count()).sum(), slices, is_projection: false }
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
        let projection = |slices| Self { is_projection: true, ..Self::new(slices) };

        [
            Self { slices: inputs.chain(rates).collect(), rows: projected_width, is_projection: true },
            projection(vec![tensors.output]),
            projection(vec![tensors.gate, tensors.up]),
            projection(vec![tensors.down]),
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

    pub(crate) fn format(&self, compute: &Compute) -> MatrixFormat {
        if self.is_projection { MatrixFormat::of_projections(compute) } else { MatrixFormat::Float(compute.dtype) }
    }

    pub(crate) fn bytes(&self, compute: &Compute) -> usize {
        match self.format(compute) {
            MatrixFormat::Int8 => self.input_factors_offset() + self.columns() * size_of::<f32>(),
            format => self.elements() * format.operand_bytes(),
        }
    }

    /// Returns the offset of the scales in int8, in bytes.
    pub(crate) fn scales_offset(&self) -> usize {
        self.elements().next_multiple_of(MATRIX_ALIGNMENT)
    }

    /// Returns the offset of the factors of the inputs in int8, in bytes.
    pub(crate) fn input_factors_offset(&self) -> usize {
        self.scales_offset() + (self.rows * size_of::<f32>()).next_multiple_of(MATRIX_ALIGNMENT)
    }
}
