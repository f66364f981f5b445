//! Llama-3 and compatible models (transformers, models/llama): one norm before attention and one before the MLP.

use crate::blueprint::*;

pub(super) const BLUEPRINT: Blueprint = Blueprint {
    name: "Llama",
    model_type: "llama",
    multimodal: None,
    embedding: "model.embed_tokens",
    embedding_scale: EmbeddingScale::One,
    layers: "model.layers",
    projections: Projections::LLAMA,
    norms: LayerNorms {
        before_attention: "input_layernorm",
        after_attention: None,
        before_mlp: "post_attention_layernorm",
        after_mlp: None,
        queries: None,
        keys: None,
    },
    final_norm: "model.norm",
    norm_weight: NormWeight::Stored,
    activation: Activation::Silu,
    activation_field: "hidden_act",
    rope_pairs: RopePairs::Halves,
    ropes: Ropes::One,
    default_rotary_fraction: 1.0,
    attention_scale: AttentionScale::HeadDim,
    soft_cap: SoftCap::None,
    windows: Windows::Never,
    delta_rule: None,
    ignored_tensors: &[],
    tied_by_default: false,
    default_kv_heads: None,
    default_head_dim: None,
    unsupported_dtypes: &[],
    must_be_off: "attention_bias mlp_bias",
    without_effect: "pretraining_tp",
};
