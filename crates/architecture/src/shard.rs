//! A rank's shard of a model: its sizes and its slices of the stored tensors. Both forward passes load the slices that
//! are defined here.
//!
//! Tensor parallelism as in Megatron-LM (Shoeybi et al. 2019):
//! - The query, key, value, gate and up projections are split by output, so a rank owns whole heads. In a gated delta
//!   rule, it owns key heads with all their value heads.
//! - The output and down projections are split by input. Their partial results are summed over the ranks.
//! - Embedding, norms and the residual stream are the same on every rank.

use std::ops::Range;

use crate::blueprint::{Blueprint, DeltaRule, DeltaRuleSizes, LayerNorms, QkvMatrices};
use crate::config::Config;
use crate::head::SCORE_WEIGHT;
use crate::layers::LayerKind;
use crate::output::Output;
use crate::slice::{MatrixSlice, Rows, VectorSlice};

/// One rank's shard of a model.
#[derive(Debug, Clone)]
pub struct ModelShard {
    /// Settings of the whole model.
    pub config: Config,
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

// === impl ModelShard ===

impl ModelShard {
    /// Creates the shard of `rank`. `world_size` must fit the model: see [`Config::check_world_size`].
    pub fn new(config: &Config, rank: usize, world_size: usize) -> Self {
        let (heads, kv_heads) = (config.heads / world_size, config.kv_heads / world_size);
        Self {
            config: config.clone(),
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
        self.config.blueprint
    }

    /// Returns this rank's range of `size` items that are split evenly over the ranks.
    pub fn own(&self, size: usize) -> Range<usize> {
        size * self.rank / self.world_size..size * (self.rank + 1) / self.world_size
    }

    /// Returns the embedding. Every rank holds all of it.
    pub fn embedding(&self) -> MatrixSlice {
        let shape = [self.config.vocab, self.config.hidden];
        MatrixSlice {
            name: weight(self.blueprint().embedding),
            shape,
            rows: (0..shape[0]).into(),
            columns: 0..shape[1],
        }
    }

    /// Returns the norm after the last layer.
    pub fn final_norm(&self) -> VectorSlice {
        VectorSlice::whole(weight(self.blueprint().final_norm), self.config.hidden)
    }

    /// Returns this rank's columns of the score head. None if the output is features.
    pub fn head(&self) -> Option<MatrixSlice> {
        let (outputs, hidden) = (self.config.outputs(), self.config.hidden);
        let slice = MatrixSlice {
            name: SCORE_WEIGHT.to_owned(),
            shape: [outputs, hidden],
            rows: (0..outputs).into(),
            columns: self.own(hidden),
        };
        (self.config.output == Output::Score).then_some(slice)
    }

    /// Returns the slices of the tensors of layer `number`.
    pub fn layer(&self, number: usize) -> LayerTensors {
        let (config, blueprint) = (&self.config, self.blueprint());
        let (of, names) = (&blueprint.projections, &blueprint.norms);
        let name = |part: &str| format!("{}.{number}.{part}", blueprint.layers);
        let norm = |part: &str, len: usize| VectorSlice::whole(weight(&name(part)), len);
        let of_rows = |part: Option<&str>| part.map(|part| norm(part, config.hidden));
        let norms = LayerNorms {
            before_attention: norm(names.before_attention, config.hidden),
            after_attention: of_rows(names.after_attention),
            before_mlp: norm(names.before_mlp, config.hidden),
            after_mlp: of_rows(names.after_mlp),
            queries: None,
            keys: None,
        };
        let mlp = [
            self.by_output(name(of.gate), config.intermediate),
            self.by_output(name(of.up), config.intermediate),
            self.by_input(name(of.down), config.intermediate),
        ];
        match (config.layers[number].kind, &blueprint.delta_rule, config.delta_rule) {
            (LayerKind::DeltaRule, Some(rule), Some(sizes)) => self.delta_rule_layer(name, (rule, sizes), norms, mlp),
            _ => {
                let of_heads = |part: Option<&str>| part.map(|part| norm(part, config.head_dim));
                let norms = LayerNorms { queries: of_heads(names.queries), keys: of_heads(names.keys), ..norms };
                self.attention_layer(name, norms, mlp)
            }
        }
    }

    /// Returns a slice of a projection that is split by output. `name` lacks the suffix.
    fn by_output(&self, name: String, rows: usize) -> MatrixSlice {
        let hidden = self.config.hidden;
        MatrixSlice { name: weight(&name), shape: [rows, hidden], rows: self.own(rows).into(), columns: 0..hidden }
    }

    /// Returns a slice of a projection that is split by input. `name` lacks the suffix.
    fn by_input(&self, name: String, columns: usize) -> MatrixSlice {
        let hidden = self.config.hidden;
        MatrixSlice {
            name: weight(&name),
            shape: [hidden, columns],
            rows: (0..hidden).into(),
            columns: self.own(columns),
        }
    }

    fn attention_layer(
        &self,
        name: impl Fn(&str) -> String,
        norms: LayerNorms<VectorSlice>,
        [gate, up, down]: [MatrixSlice; 3],
    ) -> LayerTensors {
        let output = self.by_input(name(self.blueprint().projections.output), self.config.heads * self.config.head_dim);
        let (output_gate, ([queries, keys, values], biases)) = (self.attention_gate(&name), self.qkv(name));
        LayerTensors { queries, keys, values, biases, output_gate, delta_rule: None, output, gate, up, down, norms }
    }

    fn delta_rule_layer(
        &self,
        name: impl Fn(&str) -> String,
        (rule, sizes): (&DeltaRule, DeltaRuleSizes),
        norms: LayerNorms<VectorSlice>,
        [gate, up, down]: [MatrixSlice; 3],
    ) -> LayerTensors {
        let (keys, values) = (sizes.key_width(), sizes.value_width());
        // the rows of queries, keys and values, one after the other
        let parts = [(0, keys), (keys, keys), (2 * keys, values)];
        let slices = |part: &str, width: usize| {
            parts.map(|(first, len)| {
                let own = self.own(len);
                MatrixSlice {
                    name: weight(&name(part)),
                    shape: [2 * keys + values, width],
                    rows: (first + own.start..first + own.end).into(),
                    columns: 0..width,
                }
            })
        };
        let of_heads =
            |part: &str| VectorSlice { name: name(part), len: sizes.value_heads, own: self.own(sizes.value_heads) };
        let delta_rule = DeltaRuleTensors {
            convolutions: slices(rule.convolution, sizes.kernel),
            strength: self.by_output(name(rule.strength), sizes.value_heads),
            decay: self.by_output(name(rule.decay), sizes.value_heads),
            decay_bias: of_heads(rule.decay_bias),
            decay_rate: of_heads(rule.decay_rate),
            norm: VectorSlice::whole(weight(&name(rule.norm)), sizes.value_dim),
        };
        let [queries, keys, of_values] = slices(rule.qkv, self.config.hidden);
        LayerTensors {
            queries,
            keys,
            values: of_values,
            biases: None,
            output_gate: Some(self.by_output(name(rule.gate), values)),
            delta_rule: Some(delta_rule),
            output: self.by_input(name(rule.output), values),
            gate,
            up,
            down,
            norms,
        }
    }

    /// Returns the slices of the query, key and value projections of a layer, and their biases. `name` returns the full
    /// name of a layer's tensor.
    fn qkv(&self, name: impl Fn(&str) -> String) -> ([MatrixSlice; 3], Option<[VectorSlice; 3]>) {
        let config = &self.config;
        let (hidden, head_dim) = (config.hidden, config.head_dim);
        let slice = |part: &str, height: usize, rows: Rows| MatrixSlice {
            name: weight(&name(part)),
            shape: [height, hidden],
            rows,
            columns: 0..hidden,
        };
        match self.blueprint().projections.qkv {
            QkvMatrices::Separate { queries, keys, values, biased } => {
                let (query_rows, key_rows) = (config.heads * head_dim, config.kv_heads * head_dim);
                let parts = [(queries, query_rows), (keys, key_rows), (values, key_rows)];
                let bias =
                    |(part, len): (&str, usize)| VectorSlice { name: name(part) + ".bias", len, own: self.own(len) };
                (parts.map(|(part, rows)| slice(part, rows, self.own(rows).into())), biased.then(|| parts.map(bias)))
            }
            QkvMatrices::GatedQueries { queries, keys, values } => {
                let keys_values = [keys, values].map(|part| self.by_output(name(part), config.kv_heads * head_dim));
                let [keys, values] = keys_values;
                ([self.gated_queries(name(queries), 0), keys, values], None)
            }
            QkvMatrices::GroupedByKeyHead(part) => {
                let queries = config.heads / config.kv_heads * head_dim;
                let group = queries + 2 * head_dim;
                let (groups, first) = (self.own(config.kv_heads), self.own(config.kv_heads).start * group);
                let rows = |offset: usize, run: usize| Rows::strided(first + offset, run, group, groups.len());
                let all = [rows(0, queries), rows(queries, head_dim), rows(queries + head_dim, head_dim)];
                (all.map(|rows| slice(part, config.kv_heads * group, rows)), None)
            }
        }
    }

    /// Returns the slice of the projection of attention's gate, if there is one.
    fn attention_gate(&self, name: impl Fn(&str) -> String) -> Option<MatrixSlice> {
        match self.blueprint().projections.qkv {
            QkvMatrices::GatedQueries { queries, .. } => Some(self.gated_queries(name(queries), self.config.head_dim)),
            QkvMatrices::Separate { .. } | QkvMatrices::GroupedByKeyHead(_) => None,
        }
    }

    /// Returns a slice of a projection with a query and a gate for each head: the queries, or from row `head_dim` of
    /// each head on, the gates.
    fn gated_queries(&self, name: String, first: usize) -> MatrixSlice {
        let (heads, head_dim, hidden) = (self.config.heads, self.config.head_dim, self.config.hidden);
        let own = self.own(heads);
        MatrixSlice {
            name: weight(&name),
            shape: [2 * heads * head_dim, hidden],
            rows: Rows::strided(2 * own.start * head_dim + first, head_dim, 2 * head_dim, own.len()),
            columns: 0..hidden,
        }
    }

    /// Returns the widths of a layer's fused input projection and of the input of its output projection, on a device.
    /// Attention projects queries, keys, values and gates. A gated delta rule has strengths and decays as well.
    pub fn mixer_widths(&self, kind: LayerKind) -> (usize, usize) {
        match (kind, self.delta_rule) {
            (LayerKind::DeltaRule, Some(sizes)) => {
                let width = 2 * (sizes.key_width() + sizes.value_width() + sizes.value_heads);
                // the rows of a matmul's result are aligned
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
            + self.head().map_or(0, |head| head.elements())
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
        ModelShard::new(self, 0, world_size).parameters()
    }

    /// Returns the floating-point operations of all layers' matmuls for one token, without attention.
    pub fn matmul_flops_per_token(&self) -> f64 {
        let shard = ModelShard::new(self, 0, 1);
        let elements = |layer| shard.layer(layer).matrices().map(MatrixSlice::elements).sum::<usize>();
        2.0 * (0..self.layers.len()).map(elements).sum::<usize>() as f64
    }
}

// === impl LayerTensors ===

impl LayerTensors {
    /// Iterates over all projections.
    pub fn matrices(&self) -> impl Iterator<Item = &MatrixSlice> {
        let of_delta_rule = self.delta_rule.iter().flat_map(|rule| [&rule.strength, &rule.decay]);
        let all = [&self.queries, &self.keys, &self.values, &self.output, &self.gate, &self.up, &self.down];
        all.into_iter().chain(&self.output_gate).chain(of_delta_rule)
    }

    fn parameters(&self) -> usize {
        let of_delta_rule = self.delta_rule.iter().flat_map(|rule| {
            let vectors = [&rule.decay_bias, &rule.decay_rate, &rule.norm].map(|part| part.own.len());
            rule.convolutions.iter().map(MatrixSlice::elements).chain(vectors)
        });
        let vectors = self.biases.iter().flatten().chain(self.norms.iter()).map(|part| part.own.len());
        self.matrices().map(MatrixSlice::elements).chain(vectors).chain(of_delta_rule).sum()
    }
}

fn weight(name: &str) -> String {
    format!("{name}.weight")
}
