//! Data that describes an architecture. `architectures/` holds one constant for each, named like the configuration and
//! modeling files in transformers.
//!
//! The reader of config.json and both forward passes (CPU and device) follow it. No field has a default, and no `match`
//! on its enums has a wildcard arm. So an architecture must state every property, and a new property does not compile
//! until config.json, the CPU and the devices support it.

use crate::dtype::Dtype;

/// The description of an architecture.
#[derive(Debug, PartialEq)]
pub struct Blueprint {
    /// Prefix of transformers' class names, such as "Llama".
    pub name: &'static str,
    /// Value of `model_type` in config.json.
    pub model_type: &'static str,
    /// Class of models that contain this one and also read images. Their images are not implemented.
    pub multimodal: Option<Multimodal>,
    /// Name of the embedding.
    pub embedding: &'static str,
    /// Factor that embeddings are multiplied by.
    pub embedding_scale: EmbeddingScale,
    /// Prefix of the names of a layer's tensors, before the layer number.
    pub layers: &'static str,
    /// Names of a layer's weight matrices.
    pub projections: Projections,
    /// Names of a layer's norms.
    pub norms: LayerNorms<&'static str>,
    /// Name of the norm after the last layer.
    pub final_norm: &'static str,
    /// Name of the matrix that gives the logits of the next token.
    pub language_head: &'static str,
    /// Soft cap of these logits.
    pub logit_cap: SoftCap,
    /// Meaning of the stored weights of norms.
    pub norm_weight: NormWeight,
    /// Activation function of the MLP.
    pub activation: Activation,
    /// Field of config.json that names the activation.
    pub activation_field: &'static str,
    /// Name of another function that transformers replaces by this activation when it reads that field.
    pub activation_alias: Option<&'static str>,
    /// Elements of a head that the rotary embedding rotates together.
    pub rope_pairs: RopePairs,
    /// Rotary embeddings of the layers.
    pub ropes: Ropes,
    /// Default of `partial_rotary_factor`, the part of each head that the rotary embedding rotates, from its start. If it
    /// is 1, no other value is implemented.
    pub default_rotary_fraction: f64,
    /// Scale of the query-key products.
    pub attention_scale: AttentionScale,
    /// Soft cap of the attention scores.
    pub soft_cap: SoftCap,
    /// Layers with sliding-window attention.
    pub windows: Windows,
    /// Layers with a gated delta rule in place of attention. None: all layers have attention.
    pub delta_rule: Option<DeltaRule>,
    /// Prefixes of tensors that do not affect the scores, without the `model.` before them.
    pub ignored_tensors: &'static [&'static str],
    /// Default of `tie_word_embeddings`.
    pub tied_by_default: bool,
    /// Default of `num_key_value_heads`. None: the number of query heads.
    pub default_kv_heads: Option<usize>,
    /// Default of `head_dim`. None: hidden / heads.
    pub default_head_dim: Option<usize>,
    /// Dtypes that the architecture cannot be computed in, each with the reason.
    pub unsupported_dtypes: &'static [(Dtype, &'static str)],
    /// Fields of config.json that transformers' class reads, and that are implemented only where they are off.
    /// Separated by spaces. Fields that are common to all architectures are listed in `fields.rs`.
    pub must_be_off: &'static str,
    /// Fields of config.json that do not affect the scores. Separated by spaces. Fields that are common to all
    /// architectures are listed in `fields.rs`.
    pub without_effect: &'static str,
}

/// A class of models that contain a text model and also read images. The settings of the text model are in `text_config`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Multimodal {
    /// Value of `model_type` in config.json.
    pub model_type: &'static str,
    /// Fields of config.json for images. Separated by spaces.
    pub image_fields: &'static str,
    /// Defaults of the sizes that published files leave out of `text_config`.
    pub text_defaults: &'static [(&'static str, usize)],
}

/// Factor that embeddings are multiplied by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EmbeddingScale {
    /// No scale.
    One,
    /// Square root of the hidden size, rounded to the dtype of the computation.
    RootOfHidden,
}

/// Names of a layer's weight matrices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Projections {
    /// Query, key and value projections.
    pub qkv: QkvMatrices,
    /// Output projection of attention.
    pub output: &'static str,
    /// Gate projection of the MLP.
    pub gate: &'static str,
    /// Up projection of the MLP.
    pub up: &'static str,
    /// Down projection of the MLP.
    pub down: &'static str,
}

/// Names of the query, key and value projections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QkvMatrices {
    /// One matrix each.
    Separate {
        /// Name of the query projection.
        queries: &'static str,
        /// Name of the key projection.
        keys: &'static str,
        /// Name of the value projection.
        values: &'static str,
        /// True if all three add a bias.
        biased: bool,
    },
    /// One matrix each, without a bias. The query projection has two parts for each head: the query, and a gate. The
    /// output of the head is multiplied by the sigmoid of the gate.
    GatedQueries {
        /// Name of the projection of queries and gates.
        queries: &'static str,
        /// Name of the key projection.
        keys: &'static str,
        /// Name of the value projection.
        values: &'static str,
    },
    /// One matrix without a bias. Its rows are grouped by key head: the query heads that use the key head, then the key
    /// head, then the value head.
    GroupedByKeyHead(&'static str),
}

/// The norms of a layer. `T` is the name of a norm, its tensor, or its loaded weights.
#[derive(Debug, Clone, PartialEq)]
pub struct LayerNorms<T> {
    /// Norm of the input of attention.
    pub before_attention: T,
    /// Norm of the attention output, before it is added to the residual stream.
    pub after_attention: Option<T>,
    /// Norm of the input of the MLP.
    pub before_mlp: T,
    /// Norm of the MLP output, before it is added to the residual stream.
    pub after_mlp: Option<T>,
    /// Norm of each query head, before the rotary embedding.
    pub queries: Option<T>,
    /// Norm of each key head, before the rotary embedding.
    pub keys: Option<T>,
}

/// Factor of a norm: the stored weight w, or 1 + w.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NormWeight {
    /// w.
    Stored,
    /// 1 + w.
    OnePlusStored,
}

/// Activation function of the MLP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activation {
    /// 0.5 x (1 + tanh(sqrt(2/pi) (x + 0.044715 x^3))).
    GeluTanh,
    /// x / (1 + exp(-x)).
    Silu,
}

/// Pairs of elements of a head that the rotary embedding rotates together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RopePairs {
    /// Element i of the first half with element i of the second half.
    Halves,
}

/// Rotary embeddings of the layers.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Ropes {
    /// The same for all layers.
    One,
    /// Layers with a sliding window have their own, without scaling.
    ByWindow {
        /// Default of `rope_theta`, the base for layers without a window.
        default: f64,
        /// Field of config.json with the base for layers with a window.
        sliding_field: &'static str,
        /// Default of that field.
        default_sliding: f64,
    },
}

/// Scale of the query-key products: this number to the power of -1/2.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum AttentionScale {
    /// The width of a head.
    HeadDim,
    /// A field of config.json.
    Field {
        /// Name of the field.
        name: &'static str,
        /// Default of the field.
        default: f64,
    },
}

/// Soft cap of attention scores or of logits: cap x tanh(value / cap).
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum SoftCap {
    /// No cap.
    None,
    /// A field of config.json. The value null means no cap.
    Field {
        /// Name of the field.
        name: &'static str,
        /// Default of the field.
        default: Option<f64>,
    },
}

/// Layers with sliding-window attention, and the values that `layer_types` may have. `default` is the default of
/// `sliding_window`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Windows {
    /// No layer. config.json has no field for it.
    Never,
    /// All layers, unless `sliding_window` is null.
    Always {
        /// Default window.
        default: usize,
    },
    /// The layers named in `layer_types`; by default every other layer, from layer 0 on.
    Alternating {
        /// Default window.
        default: usize,
    },
    /// The layers named in `layer_types`; by default all but every n-th, where n is `sliding_window_pattern`.
    AllButEvery {
        /// Default window.
        default: usize,
        /// Default of n.
        default_period: usize,
    },
    /// The layers named in `layer_types`; by default all layers from `max_window_layers` on. No layer unless
    /// `use_sliding_window` is true.
    IfEnabled {
        /// Default window.
        default: usize,
        /// Default of `max_window_layers`.
        default_first: usize,
    },
}

/// Layers with a gated delta rule (Yang, Kautz and Hatamizadeh 2024) in place of attention. Each head has a state, a
/// matrix that every token changes. `layer_types` names these layers; by default all but every n-th are, where n is
/// `full_attention_interval`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeltaRule {
    /// Default of n.
    pub default_period: usize,
    /// Default sizes.
    pub default: DeltaRuleSizes,
    /// Name of the projection of queries, keys and values. Its rows are all query heads, all key heads and all value
    /// heads.
    pub qkv: &'static str,
    /// Name of the convolution over the last tokens, for each output of that projection.
    pub convolution: &'static str,
    /// Name of the projection of the output's gate.
    pub gate: &'static str,
    /// Name of the projection of beta, the strength of an update.
    pub strength: &'static str,
    /// Name of the projection of the decay.
    pub decay: &'static str,
    /// Name of the bias of the decay.
    pub decay_bias: &'static str,
    /// Name of the logarithm of the decay's rate.
    pub decay_rate: &'static str,
    /// Name of the norm of each head's output. Its factor is the stored weight.
    pub norm: &'static str,
    /// Name of the output projection.
    pub output: &'static str,
}

/// Sizes of a gated delta rule.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeltaRuleSizes {
    /// Number of query heads, and of key heads.
    pub key_heads: usize,
    /// Number of value heads, a multiple of the number of key heads. Consecutive ones share a query and a key.
    pub value_heads: usize,
    /// Width of a query and of a key.
    pub key_dim: usize,
    /// Width of a value.
    pub value_dim: usize,
    /// Number of tokens that the convolution reads.
    pub kernel: usize,
}

// === impl Projections ===

impl Projections {
    /// The names in Llama, which later architectures have kept.
    pub const LLAMA: Self = Self {
        qkv: QkvMatrices::llama(false),
        output: "self_attn.o_proj",
        gate: "mlp.gate_proj",
        up: "mlp.up_proj",
        down: "mlp.down_proj",
    };
    /// The names in Llama, with a gate beside the queries.
    pub const LLAMA_GATED: Self = Self {
        qkv: QkvMatrices::GatedQueries {
            queries: "self_attn.q_proj",
            keys: "self_attn.k_proj",
            values: "self_attn.v_proj",
        },
        ..Self::LLAMA
    };
    /// The names in Llama, with a bias on queries, keys and values.
    pub const LLAMA_BIASED: Self = Self { qkv: QkvMatrices::llama(true), ..Self::LLAMA };
}

// === impl QkvMatrices ===

impl QkvMatrices {
    const fn llama(biased: bool) -> Self {
        Self::Separate { queries: "self_attn.q_proj", keys: "self_attn.k_proj", values: "self_attn.v_proj", biased }
    }
}

// === impl DeltaRuleSizes ===

impl DeltaRuleSizes {
    /// Returns the width of all queries, which is that of all keys.
    pub fn key_width(&self) -> usize {
        self.key_heads * self.key_dim
    }

    /// Returns the width of all values.
    pub fn value_width(&self) -> usize {
        self.value_heads * self.value_dim
    }
}

// === impl EmbeddingScale ===

impl EmbeddingScale {
    /// Returns the factor for numbers of `dtype`.
    pub fn factor(self, hidden: usize, dtype: Dtype) -> f64 {
        match self {
            Self::One => 1.0,
            Self::RootOfHidden => dtype.round((hidden as f32).sqrt()).into(),
        }
    }
}

// === impl LayerNorms ===

impl<T> LayerNorms<T> {
    /// Iterates over the norms that the architecture has.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        let optional = [&self.after_attention, &self.after_mlp, &self.queries, &self.keys];
        [&self.before_attention, &self.before_mlp].into_iter().chain(optional.into_iter().flatten())
    }

    /// Converts each norm with `convert`.
    pub fn try_map<U, E>(&self, mut convert: impl FnMut(&T) -> Result<U, E>) -> Result<LayerNorms<U>, E> {
        let before_attention = convert(&self.before_attention)?;
        let before_mlp = convert(&self.before_mlp)?;
        let mut convert_optional = |norm: &Option<T>| norm.as_ref().map(&mut convert).transpose();
        Ok(LayerNorms {
            before_attention,
            after_attention: convert_optional(&self.after_attention)?,
            before_mlp,
            after_mlp: convert_optional(&self.after_mlp)?,
            queries: convert_optional(&self.queries)?,
            keys: convert_optional(&self.keys)?,
        })
    }
}

// === impl NormWeight ===

impl NormWeight {
    /// Returns the number that is added to the stored weights.
    pub fn offset(self) -> f32 {
        match self {
            Self::Stored => 0.0,
            Self::OnePlusStored => 1.0,
        }
    }
}

// === impl Activation ===

impl Activation {
    /// Returns the names of the function in transformers.
    pub fn names(self) -> &'static [&'static str] {
        match self {
            Self::GeluTanh => &["gelu_pytorch_tanh"],
            Self::Silu => &["silu", "swish"],
        }
    }
}
