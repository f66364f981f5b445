//! The first Gemma (transformers, models/gemma): Llama's layers with GELU, norm weights stored as w - 1, and a scaled
//! embedding.

use crate::blueprint::*;

pub(super) const BLUEPRINT: Blueprint = Blueprint {
    name: "Gemma",
    model_type: "gemma",
    multimodal: None,
    embedding: "model.embed_tokens",
    embedding_scale: EmbeddingScale::RootOfHidden,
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
    language_head: "lm_head",
    logit_cap: SoftCap::None,
    norm_weight: NormWeight::OnePlusStored,
    activation: Activation::GeluTanh,
    activation_field: "hidden_act",
    // the published files have this name, and their models were trained with tanh
    activation_alias: Some("gelu"),
    rope_pairs: RopePairs::Halves,
    ropes: Ropes::One,
    default_rotary_fraction: 1.0,
    attention_scale: AttentionScale::HeadDim,
    soft_cap: SoftCap::None,
    windows: Windows::Never,
    delta_rule: None,
    ignored_tensors: &[],
    tied_by_default: true,
    default_kv_heads: Some(16),
    default_head_dim: Some(256),
    unsupported_dtypes: &[],
    must_be_off: "attention_bias use_bidirectional_attention",
    without_effect: "hidden_activation",
};
