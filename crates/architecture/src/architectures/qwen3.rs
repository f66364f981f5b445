//! Qwen3 (transformers, models/qwen3): Llama with a norm on each query and key head, before the rotary embedding.

use crate::blueprint::*;

pub(super) const BLUEPRINT: Blueprint = Blueprint {
    name: "Qwen3",
    model_type: "qwen3",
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
        queries: Some("self_attn.q_norm"),
        keys: Some("self_attn.k_norm"),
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
    windows: Windows::IfEnabled { default: 4096, default_first: 28 },
    delta_rule: None,
    ignored_tensors: &[],
    tied_by_default: false,
    default_kv_heads: Some(32),
    default_head_dim: Some(128),
    unsupported_dtypes: &[],
    must_be_off: "attention_bias",
    without_effect: "",
};
