//! Loads a rank's shard of a checkpoint into a device's memory.
//!
//! An allocation waits for the steps of other models on the GPU. So all matrices are allocated in one turn and filled
//! without one, and vectors share a few blocks.

use std::sync::Arc;

use architecture::{DeltaRuleTensors, Layer, LayerNorms, LayerTensors, ModelShard, Output, RopePairs, VectorSlice};
use cuda::GpuTurn;

use super::adapters::AdapterLoader;
#[cfg(feature = "trial")]
use super::hash;
#[cfg(feature = "trial")]
use super::kernels::int8::{Int8Buffers, Int8Kernels, Int8Operand, Terms};
#[cfg(feature = "trial")]
use super::kernels::{Fill, Kernels};
use super::labels::LabelHead;
use super::layers::{
    AttentionParameters, DeltaRuleParameters, DeviceHead, DeviceLayer, DeviceMixer, DeviceWeights, HeadParameters,
};
use super::original::PanelSource;
use super::shared::MatrixMemory;
#[cfg(feature = "trial")]
use super::source::RANDOM_WEIGHT_RANGE;
use super::source::WeightSource;
use super::{Device, DeviceAddress, Matrix, Memory, WeightShape};
use crate::compute::Compute;
use crate::error::{Error, Result};
#[cfg(feature = "trial")]
use crate::layers::ScoreHead;
use crate::layers::ScoreHeads;
use crate::pass::Pass;
use crate::weights::device_layout::ReadPanel;
use crate::weights::{DeviceMatrix, MATRIX_ALIGNMENT, MatrixFormat};

/// Loads weights to a device and collects their allocations.
pub(crate) struct DeviceLoader<'a> {
    shard: &'a ModelShard,
    source: WeightSource<'a>,
    device: &'a dyn Device,
    compute: Compute,
    adapters: Option<AdapterLoader<'a>>,
    matrices: Vec<(DeviceMatrix, Arc<MatrixMemory>)>,
    /// The unused rest of the last block for vectors.
    next_vector: DeviceAddress,
    free_vector_bytes: usize,
    allocations: Vec<Memory>,
}

/// Size of a block for vectors. The 27B needs four.
const VECTOR_BLOCK_BYTES: usize = 1 << 20;

// === impl DeviceLoader ===

impl<'a> DeviceLoader<'a> {
    /// Allocates the memory for adapters, and for the matrices that no other model has on the device.
    pub(crate) fn new(
        shard: &'a ModelShard,
        source: WeightSource<'a>,
        device: &'a dyn Device,
        compute: &Compute,
    ) -> Result<Self> {
        let _turn = GpuTurn::for_loading(compute.device.gpu().as_slice());
        let adapters = AdapterLoader::new(shard, source, device, compute.step_rows())?;

        let mut matrices = Vec::new();
        for matrix in DeviceMatrix::all(shard) {
            let allocate = || device.allocate(matrix.bytes(compute));
            let memory = MatrixMemory::get_or_allocate(&matrix, source, compute, allocate)?;
            matrices.push((matrix, memory));
        }
        Ok(Self {
            shard,
            source,
            device,
            compute: *compute,
            adapters,
            matrices,
            next_vector: DeviceAddress::NONE,
            free_vector_bytes: 0,
            allocations: Vec::new(),
        })
    }

    /// Returns the weights and the memory that holds them.
    ///
    /// # Errors
    /// If a tensor is missing or invalid, or the device's memory is too small.
    pub(crate) fn load(mut self) -> Result<(DeviceWeights, Vec<Memory>)> {
        let shard = self.shard;
        let weights = DeviceWeights {
            embedding: self.load_matrix(&DeviceMatrix::embedding(shard))?.weight,
            layers: (0..shard.config.layers.len()).map(|index| self.load_layer(index)).collect::<Result<_>>()?,
            final_norm: self.load_norm(&shard.final_norm())?,
            inverse_frequencies: self.load_frequencies()?,
        };

        self.allocations.extend(self.adapters.map(AdapterLoader::into_memory));
        Ok((weights, self.allocations))
    }

    fn load_layer(&mut self, index: usize) -> Result<DeviceLayer> {
        let tensors = self.shard.layer(index);
        let norms = self.load_layer_norms(index, &tensors.norms)?;
        let updates = self.adapters.as_mut().map(|adapters| adapters.load_layer(&tensors)).transpose()?;
        let mixer = match &tensors.delta_rule {
            Some(rule) => DeviceMixer::DeltaRule(self.load_delta_rule(rule)?),
            None => DeviceMixer::Attention(self.load_attention(index, &tensors, &norms)?),
        };

        let [input, output, gate_up, down] = DeviceMatrix::of_layer(self.shard, index);
        Ok(DeviceLayer {
            index,
            queries_keys_values: self.load_matrix(&input)?,
            mixer,
            output: self.load_matrix(&output)?,
            gate_up: self.load_matrix(&gate_up)?,
            down: self.load_matrix(&down)?,
            updates: updates.unwrap_or_default(),
            norms,
        })
    }

    /// Loads the norms of a layer.
    ///
    /// The kernels have no attention factor of the rotary embedding. For whole heads it is part of the scale of
    /// attention. If only a part of each head is rotated, it is part of the weights that the norms of queries and keys
    /// have there.
    fn load_layer_norms(&mut self, layer: usize, norms: &LayerNorms<VectorSlice>) -> Result<LayerNorms<DeviceAddress>> {
        let config = &self.shard.config;
        let rope = &config.ropes[config.layers[layer].rope];
        let rotated = rope.width(config.head_dim);
        let offset = self.shard.blueprint().norm_weight.offset();

        let mut weights = norms.try_map(|slice| self.read_vector(slice, offset, 1.0))?;

        if rotated < config.head_dim {
            for weights in [&mut weights.queries, &mut weights.keys].into_iter().flatten() {
                weights[..rotated].iter_mut().for_each(|weight| *weight *= rope.attention_factor() as f32);
            }
        }
        weights.try_map(|weights| self.upload_f32(weights))
    }

    /// Returns the scale of a layer's query-key products. See [`Self::load_layer_norms`] for the attention factor.
    fn attention_scale(&self, layer: usize, norms: &LayerNorms<DeviceAddress>) -> Result<f64> {
        let config = &self.shard.config;
        let rope = &config.ropes[config.layers[layer].rope];
        let factor = rope.attention_factor();

        if rope.width(config.head_dim) == config.head_dim {
            Ok(config.attention_scale * factor * factor)
        } else if factor == 1.0 || norms.queries.and(norms.keys).is_some() {
            Ok(config.attention_scale)
        } else {
            Err(Error::Device("yarn with partial_rotary_factor needs norms of queries and keys on this device".into()))
        }
    }

    fn load_attention(
        &mut self,
        layer: usize,
        tensors: &LayerTensors,
        norms: &LayerNorms<DeviceAddress>,
    ) -> Result<AttentionParameters> {
        // the only kind that the kernel `rope` implements
        let RopePairs::Halves = self.shard.blueprint().rope_pairs;

        let [query_bias, key_bias, value_bias] =
            tensors.biases.as_ref().map_or([None; 3], |biases| biases.each_ref().map(Some));

        let Layer { window, rope, .. } = self.shard.config.layers[layer];
        Ok(AttentionParameters {
            queries: self.load_heads(self.shard.heads, query_bias, norms.queries)?,
            keys: self.load_heads(self.shard.kv_heads, key_bias, norms.keys)?,
            value_bias: value_bias.map_or(Ok(DeviceAddress::NONE), |slice| self.load_bias(slice))?,
            scale: self.attention_scale(layer, norms)?,
            window: window.unwrap_or(0),
            rope,
            is_gated: tensors.output_gate.is_some(),
        })
    }

    fn load_heads(
        &mut self,
        count: usize,
        bias: Option<&VectorSlice>,
        norm: Option<DeviceAddress>,
    ) -> Result<HeadParameters> {
        let norm = norm.unwrap_or(DeviceAddress::NONE);
        let Some(slice) = bias else {
            return Ok(HeadParameters { count, bias: DeviceAddress::NONE, check_bias: DeviceAddress::NONE, norm });
        };

        let values = self.read_vector(slice, 0.0, 0.0)?;
        let in_check: Vec<_> = values.iter().map(|&value| Pass::LoadCheck.bias(value)).collect();
        let bias = self.upload_f32(&values)?;
        let check_bias = if in_check == values { bias } else { self.upload_f32(&in_check)? };
        Ok(HeadParameters { count, bias, check_bias, norm })
    }

    fn load_delta_rule(&mut self, tensors: &DeltaRuleTensors) -> Result<DeltaRuleParameters> {
        let mut filters = Vec::new();
        for slice in &tensors.convolutions {
            filters.extend(match self.source {
                WeightSource::Files { weights, .. } => weights.filters(slice)?,
                #[cfg(feature = "trial")]
                WeightSource::Random { .. } => vec![1.0 / slice.columns.len() as f32; slice.elements()],
            });
        }

        let rates: Vec<f32> =
            self.read_vector(&tensors.decay_rate, 0.0, 0.0)?.into_iter().map(|rate| -rate.exp()).collect();
        Ok(DeltaRuleParameters {
            filters: self.upload_f32(&filters)?,
            decay_bias: self.load_bias(&tensors.decay_bias)?,
            decay_rate: self.upload_f32(&rates)?,
            norm: self.load_vector(&tensors.norm, 0.0, 1.0)?,
        })
    }

    /// Loads a matrix, unless another model has it on the device.
    fn load_matrix(&mut self, matrix: &DeviceMatrix) -> Result<Matrix> {
        let Some((_, memory)) = self.matrices.iter().find(|(allocated, _)| is_same_matrix(allocated, matrix)) else {
            return Err(Error::Device("a matrix is missing from the plan of the device's memory".to_owned()));
        };
        let memory = memory.fill_once(self.device, &|to, panels| self.upload_matrix(matrix, to, panels))?;

        let weight = memory.address();
        self.allocations.push(memory);

        let shape = WeightShape { output: matrix.rows, input: matrix.columns() };
        let mut loaded = Matrix::new(weight, shape, matrix.format(&self.compute));
        if loaded.format == MatrixFormat::Int8 {
            loaded.scales = weight + matrix.scales_offset();
            loaded.input_factors = weight + matrix.input_factors_offset();
        }
        Ok(loaded)
    }

    /// Reads a matrix. Returns when it is on the device.
    fn upload_matrix(&self, matrix: &DeviceMatrix, to: DeviceAddress, mut panels: PanelSource<'_>) -> Result<()> {
        let device = self.device;
        let mut upload = |offset: usize, len, read: ReadPanel<'_>| {
            device.upload_read(to + offset, len, &mut |panel| panels.fill(offset, panel, read))
        };

        match (self.source, matrix.format(&self.compute)) {
            (WeightSource::Files { weights, .. }, MatrixFormat::Int8) => {
                weights.read_int8_for_device(matrix, &mut upload)?
            }
            (WeightSource::Files { weights, .. }, MatrixFormat::Float(dtype)) => {
                let mut start = 0;
                for slice in &matrix.slices {
                    weights
                        .read_for_device(slice, dtype, &mut |offset, len, read| upload(start + offset, len, read))?;
                    start += slice.elements() * dtype.size();
                }
            }
            #[cfg(feature = "trial")]
            (WeightSource::Random { .. }, MatrixFormat::Int8) => self.fill_random_int8(matrix, to)?,
            #[cfg(feature = "trial")]
            (WeightSource::Random { .. }, MatrixFormat::Float(_)) => self.fill_random(matrix, to)?,
        }
        device.wait_for_uploads()
    }

    /// Generates a random matrix in bf16, and lets the device round it. All inputs have the same balance.
    #[cfg(feature = "trial")]
    fn fill_random_int8(&self, matrix: &DeviceMatrix, to: DeviceAddress) -> Result<()> {
        let device = self.device;
        let floats = device.allocate(matrix.elements() * device.dtype().size())?;
        self.fill_random(matrix, floats.address())?;

        let input_factors = to + matrix.input_factors_offset();
        let width = matrix.columns();
        device.upload(input_factors, pulp::bytemuck::cast_slice(&ops::input_factors(&vec![1.0; width])))?;
        let buffers = Int8Buffers { rounded: to, row_scales: to + matrix.scales_offset(), sums: DeviceAddress::NONE };
        let kernels = Int8Kernels { kernels: Kernels { device }, terms: Terms::single(matrix.rows) };
        kernels.convert(Int8Operand::bf16(floats.address(), width), buffers.rounded_rows(input_factors, width))?;
        device.wait_for_uploads()
    }

    #[cfg(feature = "trial")]
    fn fill_random(&self, matrix: &DeviceMatrix, mut to: DeviceAddress) -> Result<()> {
        for slice in &matrix.slices {
            self.fill_random_slice(slice, to)?;
            to = to + slice.elements() * self.device.dtype().size();
        }
        Ok(())
    }

    /// Generates a slice of a random matrix. The matrix is the same for any number of ranks.
    #[cfg(feature = "trial")]
    fn fill_random_slice(&self, slice: &architecture::MatrixSlice, to: DeviceAddress) -> Result<()> {
        let [stored_rows, stored_columns] = slice.shape;
        let columns = slice.columns.len();
        let kernels = Kernels { device: self.device };

        // a launch generates consecutive elements of the whole matrix
        let rows_per_launch = if columns == stored_columns { stored_rows } else { 1 };
        for (rows, offset) in slice.rows.pieces(rows_per_launch) {
            let first = rows.start * stored_columns + slice.columns.start;
            let seed = hash::skip(hash::tensor_seed(&slice.name), first as u64) as usize;
            let out = to + offset * columns * self.device.dtype().size();
            kernels.fill(&Fill { out, count: rows.len() * columns, seed, scale: RANDOM_WEIGHT_RANGE, offset: 0.0 })?;
        }
        Ok(())
    }

    pub(crate) fn load_head(&mut self) -> Result<DeviceHead> {
        let shard = self.shard;
        if shard.config.output != Output::Labels {
            return self.load_score_heads().map(DeviceHead::Scores);
        }

        let matrix = DeviceMatrix::language_head(shard).map(|matrix| self.load_matrix(&matrix)).transpose()?;
        Ok(DeviceHead::Labels(LabelHead {
            weight: matrix.map_or(DeviceAddress::NONE, |matrix| matrix.weight),
            hidden: shard.config.hidden,
            vocab: shard.config.vocab,
            parts: shard.vocab_parts(),
            soft_cap: shard.config.logit_cap,
        }))
    }

    fn load_score_heads(&self) -> Result<ScoreHeads> {
        match self.source {
            WeightSource::Files { weights, adapted } => {
                ScoreHeads::load(self.shard, &self.shard.rank_range(self.shard.config.hidden), weights, adapted)
            }
            #[cfg(feature = "trial")]
            WeightSource::Random { adapters } => Ok((0..=adapters).map(|_| self.random_head()).collect()),
        }
    }

    #[cfg(feature = "trial")]
    fn random_head(&self) -> ScoreHead {
        let hidden = self.shard.config.hidden;
        let Some(slice) = self.shard.head() else {
            return ScoreHead::features(hidden, self.shard.rank_range(hidden));
        };

        let dtype = self.device.dtype();
        let seed = hash::tensor_seed(&slice.name);
        let random_weight = |i| dtype.round((hash::uniform(seed, i) - 0.5) * RANDOM_WEIGHT_RANGE as f32);
        let weight: Vec<f32> = (0..(slice.shape[0] * slice.shape[1]) as u64).map(random_weight).collect();
        ScoreHead::linear(&weight, slice.shape[0], slice.columns)
    }

    /// Loads the frequencies of each rotary embedding.
    fn load_frequencies(&mut self) -> Result<Vec<DeviceAddress>> {
        let config = &self.shard.config;
        config.ropes.iter().map(|rope| self.upload_f32(&ops::inverse_frequencies(rope, config.head_dim))).collect()
    }

    fn load_norm(&mut self, slice: &VectorSlice) -> Result<DeviceAddress> {
        self.load_vector(slice, self.shard.blueprint().norm_weight.offset(), 1.0)
    }

    fn load_bias(&mut self, slice: &VectorSlice) -> Result<DeviceAddress> {
        self.load_vector(slice, 0.0, 0.0)
    }

    /// Reads a vector like [`Self::read_vector`], and copies it to the device.
    fn load_vector(&mut self, slice: &VectorSlice, offset: f32, random_fill: f32) -> Result<DeviceAddress> {
        let values = self.read_vector(slice, offset, random_fill)?;
        self.upload_f32(&values)
    }

    /// Reads a stored vector and adds `offset` to it. For random weights, all elements are `random_fill`.
    #[cfg_attr(not(feature = "trial"), expect(unused_variables, reason = "only trials generate random weights"))]
    fn read_vector(&self, slice: &VectorSlice, offset: f32, random_fill: f32) -> Result<Vec<f32>> {
        match self.source {
            WeightSource::Files { weights, .. } => Ok(weights.vector(slice)?.into_iter().map(|w| w + offset).collect()),
            #[cfg(feature = "trial")]
            WeightSource::Random { .. } => Ok(vec![random_fill; slice.range.len()]),
        }
    }

    fn upload_f32(&mut self, values: &[f32]) -> Result<DeviceAddress> {
        let bytes: Vec<u8> = values.iter().flat_map(|value| value.to_ne_bytes()).collect();
        let aligned_bytes = bytes.len().next_multiple_of(MATRIX_ALIGNMENT);
        if aligned_bytes > self.free_vector_bytes {
            let block = self.device.allocate(aligned_bytes.max(VECTOR_BLOCK_BYTES))?;
            self.next_vector = block.address();
            self.free_vector_bytes = block.bytes();
            self.allocations.push(block);
        }

        let address = self.next_vector;
        self.next_vector = address + aligned_bytes;
        self.free_vector_bytes -= aligned_bytes;
        self.device.upload(address, &bytes)?;
        Ok(address)
    }
}

/// Compares two matrices of one shard.
fn is_same_matrix(left: &DeviceMatrix, right: &DeviceMatrix) -> bool {
    left.rows == right.rows && left.slices.iter().zip(&right.slices).all(|(left, right)| left.name == right.name)
}
