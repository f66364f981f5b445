//! Mistral (transformers, models/mistral): Llama with a sliding window on every layer.

use crate::blueprint::*;

pub(super) const BLUEPRINT: Blueprint = Blueprint {
    name: "Mistral",
    model_type: "mistral",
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
    windows: Windows::Always { default: 4096 },
    delta_rule: None,
    ignored_tensors: &[],
    tied_by_default: false,
    default_kv_heads: Some(8),
    default_head_dim: None,
    unsupported_dtypes: &[],
    must_be_off: "",
    without_effect: "",
};
