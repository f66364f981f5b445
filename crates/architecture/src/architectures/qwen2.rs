//! Qwen2 and Qwen2.5 (transformers, models/qwen2): Llama with a bias on queries, keys and values, and an optional
//! sliding window from some layer on.

use crate::blueprint::*;

pub(super) const BLUEPRINT: Blueprint = Blueprint {
    name: "Qwen2",
    model_type: "qwen2",
    multimodal: None,
    embedding: "model.embed_tokens",
    embedding_scale: EmbeddingScale::One,
    layers: "model.layers",
    projections: Projections::LLAMA_BIASED,
    norms: LayerNorms {
        before_attention: "input_layernorm",
        after_attention: None,
        before_mlp: "post_attention_layernorm",
        after_mlp: None,
        queries: None,
        keys: None,
    },
    final_norm: "model.norm",
    language_head: "lm_head",
    logit_cap: SoftCap::None,
    norm_weight: NormWeight::Stored,
    activation: Activation::Silu,
    activation_field: "hidden_act",
    activation_alias: None,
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
    default_head_dim: None,
    unsupported_dtypes: &[],
    must_be_off: "",
    without_effect: "",
};
