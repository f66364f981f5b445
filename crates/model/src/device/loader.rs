//! Loads a rank's shard of a checkpoint into a device's memory.

use architecture::{
    DeltaRuleTensors, Layer, LayerNorms, LayerTensors, MatrixSlice, ModelShard, RopePairs, VectorSlice,
};

use super::adapters::AdapterLoader;
#[cfg(feature = "trial")]
use super::hash;
#[cfg(feature = "trial")]
use super::kernels::{Fill, Kernels};
use super::layers::{AttentionParameters, DeltaRuleParameters, DeviceLayer, DeviceMixer, DeviceWeights, Heads};
#[cfg(feature = "trial")]
use super::source::HASH_WIDTH;
use super::{Device, DeviceAddress, Matrix, Memory, WeightSource};
use crate::error::{Error, Result};
#[cfg(feature = "trial")]
use crate::layers::ScoreHead;
use crate::layers::ScoreHeads;
use crate::ops;

/// Loads weights to a device and collects their allocations.
pub(crate) struct DeviceLoader<'a> {
    share: &'a ModelShard,
    source: WeightSource<'a>,
    device: &'a dyn Device,
    adapters: Option<AdapterLoader<'a>>,
    memories: Vec<Memory>,
}

// === impl DeviceLoader ===

impl<'a> DeviceLoader<'a> {
    /// Allocates the memory for adapters, if there are any.
    pub(crate) fn new(
        share: &'a ModelShard,
        source: WeightSource<'a>,
        device: &'a dyn Device,
        step_tokens: usize,
    ) -> Result<Self> {
        let adapters = AdapterLoader::new(share, source, device, step_tokens)?;
        Ok(Self { share, source, device, adapters, memories: Vec::new() })
    }

    /// Returns the weights and the memory that holds them.
    ///
    /// # Errors
    /// If a tensor is missing or invalid, or the device's memory is too small.
    pub(crate) fn load(mut self) -> Result<(DeviceWeights, Vec<Memory>)> {
        let (share, config) = (self.share, &self.share.config);
        let weights = DeviceWeights {
            embedding: self.matrix(&[share.embedding()])?.weight,
            layers: (0..config.layers.len()).map(|number| self.layer(number)).collect::<Result<_>>()?,
            final_norm: self.norm(&share.final_norm())?,
            inverse_frequencies: self.frequencies()?,
        };
        self.memories.extend(self.adapters.map(AdapterLoader::into_memory));
        Ok((weights, self.memories))
    }

    fn layer(&mut self, number: usize) -> Result<DeviceLayer> {
        let tensors = self.share.layer(number);
        let norms = self.norms(number, &tensors.norms)?;
        let updates = self.adapters.as_mut().map(|adapters| adapters.layer(&tensors)).transpose()?;
        let mixer = match &tensors.delta_rule {
            Some(rule) => DeviceMixer::DeltaRule(self.delta_rule(rule)?),
            None => DeviceMixer::Attention(self.attention(number, &tensors, &norms)?),
        };
        let inputs = [tensors.queries, tensors.keys, tensors.values].into_iter().chain(tensors.output_gate);
        let rates = tensors.delta_rule.into_iter().flat_map(|rule| [rule.strength, rule.decay]);
        let (projected, _) = self.share.mixer_widths(self.share.config.layers[number].kind);
        Ok(DeviceLayer {
            queries_keys_values: self.padded_matrix(&inputs.chain(rates).collect::<Vec<_>>(), projected)?,
            mixer,
            output: self.matrix(&[tensors.output])?,
            gate_up: self.matrix(&[tensors.gate, tensors.up])?,
            down: self.matrix(&[tensors.down])?,
            updates: updates.unwrap_or_default(),
            norms,
        })
    }

    /// Loads the norms of a layer.
    ///
    /// The kernels have no attention factor of the rotary embedding. For whole heads it is part of the scale of attention.
    /// If only a part of each head is rotated, it is part of the weights that the norms of queries and keys have there.
    fn norms(&mut self, layer: usize, norms: &LayerNorms<VectorSlice>) -> Result<LayerNorms<DeviceAddress>> {
        let config = &self.share.config;
        let rope = &config.ropes[config.layers[layer].rope];
        let rotated = rope.width(config.head_dim);
        let offset = self.share.blueprint().norm_weight.offset();
        let mut weights = norms.try_map(|part| self.numbers(part, offset, 1.0))?;

        if rotated < config.head_dim {
            for weights in [&mut weights.queries, &mut weights.keys].into_iter().flatten() {
                weights[..rotated].iter_mut().for_each(|weight| *weight *= rope.attention_factor() as f32);
            }
        }
        weights.try_map(|weights| self.floats(weights))
    }

    /// Returns the scale of a layer's query-key products. See [`norms`](Self::norms) for the attention factor.
    fn attention_scale(&self, layer: usize, norms: &LayerNorms<DeviceAddress>) -> Result<f64> {
        let config = &self.share.config;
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

    fn attention(
        &mut self,
        layer: usize,
        tensors: &LayerTensors,
        norms: &LayerNorms<DeviceAddress>,
    ) -> Result<AttentionParameters> {
        // the only kind that the kernel `rope` implements
        let RopePairs::Halves = self.share.blueprint().rope_pairs;
        let [query_bias, key_bias, value_bias] = match &tensors.biases {
            None => [DeviceAddress::NONE; 3],
            Some([q, k, v]) => [self.vector(q, 0.0, 0.0)?, self.vector(k, 0.0, 0.0)?, self.vector(v, 0.0, 0.0)?],
        };
        let norm = |norm: Option<DeviceAddress>| norm.unwrap_or(DeviceAddress::NONE);
        let Layer { window, rope, .. } = self.share.config.layers[layer];
        Ok(AttentionParameters {
            queries: Heads { count: self.share.heads, bias: query_bias, norm: norm(norms.queries) },
            keys: Heads { count: self.share.kv_heads, bias: key_bias, norm: norm(norms.keys) },
            value_bias,
            scale: self.attention_scale(layer, norms)?,
            window: window.unwrap_or(0),
            rope,
            is_gated: tensors.output_gate.is_some(),
        })
    }

    fn delta_rule(&mut self, tensors: &DeltaRuleTensors) -> Result<DeltaRuleParameters> {
        let mut filters = Vec::new();
        for part in &tensors.convolutions {
            filters.extend(match self.source {
                WeightSource::Files(weights, _) => weights.filters(part)?,
                #[cfg(feature = "trial")]
                WeightSource::Hash { .. } => vec![1.0 / part.columns.len() as f32; part.elements()],
            });
        }
        let rates = self.numbers(&tensors.decay_rate, 0.0, 0.0)?.into_iter().map(|rate| -rate.exp());
        Ok(DeltaRuleParameters {
            filters: self.floats(&filters)?,
            decay_bias: self.vector(&tensors.decay_bias, 0.0, 0.0)?,
            decay_rate: self.floats(&rates.collect::<Vec<_>>())?,
            norm: self.vector(&tensors.norm, 0.0, 1.0)?,
        })
    }

    /// Loads slices of stored matrices into one matrix, one below the other.
    fn matrix(&mut self, slices: &[MatrixSlice]) -> Result<Matrix> {
        self.padded_matrix(slices, slices.iter().map(|slice| slice.rows.count()).sum())
    }

    /// Loads slices like [`matrix`](Self::matrix), into a matrix with `output` rows. Rows after the last slice may have
    /// any content.
    fn padded_matrix(&mut self, slices: &[MatrixSlice], output: usize) -> Result<Matrix> {
        let input = slices.first().map_or(0, |slice| slice.columns.len());
        let dtype = self.device.dtype();
        let memory = self.device.allocate(output * input * dtype.size())?;
        let mut to = memory.address();
        for slice in slices {
            self.stored(slice, to)?;
            to = to + slice.rows.count() * input * dtype.size();
        }
        let weight = memory.address();
        self.memories.push(memory);
        Ok(Matrix { weight, output, input })
    }

    /// Loads a slice to an address.
    fn stored(&self, slice: &MatrixSlice, to: DeviceAddress) -> Result<()> {
        let device = self.device;
        match self.source {
            WeightSource::Files(weights, _) => weights
                .stored(slice, device.dtype(), &mut |offset, len, read| device.upload_read(to + offset, len, read)),
            #[cfg(feature = "trial")]
            WeightSource::Hash { .. } if device.place().1 > 1 => {
                Err(Error::Device("random weights support a single rank only".into()))
            }
            #[cfg(feature = "trial")]
            WeightSource::Hash { .. } => {
                let count = slice.elements();
                let seed = hash::seed(&slice.name) as usize;
                Kernels { device }.fill(&Fill { out: to, count, seed, scale: HASH_WIDTH, offset: 0.0 })
            }
        }
    }

    /// Loads the score heads, which the host computes.
    pub(crate) fn heads(&self) -> Result<ScoreHeads> {
        match self.source {
            WeightSource::Files(weights, adapted) => {
                ScoreHeads::load(self.share, &self.share.own(self.share.config.hidden), weights, adapted)
            }
            #[cfg(feature = "trial")]
            WeightSource::Hash { adapters } => Ok((0..=adapters).map(|_| self.random_head()).collect()),
        }
    }

    #[cfg(feature = "trial")]
    fn random_head(&self) -> ScoreHead {
        let hidden = self.share.config.hidden;
        let Some(slice) = self.share.head() else {
            return ScoreHead::features(hidden, self.share.own(hidden));
        };
        let (dtype, seed) = (self.device.dtype(), hash::seed(&slice.name));
        let number = |i| dtype.round((hash::uniform(seed, i) - 0.5) * HASH_WIDTH as f32);
        let weight: Vec<f32> = (0..(slice.shape[0] * slice.shape[1]) as u64).map(number).collect();
        ScoreHead::linear(&weight, slice.shape[0], slice.columns)
    }

    /// Loads the frequencies of each rotary embedding.
    fn frequencies(&mut self) -> Result<Vec<DeviceAddress>> {
        let config = &self.share.config;
        config.ropes.iter().map(|rope| self.floats(&ops::inverse_frequencies(rope, config.head_dim))).collect()
    }

    fn norm(&mut self, part: &VectorSlice) -> Result<DeviceAddress> {
        self.vector(part, self.share.blueprint().norm_weight.offset(), 1.0)
    }

    /// Loads a vector like [`numbers`](Self::numbers), to the device.
    fn vector(&mut self, part: &VectorSlice, offset: f32, made: f32) -> Result<DeviceAddress> {
        let numbers = self.numbers(part, offset, made)?;
        self.floats(&numbers)
    }

    /// Reads a stored vector and adds `offset` to it. For random weights, all elements are `made`.
    #[cfg_attr(not(feature = "trial"), expect(unused_variables, reason = "only trials generate random weights"))]
    fn numbers(&self, part: &VectorSlice, offset: f32, made: f32) -> Result<Vec<f32>> {
        match self.source {
            WeightSource::Files(weights, _) => Ok(weights.vector(part)?.into_iter().map(|w| w + offset).collect()),
            #[cfg(feature = "trial")]
            WeightSource::Hash { .. } => Ok(vec![made; part.own.len()]),
        }
    }

    fn floats(&mut self, values: &[f32]) -> Result<DeviceAddress> {
        let bytes: Vec<u8> = values.iter().flat_map(|value| value.to_ne_bytes()).collect();
        let memory = self.device.allocate(bytes.len())?;
        self.device.upload(memory.address(), &bytes)?;
        let address = memory.address();
        self.memories.push(memory);
        Ok(address)
    }
}
