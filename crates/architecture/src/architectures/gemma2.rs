//! Gemma-2 (transformers, models/gemma2). Each layer computes this, for x [tokens, hidden]:
//!
//! ```text
//! x += norm(sum_over_ranks(output(attention(qkv(norm(x))))))
//! h  = norm(x)
//! x += norm(sum_over_ranks(down(gelu(gate(h)) * up(h))))
//! ```
//!
//! Norm weights are stored as w - 1, attention scores are soft-capped, every other layer has a sliding window, and the
//! embedding is scaled.

use crate::blueprint::*;
use crate::dtype::Dtype;

pub(super) const BLUEPRINT: Blueprint = Blueprint {
    name: "Gemma2",
    model_type: "gemma2",
    multimodal: None,
    embedding: "model.embed_tokens",
    embedding_scale: EmbeddingScale::RootOfHidden,
    layers: "model.layers",
    projections: Projections::LLAMA,
    norms: LayerNorms {
        before_attention: "input_layernorm",
        after_attention: Some("post_attention_layernorm"),
        before_mlp: "pre_feedforward_layernorm",
        after_mlp: Some("post_feedforward_layernorm"),
        queries: None,
        keys: None,
    },
    final_norm: "model.norm",
    language_head: "lm_head",
    logit_cap: SoftCap::Field { name: "final_logit_softcapping", default: Some(30.0) },
    norm_weight: NormWeight::OnePlusStored,
    activation: Activation::GeluTanh,
    activation_field: "hidden_activation",
    activation_alias: None,
    rope_pairs: RopePairs::Halves,
    ropes: Ropes::One,
    default_rotary_fraction: 1.0,
    attention_scale: AttentionScale::Field { name: "query_pre_attn_scalar", default: 256.0 },
    soft_cap: SoftCap::Field { name: "attn_logit_softcapping", default: Some(50.0) },
    windows: Windows::Alternating { default: 4096 },
    delta_rule: None,
    ignored_tensors: &[],
    tied_by_default: true,
    default_kv_heads: Some(4),
    default_head_dim: Some(256),
    // the residual stream exceeds it in the middle layers
    unsupported_dtypes: &[(Dtype::F16, "Gemma-2's activations exceed the range of f16 (at most 65504)")],
    must_be_off: "attention_bias use_bidirectional_attention",
    // final_logit_softcapping applies to the language head, which is read only for labels
    without_effect: "hidden_act final_logit_softcapping sliding_window_size cache_implementation",
};
