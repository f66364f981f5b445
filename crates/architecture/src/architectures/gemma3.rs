//! Gemma-3, text (transformers, models/gemma3): Gemma-2 with a norm on each query and key head in place of the soft
//! cap, a sliding window on all but every sixth layer, and another rotary embedding on these layers.

use crate::blueprint::*;
use crate::dtype::Dtype;

pub(super) const BLUEPRINT: Blueprint = Blueprint {
    name: "Gemma3Text",
    model_type: "gemma3_text",
    multimodal: Some(Multimodal {
        model_type: "gemma3",
        image_fields: "boi_token_id boi_token_index eoi_token_id eoi_token_index image_token_id image_token_index \
            mm_tokens_per_image vision_config",
        text_defaults: &[
            ("vocab_size", 262_208),
            ("hidden_size", 2304),
            ("intermediate_size", 9216),
            ("num_hidden_layers", 26),
            ("num_attention_heads", 8),
            ("max_position_embeddings", 131_072),
        ],
    }),
    embedding: "model.embed_tokens",
    embedding_scale: EmbeddingScale::RootOfHidden,
    layers: "model.layers",
    projections: Projections::LLAMA,
    norms: LayerNorms {
        before_attention: "input_layernorm",
        after_attention: Some("post_attention_layernorm"),
        before_mlp: "pre_feedforward_layernorm",
        after_mlp: Some("post_feedforward_layernorm"),
        queries: Some("self_attn.q_norm"),
        keys: Some("self_attn.k_norm"),
    },
    final_norm: "model.norm",
    language_head: "lm_head",
    logit_cap: SoftCap::Field { name: "final_logit_softcapping", default: None },
    norm_weight: NormWeight::OnePlusStored,
    activation: Activation::GeluTanh,
    activation_field: "hidden_activation",
    activation_alias: None,
    rope_pairs: RopePairs::Halves,
    ropes: Ropes::ByWindow { default: 1e6, sliding_field: "rope_local_base_freq", default_sliding: 1e4 },
    default_rotary_fraction: 1.0,
    attention_scale: AttentionScale::Field { name: "query_pre_attn_scalar", default: 256.0 },
    soft_cap: SoftCap::None,
    windows: Windows::AllButEvery { default: 4096, default_period: 6 },
    delta_rule: None,
    // the parts that read images
    ignored_tensors: &["vision_tower.", "multi_modal_projector."],
    tied_by_default: true,
    default_kv_heads: Some(4),
    default_head_dim: Some(256),
    // the residual stream exceeds it in the middle layers
    unsupported_dtypes: &[(Dtype::F16, "Gemma-3's activations exceed the range of f16 (at most 65504)")],
    must_be_off: "attention_bias use_bidirectional_attention",
    // final_logit_softcapping applies to the language head, which is read only for labels
    without_effect: "hidden_act attn_logit_softcapping final_logit_softcapping cache_implementation _sliding_window_pattern",
};
