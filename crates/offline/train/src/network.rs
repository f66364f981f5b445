//! The forward pass of a reward model, layer by layer. Shapes are in comments; `rows` are the tokens of a batch.

use std::sync::Arc;

use architecture::{Blueprint, Config, Layer, LayerNorms, LayerTensors, ModelShard, QkvMatrices, Rope, RopePairs};
use candle_core::{Device, Result, Tensor};

use crate::delta_rule::{DeltaRuleLayer, DeltaRuleSettings};
use crate::ops::{self, AttentionRows, AttentionShape, Rotation};
use crate::pairs::PackedPairs;
use crate::parameters::{Projection, WeightReader};

/// The weights of a reward model, except its head.
pub(crate) struct Network {
    config: Config,
    blueprint: &'static Blueprint,
    embedding: Tensor,
    layers: Vec<Block>,
    final_norm: Tensor,
    frequencies: Vec<Vec<f32>>,
}

/// A transformer block.
struct Block {
    settings: Layer,
    norms: LayerNorms<Tensor>,
    mixer: Mixer,
    output: Projection,
    gate: Projection,
    up: Projection,
    down: Projection,
}

/// Operation that combines the tokens of a conversation, without its output projection.
enum Mixer {
    Attention(Qkv),
    DeltaRule(DeltaRuleLayer),
}

/// The projections to queries, keys and values: see [`QkvMatrices`].
enum Qkv {
    Separate([Projection; 3]),
    GatedQueries([Projection; 3]),
    GroupedByKeyHead(Projection),
}

/// Everything besides the activations that the layers need for a batch.
pub(crate) struct BatchLayout {
    tokens: Tensor,
    /// The rows at which scores are read.
    pooled: Tensor,
    rows: Arc<AttentionRows>,
}

// === impl Network ===

impl Network {
    /// Reads the weights. The layers from `lowest_trained` on are trained.
    pub(crate) fn read(config: &Config, lowest_trained: usize, reader: &mut WeightReader<'_>) -> crate::Result<Self> {
        let shard = ModelShard::new(config, 0, 1)?;
        let embedding = shard.embedding();
        let embedding = reader.stored(&embedding.name, &embedding.shape, lowest_trained == 0)?;
        let layers = (0..config.layers.len()).map(|layer| Block::read(&shard, layer, layer >= lowest_trained, reader));
        Ok(Self {
            embedding,
            layers: layers.collect::<crate::Result<_>>()?,
            final_norm: reader.vector(&shard.final_norm(), true)?,
            frequencies: reader.stored.frequencies.clone(),
            config: config.clone(),
            blueprint: shard.blueprint(),
        })
    }

    /// Prepares a batch.
    pub(crate) fn layout(&self, pairs: &PackedPairs) -> Result<BatchLayout> {
        let to_tensor = |values: &[u32]| Tensor::from_slice(values, values.len(), &Device::Cpu);
        let ropes = self.config.ropes.iter().zip(&self.frequencies);
        let rotations = ropes.map(|(rope, frequencies)| self.rotation(rope, frequencies, &pairs.positions)).collect();
        Ok(BatchLayout {
            tokens: to_tensor(&pairs.tokens)?,
            pooled: to_tensor(&pairs.pooled)?,
            rows: Arc::new(AttentionRows { spans: pairs.spans.clone(), rotations }),
        })
    }

    /// Returns the cosines and sines of the angles at these positions, times the attention factor.
    fn rotation(&self, rope: &Rope, frequencies: &[f32], positions: &[u32]) -> Rotation {
        let RopePairs::Halves = self.blueprint.rope_pairs;
        // the products are f32 numbers, as in transformers
        let angles =
            positions.iter().flat_map(|&position| frequencies.iter().map(move |angle| position as f32 * angle));
        let factor = rope.attention_factor() as f32;
        let (cosines, sines) = angles.map(|angle| (angle.cos() * factor, angle.sin() * factor)).unzip();
        Rotation { pairs: frequencies.len(), cosines, sines }
    }

    /// Returns the input of the first layer, [rows, hidden].
    pub(crate) fn embed(&self, batch: &BatchLayout) -> Result<Tensor> {
        let scale = self.blueprint.embedding_scale.factor(self.config.hidden, architecture::Dtype::F32);
        let rows = self.embedding.index_select(&batch.tokens, 0)?;
        if scale == 1.0 { Ok(rows) } else { rows * scale }
    }

    /// Computes a layer, [rows, hidden] to [rows, hidden]. The last layer returns only the rows at which scores are read.
    pub(crate) fn layer(&self, index: usize, x: &Tensor, batch: &BatchLayout) -> Result<Tensor> {
        let block = &self.layers[index];
        let LayerNorms { before_attention, after_attention, before_mlp, after_mlp, .. } = &block.norms;

        let y = self.norm(x, before_attention)?;
        let mixed = match &block.mixer {
            Mixer::DeltaRule(rule) => rule.apply(&y, &batch.rows)?,
            Mixer::Attention(qkv) => self.attention(block, qkv, &y, batch)?,
        };
        let [x, mixed] = if index + 1 == self.layers.len() {
            [x.index_select(&batch.pooled, 0)?, mixed.index_select(&batch.pooled, 0)?]
        } else {
            [x.clone(), mixed]
        };
        let x = (x + self.optional_norm(block.output.apply(&mixed)?, after_attention.as_ref())?)?;

        let y = self.norm(&x, before_mlp)?;
        let gate = block.gate.apply(&y)?;
        let up = block.up.apply(&y)?;
        let y = block.down.apply(&ops::gated(self.blueprint.activation, &gate, &up)?)?;
        x + self.optional_norm(y, after_mlp.as_ref())?
    }

    /// Returns the features of each conversation, [conversations, hidden], from the output of the last layer.
    pub(crate) fn features(&self, x: &Tensor) -> Result<Tensor> {
        self.norm(x, &self.final_norm)
    }

    /// Returns the input of the output projection, [rows, heads x head_dim].
    fn attention(&self, block: &Block, qkv: &Qkv, x: &Tensor, batch: &BatchLayout) -> Result<Tensor> {
        let Config { heads, kv_heads, head_dim, attention_scale, soft_cap, .. } = self.config;
        let ([queries, keys, values], gates) = self.heads(qkv, x)?;
        let queries = self.optional_norm(queries, block.norms.queries.as_ref())?;
        let keys = self.optional_norm(keys, block.norms.keys.as_ref())?;

        let shape = AttentionShape {
            heads,
            kv_heads,
            head_dim,
            scale: attention_scale,
            soft_cap,
            window: block.settings.window,
            rope: block.settings.rope,
        };
        let attended = ops::attention(shape, &batch.rows, [&queries, &keys, &values])?;
        let attended = match gates {
            Some(gates) => (attended * ops::sigmoid(&gates)?)?,
            None => attended,
        };
        attended.reshape((x.dim(0)?, heads * head_dim))
    }

    /// Returns the queries, keys and values, and the gates of the output if there are any. Each is [rows, heads, head_dim].
    fn heads(&self, qkv: &Qkv, x: &Tensor) -> Result<([Tensor; 3], Option<Tensor>)> {
        let Config { heads, kv_heads, head_dim, .. } = self.config;
        let rows = x.dim(0)?;
        let split = |projection: &Projection, heads| projection.apply(x)?.reshape((rows, heads, head_dim));
        match qkv {
            Qkv::Separate([queries, keys, values]) => {
                Ok(([split(queries, heads)?, split(keys, kv_heads)?, split(values, kv_heads)?], None))
            }
            Qkv::GatedQueries([queries, keys, values]) => {
                let queries_and_gates = queries.apply(x)?.reshape((rows, heads, 2 * head_dim))?;
                let queries = queries_and_gates.narrow(2, 0, head_dim)?;
                let gates = queries_and_gates.narrow(2, head_dim, head_dim)?;
                Ok(([queries, split(keys, kv_heads)?, split(values, kv_heads)?], Some(gates)))
            }
            Qkv::GroupedByKeyHead(fused) => {
                let group = heads / kv_heads;
                let fused = fused.apply(x)?.reshape((rows, kv_heads, group + 2, head_dim))?;
                let part = |first, count| fused.narrow(2, first, count)?.reshape((rows, kv_heads * count, head_dim));
                Ok(([part(0, group)?, part(group, 1)?, part(group + 1, 1)?], None))
            }
        }
    }

    fn norm(&self, x: &Tensor, weight: &Tensor) -> Result<Tensor> {
        let offset = self.blueprint.norm_weight.offset();
        ops::norm(x, weight, offset.into(), self.config.norm_eps.into())
    }

    fn optional_norm(&self, x: Tensor, weight: Option<&Tensor>) -> Result<Tensor> {
        weight.map_or_else(|| Ok(x.clone()), |weight| self.norm(&x, weight))
    }
}

// === impl Block ===

impl Block {
    fn read(shard: &ModelShard, index: usize, is_trained: bool, reader: &mut WeightReader<'_>) -> crate::Result<Self> {
        let tensors = shard.layer(index);
        Ok(Self {
            settings: shard.config.layers[index],
            mixer: Mixer::read(shard, &tensors, is_trained, reader)?,
            output: reader.projection(&tensors.output, None, is_trained)?,
            gate: reader.projection(&tensors.gate, None, is_trained)?,
            up: reader.projection(&tensors.up, None, is_trained)?,
            down: reader.projection(&tensors.down, None, is_trained)?,
            norms: tensors.norms.try_map(|norm| reader.vector(norm, is_trained))?,
        })
    }
}

// === impl Mixer ===

impl Mixer {
    fn read(
        shard: &ModelShard,
        tensors: &LayerTensors,
        is_trained: bool,
        reader: &mut WeightReader<'_>,
    ) -> crate::Result<Self> {
        let config = &shard.config;
        if let (Some(rule_tensors), Some(sizes)) = (&tensors.delta_rule, config.delta_rule) {
            let settings = DeltaRuleSettings { sizes, norm_eps: config.norm_eps.into() };
            return Ok(Self::DeltaRule(DeltaRuleLayer::read(settings, tensors, rule_tensors, is_trained, reader)?));
        }

        let qkv = shard.blueprint().projections.qkv;
        if let QkvMatrices::GroupedByKeyHead(_) = qkv {
            let fused = reader.projection(&tensors.queries, None, is_trained)?;
            return Ok(Self::Attention(Qkv::GroupedByKeyHead(fused)));
        }

        let [q, k, v] = match &tensors.biases {
            Some([q, k, v]) => [Some(q), Some(k), Some(v)],
            None => [None; 3],
        };
        let projections = [
            reader.projection(&tensors.queries, q, is_trained)?,
            reader.projection(&tensors.keys, k, is_trained)?,
            reader.projection(&tensors.values, v, is_trained)?,
        ];
        Ok(Self::Attention(match qkv {
            QkvMatrices::GatedQueries { .. } => Qkv::GatedQueries(projections),
            _ => Qkv::Separate(projections),
        }))
    }
}
