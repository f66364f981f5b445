//! A rank's shard of a model: its sizes and its slices of the stored tensors. Both forward passes load the slices that
//! are defined here.
//!
//! Tensor parallelism as in Megatron-LM (Shoeybi et al. 2019):
//! - The query, key, value, gate and up projections are split by output, so a rank owns whole heads. In a gated delta
//!   rule, it owns key heads with all their value heads.
//! - The output and down projections are split by input. Their partial results are summed over the ranks.
//! - The head of a language model is split by output, in whole parts of the vocabulary.
//! - Embedding, norms and the residual stream are the same on every rank.

use std::ops::Range;

use protocol::{parts_of_rank, vocab_part};

use crate::backbone::Backbone;
use crate::blueprint::{Blueprint, DeltaRule, DeltaRuleSizes, LayerNorms, QkvMatrices};
use crate::config::Config;
use crate::error::Result;
use crate::head::SCORE_WEIGHT;
use crate::layers::LayerKind;
use crate::output::Output;
use crate::slice::{MatrixSlice, Rows, VectorSlice};

/// One rank's shard of a decoder.
#[derive(Debug, Clone)]
pub struct ModelShard {
    /// Settings of the whole model.
    pub config: Config,
    blueprint: &'static Blueprint,
    /// The rank.
    pub rank: usize,
    /// Number of ranks.
    pub world_size: usize,
    /// Number of this rank's query heads.
    pub heads: usize,
    /// Number of this rank's key heads.
    pub kv_heads: usize,
    /// heads x head_dim.
    pub query_width: usize,
    /// kv_heads x head_dim.
    pub key_width: usize,
    /// This rank's part of the width of the MLP.
    pub intermediate: usize,
    /// This rank's sizes of the gated delta rule, if the architecture has one.
    pub delta_rule: Option<DeltaRuleSizes>,
}

/// The tensors of a transformer block.
pub struct LayerTensors {
    /// Query projection.
    pub queries: MatrixSlice,
    /// Key projection.
    pub keys: MatrixSlice,
    /// Value projection.
    pub values: MatrixSlice,
    /// Biases of queries, keys and values.
    pub biases: Option<[VectorSlice; 3]>,
    /// Projection of a gate for each element of the input of the output projection.
    pub output_gate: Option<MatrixSlice>,
    /// Further tensors of a gated delta rule, if the layer has one in place of attention.
    pub delta_rule: Option<DeltaRuleTensors>,
    /// Output projection of attention or of the gated delta rule.
    pub output: MatrixSlice,
    /// Gate projection of the MLP.
    pub gate: MatrixSlice,
    /// Up projection of the MLP.
    pub up: MatrixSlice,
    /// Down projection of the MLP.
    pub down: MatrixSlice,
    /// Norms.
    pub norms: LayerNorms<VectorSlice>,
}

/// The tensors of a gated delta rule besides its queries, keys, values, gate and output.
pub struct DeltaRuleTensors {
    /// Weights of the convolution for the columns of queries, keys and values, [columns, kernel]. The stored tensor is
    /// [columns, 1, kernel].
    pub convolutions: [MatrixSlice; 3],
    /// Projection of beta, the strength of an update, one for each value head.
    pub strength: MatrixSlice,
    /// Projection of the decay, one for each value head.
    pub decay: MatrixSlice,
    /// Bias of the decay, one for each value head.
    pub decay_bias: VectorSlice,
    /// Logarithm of the decay's rate, one for each value head.
    pub decay_rate: VectorSlice,
    /// Norm of each value head's output.
    pub norm: VectorSlice,
}

/// The parts of a layer that are the same with attention and with a gated delta rule.
struct CommonTensors {
    gate: MatrixSlice,
    up: MatrixSlice,
    down: MatrixSlice,
    norms: LayerNorms<VectorSlice>,
}

// === impl ModelShard ===

impl ModelShard {
    /// Creates the shard of `rank`. `world_size` must fit the model: see [`Config::check_world_size`].
    ///
    /// # Errors
    /// If the model is no decoder.
    pub fn new(config: &Config, rank: usize, world_size: usize) -> Result<Self> {
        Ok(Self::of_decoder(config, config.backbone.blueprint()?, rank, world_size))
    }

    fn of_decoder(config: &Config, blueprint: &'static Blueprint, rank: usize, world_size: usize) -> Self {
        let heads = config.heads / world_size;
        let kv_heads = config.kv_heads / world_size;
        Self {
            config: config.clone(),
            blueprint,
            rank,
            world_size,
            heads,
            kv_heads,
            query_width: heads * config.head_dim,
            key_width: kv_heads * config.head_dim,
            intermediate: config.intermediate / world_size,
            delta_rule: config.delta_rule.map(|sizes| DeltaRuleSizes {
                key_heads: sizes.key_heads / world_size,
                value_heads: sizes.value_heads / world_size,
                ..sizes
            }),
        }
    }

    /// Returns the architecture.
    pub fn blueprint(&self) -> &'static Blueprint {
        self.blueprint
    }

    /// Returns this rank's range of `size` items that are split evenly over the ranks.
    pub fn rank_range(&self, size: usize) -> Range<usize> {
        size * self.rank / self.world_size..size * (self.rank + 1) / self.world_size
    }

    /// Returns the embedding. Every rank holds all of it.
    pub fn embedding(&self) -> MatrixSlice {
        let shape = [self.config.vocab, self.config.hidden];
        MatrixSlice {
            name: weight_name(self.blueprint().embedding),
            shape,
            rows: (0..shape[0]).into(),
            columns: 0..shape[1],
        }
    }

    /// Returns the norm after the last layer.
    pub fn final_norm(&self) -> VectorSlice {
        VectorSlice::whole(weight_name(self.blueprint().final_norm), self.config.hidden)
    }

    /// Returns this rank's columns of the score head. None unless the output is a score.
    pub fn head(&self) -> Option<MatrixSlice> {
        let outputs = self.config.outputs();
        let hidden = self.config.hidden;
        let slice = MatrixSlice {
            name: SCORE_WEIGHT.to_owned(),
            shape: [outputs, hidden],
            rows: (0..outputs).into(),
            columns: self.rank_range(hidden),
        };
        (self.config.output == Output::Score).then_some(slice)
    }

    /// Returns this rank's rows of the head of a language model. None unless the output is labels.
    pub fn language_head(&self) -> Option<MatrixSlice> {
        let Config { vocab, hidden, .. } = self.config;
        let slice = MatrixSlice {
            name: weight_name(self.blueprint().language_head),
            shape: [vocab, hidden],
            rows: self.vocab_range().into(),
            columns: 0..hidden,
        };
        (self.config.output == Output::Labels).then_some(slice)
    }

    /// Returns the parts of the vocabulary whose logits this rank computes.
    pub fn vocab_parts(&self) -> Range<usize> {
        parts_of_rank(self.rank, self.world_size)
    }

    /// Returns the token ids of these parts.
    pub fn vocab_range(&self) -> Range<usize> {
        let parts = self.vocab_parts();
        let first_token = |part| vocab_part(self.config.vocab, part).start;
        first_token(parts.start)..first_token(parts.end)
    }

    /// Returns the slices of the tensors of layer `number`.
    pub fn layer(&self, number: usize) -> LayerTensors {
        let config = &self.config;
        let blueprint = self.blueprint();
        let full_name = |part: &str| format!("{}.{number}.{part}", blueprint.layers);
        let row_norm = |part: &str| VectorSlice::whole(weight_name(&full_name(part)), config.hidden);

        let common = CommonTensors {
            gate: self.split_by_output(full_name(blueprint.projections.gate), config.intermediate),
            up: self.split_by_output(full_name(blueprint.projections.up), config.intermediate),
            down: self.split_by_input(full_name(blueprint.projections.down), config.intermediate),
            norms: LayerNorms {
                before_attention: row_norm(blueprint.norms.before_attention),
                after_attention: blueprint.norms.after_attention.map(row_norm),
                before_mlp: row_norm(blueprint.norms.before_mlp),
                after_mlp: blueprint.norms.after_mlp.map(row_norm),
                queries: None,
                keys: None,
            },
        };

        match (config.layers[number].kind, &blueprint.delta_rule, config.delta_rule) {
            (LayerKind::DeltaRule, Some(rule), Some(sizes)) => self.delta_rule_layer(full_name, rule, sizes, common),
            _ => self.attention_layer(full_name, common),
        }
    }

    /// Returns a slice of a projection that is split by output. `name` lacks the suffix.
    fn split_by_output(&self, name: String, rows: usize) -> MatrixSlice {
        let hidden = self.config.hidden;
        MatrixSlice {
            name: weight_name(&name),
            shape: [rows, hidden],
            rows: self.rank_range(rows).into(),
            columns: 0..hidden,
        }
    }

    /// Returns a slice of a projection that is split by input. `name` lacks the suffix.
    fn split_by_input(&self, name: String, columns: usize) -> MatrixSlice {
        let hidden = self.config.hidden;
        MatrixSlice {
            name: weight_name(&name),
            shape: [hidden, columns],
            rows: (0..hidden).into(),
            columns: self.rank_range(columns),
        }
    }

    /// Returns the tensors of a layer with attention. `full_name` adds the layer's prefix to the name of a tensor.
    fn attention_layer(&self, full_name: impl Fn(&str) -> String, common: CommonTensors) -> LayerTensors {
        let Config { heads, head_dim, .. } = self.config;
        let blueprint = self.blueprint;
        let CommonTensors { gate, up, down, mut norms } = common;

        let head_norm = |part: &str| VectorSlice::whole(weight_name(&full_name(part)), head_dim);
        norms.queries = blueprint.norms.queries.map(head_norm);
        norms.keys = blueprint.norms.keys.map(head_norm);

        let [queries, keys, values] = self.qkv(&full_name);
        LayerTensors {
            queries,
            keys,
            values,
            biases: self.qkv_biases(&full_name),
            output_gate: self.attention_gate(&full_name),
            delta_rule: None,
            output: self.split_by_input(full_name(blueprint.projections.output), heads * head_dim),
            gate,
            up,
            down,
            norms,
        }
    }

    /// Returns the tensors of a layer with a gated delta rule. `sizes` are those of the whole model.
    fn delta_rule_layer(
        &self,
        full_name: impl Fn(&str) -> String,
        rule: &DeltaRule,
        sizes: DeltaRuleSizes,
        common: CommonTensors,
    ) -> LayerTensors {
        let CommonTensors { gate, up, down, norms } = common;
        let key_width = sizes.key_width();
        let value_width = sizes.value_width();

        // The stored rows are those of all queries, then of all keys, then of all values.
        let sections = [(0, key_width), (key_width, key_width), (2 * key_width, value_width)];
        let qkv_slices = |part: &str, columns: usize| {
            sections.map(|(first_row, row_count)| {
                let rank_rows = self.rank_range(row_count);
                MatrixSlice {
                    name: weight_name(&full_name(part)),
                    shape: [2 * key_width + value_width, columns],
                    rows: (first_row + rank_rows.start..first_row + rank_rows.end).into(),
                    columns: 0..columns,
                }
            })
        };
        let head_vector = |part: &str| VectorSlice {
            name: full_name(part),
            len: sizes.value_heads,
            range: self.rank_range(sizes.value_heads),
        };

        let delta_rule = DeltaRuleTensors {
            convolutions: qkv_slices(rule.convolution, sizes.kernel),
            strength: self.split_by_output(full_name(rule.strength), sizes.value_heads),
            decay: self.split_by_output(full_name(rule.decay), sizes.value_heads),
            decay_bias: head_vector(rule.decay_bias),
            decay_rate: head_vector(rule.decay_rate),
            norm: VectorSlice::whole(weight_name(&full_name(rule.norm)), sizes.value_dim),
        };
        let [queries, keys, values] = qkv_slices(rule.qkv, self.config.hidden);
        LayerTensors {
            queries,
            keys,
            values,
            biases: None,
            output_gate: Some(self.split_by_output(full_name(rule.gate), value_width)),
            delta_rule: Some(delta_rule),
            output: self.split_by_input(full_name(rule.output), value_width),
            gate,
            up,
            down,
            norms,
        }
    }

    /// Returns the slices of the query, key and value projections of attention.
    fn qkv(&self, full_name: impl Fn(&str) -> String) -> [MatrixSlice; 3] {
        let Config { hidden, heads, kv_heads, head_dim, .. } = self.config;
        let split_heads = |part: &str, head_count: usize| self.split_by_output(full_name(part), head_count * head_dim);

        match self.blueprint().projections.qkv {
            QkvMatrices::Separate { queries, keys, values, .. } => {
                [split_heads(queries, heads), split_heads(keys, kv_heads), split_heads(values, kv_heads)]
            }
            QkvMatrices::GatedQueries { queries, keys, values } => {
                [self.gated_queries(full_name(queries), 0), split_heads(keys, kv_heads), split_heads(values, kv_heads)]
            }
            QkvMatrices::GroupedByKeyHead(part) => {
                let query_rows = heads / kv_heads * head_dim;
                let group_rows = query_rows + 2 * head_dim;
                let groups = self.rank_range(kv_heads);
                let in_each_group = |offset: usize, row_count: usize| MatrixSlice {
                    name: weight_name(&full_name(part)),
                    shape: [kv_heads * group_rows, hidden],
                    rows: Rows::strided(groups.start * group_rows + offset, row_count, group_rows, groups.len()),
                    columns: 0..hidden,
                };
                [
                    in_each_group(0, query_rows),
                    in_each_group(query_rows, head_dim),
                    in_each_group(query_rows + head_dim, head_dim),
                ]
            }
        }
    }

    /// Returns the slices of the biases of queries, keys and values, if there are any.
    fn qkv_biases(&self, full_name: impl Fn(&str) -> String) -> Option<[VectorSlice; 3]> {
        let Config { heads, kv_heads, head_dim, .. } = self.config;
        let bias = |part: &str, head_count: usize| {
            let len = head_count * head_dim;
            VectorSlice { name: full_name(part) + ".bias", len, range: self.rank_range(len) }
        };

        match self.blueprint().projections.qkv {
            QkvMatrices::Separate { queries, keys, values, biased } => {
                biased.then(|| [bias(queries, heads), bias(keys, kv_heads), bias(values, kv_heads)])
            }
            QkvMatrices::GatedQueries { .. } | QkvMatrices::GroupedByKeyHead(_) => None,
        }
    }

    /// Returns the slice of the projection of attention's gate, if there is one.
    fn attention_gate(&self, full_name: impl Fn(&str) -> String) -> Option<MatrixSlice> {
        match self.blueprint().projections.qkv {
            QkvMatrices::GatedQueries { queries, .. } => {
                Some(self.gated_queries(full_name(queries), self.config.head_dim))
            }
            QkvMatrices::Separate { .. } | QkvMatrices::GroupedByKeyHead(_) => None,
        }
    }

    /// Returns a slice of a projection with a query and a gate for each head. `offset` is the first row within a head:
    /// 0 for the queries, and `head_dim` for the gates.
    fn gated_queries(&self, name: String, offset: usize) -> MatrixSlice {
        let Config { hidden, heads, head_dim, .. } = self.config;
        let rank_heads = self.rank_range(heads);
        MatrixSlice {
            name: weight_name(&name),
            shape: [2 * heads * head_dim, hidden],
            rows: Rows::strided(2 * rank_heads.start * head_dim + offset, head_dim, 2 * head_dim, rank_heads.len()),
            columns: 0..hidden,
        }
    }

    /// Returns the widths of a layer's fused input projection and of the input of its output projection, on a device.
    /// Attention projects queries, keys, values and gates. A gated delta rule has strengths and decays as well.
    pub fn mixer_widths(&self, kind: LayerKind) -> (usize, usize) {
        match (kind, self.delta_rule) {
            (LayerKind::DeltaRule, Some(sizes)) => {
                let width = 2 * (sizes.key_width() + sizes.value_width() + sizes.value_heads);
                // The rows of a matmul's result are aligned.
                (width.next_multiple_of(8), sizes.value_width())
            }
            _ => {
                let gates = match self.blueprint().projections.qkv {
                    QkvMatrices::GatedQueries { .. } => self.query_width,
                    QkvMatrices::Separate { .. } | QkvMatrices::GroupedByKeyHead(_) => 0,
                };
                (self.query_width + 2 * self.key_width + gates, self.query_width)
            }
        }
    }

    /// Returns the shapes [output, input] of the weight matrices in a device's matmuls: for attention those of the input
    /// projection, its queries, the rest of it, and the output projection; then gate and up, and down; then input and
    /// output projections of a gated delta rule.
    pub fn matrix_shapes(&self) -> Vec<(usize, usize)> {
        let hidden = self.config.hidden;
        let (projected, queries) = self.mixer_widths(LayerKind::Attention);
        let mut shapes = vec![
            (projected, hidden),
            (queries, hidden),
            (projected - queries, hidden),
            (hidden, queries),
            (2 * self.intermediate, hidden),
            (hidden, self.intermediate),
        ];
        if self.delta_rule.is_some() {
            let (projected, values) = self.mixer_widths(LayerKind::DeltaRule);
            shapes.extend([(projected, hidden), (hidden, values)]);
        }
        shapes
    }

    /// Returns the number of parameters that this rank holds.
    pub fn parameters(&self) -> usize {
        let layers = (0..self.config.layers.len()).map(|number| self.layer(number).parameters());
        self.embedding().elements()
            + layers.sum::<usize>()
            + self.config.hidden
            + self.head().or(self.language_head()).map_or(0, |head| head.elements())
    }
}

// === impl Config ===

impl Config {
    /// Returns the number of parameters of the whole model, score head included.
    pub fn parameters(&self) -> usize {
        self.parameters_of_rank(1)
    }

    /// Returns the number of parameters that each of `world_size` ranks holds. Every rank holds the whole embedding and
    /// all norms.
    pub fn parameters_of_rank(&self, world_size: usize) -> usize {
        match &self.backbone {
            Backbone::Encoder(settings) => self.encoder_parameters(settings),
            Backbone::Decoder(blueprint) => ModelShard::of_decoder(self, blueprint, 0, world_size).parameters(),
        }
    }

    /// Returns the floating-point operations of all layers' matmuls for one token, without attention.
    pub fn matmul_flops_per_token(&self) -> f64 {
        let Backbone::Decoder(blueprint) = self.backbone else {
            return 2.0 * (self.layers.len() * self.hidden) as f64 * (4 * self.hidden + 2 * self.intermediate) as f64;
        };

        let shard = ModelShard::of_decoder(self, blueprint, 0, 1);
        let elements = |layer| shard.layer(layer).matrices().map(MatrixSlice::elements).sum::<usize>();
        2.0 * (0..self.layers.len()).map(elements).sum::<usize>() as f64
    }
}

// === impl LayerTensors ===

impl LayerTensors {
    /// Iterates over all projections.
    pub fn matrices(&self) -> impl Iterator<Item = &MatrixSlice> {
        let delta_rule = self.delta_rule.iter().flat_map(|rule| [&rule.strength, &rule.decay]);
        let always_present = [&self.queries, &self.keys, &self.values, &self.output, &self.gate, &self.up, &self.down];
        always_present.into_iter().chain(&self.output_gate).chain(delta_rule)
    }

    fn parameters(&self) -> usize {
        let delta_rule = self.delta_rule.iter().flat_map(|rule| {
            let vectors = [&rule.decay_bias, &rule.decay_rate, &rule.norm].map(|part| part.range.len());
            rule.convolutions.iter().map(MatrixSlice::elements).chain(vectors)
        });
        let vectors = self.biases.iter().flatten().chain(self.norms.iter()).map(|part| part.range.len());
        self.matrices().map(MatrixSlice::elements).chain(vectors).chain(delta_rule).sum()
    }
}

fn weight_name(name: &str) -> String {
    format!("{name}.weight")
}
