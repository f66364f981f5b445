//! Qwen3.5, text (transformers, models/qwen3_5): a gated delta rule in three of four layers. The others have attention
//! with a gate for each head, and a rotary embedding on the first quarter of a head.

use crate::blueprint::*;

pub(super) const BLUEPRINT: Blueprint = Blueprint {
    name: "Qwen3_5Text",
    model_type: "qwen3_5_text",
    multimodal: Some(Multimodal {
        model_type: "qwen3_5",
        image_fields: "image_token_id video_token_id vision_config vision_end_token_id vision_start_token_id",
        text_defaults: &[],
    }),
    embedding: "model.embed_tokens",
    embedding_scale: EmbeddingScale::One,
    layers: "model.layers",
    projections: Projections::LLAMA_GATED,
    norms: LayerNorms {
        before_attention: "input_layernorm",
        after_attention: None,
        before_mlp: "post_attention_layernorm",
        after_mlp: None,
        queries: Some("self_attn.q_norm"),
        keys: Some("self_attn.k_norm"),
    },
    final_norm: "model.norm",
    language_head: "lm_head",
    logit_cap: SoftCap::None,
    norm_weight: NormWeight::OnePlusStored,
    activation: Activation::Silu,
    activation_field: "hidden_act",
    activation_alias: None,
    rope_pairs: RopePairs::Halves,
    ropes: Ropes::One,
    default_rotary_fraction: 0.25,
    attention_scale: AttentionScale::HeadDim,
    soft_cap: SoftCap::None,
    windows: Windows::Never,
    delta_rule: Some(DeltaRule {
        default_period: 4,
        default: DeltaRuleSizes { key_heads: 16, value_heads: 32, key_dim: 128, value_dim: 128, kernel: 4 },
        qkv: "linear_attn.in_proj_qkv",
        convolution: "linear_attn.conv1d",
        gate: "linear_attn.in_proj_z",
        strength: "linear_attn.in_proj_b",
        decay: "linear_attn.in_proj_a",
        decay_bias: "linear_attn.dt_bias",
        decay_rate: "linear_attn.A_log",
        norm: "linear_attn.norm",
        output: "linear_attn.out_proj",
    }),
    // a head that predicts several tokens, and the part that reads images
    ignored_tensors: &["mtp.", "visual."],
    tied_by_default: false,
    default_kv_heads: Some(4),
    default_head_dim: Some(256),
    unsupported_dtypes: &[],
    must_be_off: "attention_bias",
    // the fields named mtp_... are of a head that predicts several tokens
    without_effect: "attn_output_gate mamba_ssm_dtype mlp_only_layers mtp_num_hidden_layers mtp_use_dedicated_embeddings",
};
