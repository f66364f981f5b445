//! InternLM2 (modeling_internlm2.py, which comes with the models): Llama with other names, and with queries, keys and
//! values in one matrix.

use crate::blueprint::*;

pub(super) const BLUEPRINT: Blueprint = Blueprint {
    name: "InternLM2",
    model_type: "internlm2",
    multimodal: None,
    embedding: "model.tok_embeddings",
    embedding_scale: EmbeddingScale::One,
    layers: "model.layers",
    projections: Projections {
        qkv: QkvMatrices::GroupedByKeyHead("attention.wqkv"),
        output: "attention.wo",
        gate: "feed_forward.w1",
        up: "feed_forward.w3",
        down: "feed_forward.w2",
    },
    norms: LayerNorms {
        before_attention: "attention_norm",
        after_attention: None,
        before_mlp: "ffn_norm",
        after_mlp: None,
        queries: None,
        keys: None,
    },
    final_norm: "model.norm",
    language_head: "output",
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
    windows: Windows::Never,
    delta_rule: None,
    ignored_tensors: &[],
    tied_by_default: false,
    default_kv_heads: None,
    default_head_dim: None,
    unsupported_dtypes: &[],
    must_be_off: "bias",
    without_effect: "pretraining_tp",
};
