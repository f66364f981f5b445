//! Converts a checked config to the struct of candle-transformers. candle never parses config.json: its defaults are
//! not those of transformers, and it ignores what it does not know. Dropout is off, because nothing is trained.

use architecture::{Bidirectional, Config, Deberta, HiddenActivation};
use candle_transformers::models::debertav2;

pub(crate) fn candle_config(config: &Config, model: &Bidirectional, deberta: &Deberta) -> debertav2::Config {
    let activation = |activation| match activation {
        HiddenActivation::Gelu => debertav2::HiddenAct::Gelu,
        HiddenActivation::GeluTanh => debertav2::HiddenAct::GeluApproximate,
        HiddenActivation::Relu => debertav2::HiddenAct::Relu,
    };

    debertav2::Config {
        vocab_size: config.vocab,
        hidden_size: config.hidden,
        num_hidden_layers: config.layers.len(),
        num_attention_heads: config.heads,
        intermediate_size: config.intermediate,
        hidden_act: activation(model.activation),
        hidden_dropout_prob: 0.0,
        attention_probs_dropout_prob: 0.0,
        max_position_embeddings: model.stored_positions,
        type_vocab_size: model.token_types,
        initializer_range: 0.0,
        layer_norm_eps: config.norm_eps.into(),
        pad_token_id: None,

        position_biased_input: deberta.has_absolute_positions,
        relative_attention: deberta.has_relative_attention,
        max_relative_positions: deberta.max_distance.cast_signed(),
        position_buckets: deberta.buckets.map(usize::cast_signed),
        pos_att_type: deberta.terms.clone(),
        share_att_key: Some(deberta.shares_projections),
        norm_rel_ebd: deberta.normalizes_distances.then(|| "layer_norm".to_owned()),

        attention_head_size: None,
        embedding_size: None,
        conv_kernel_size: None,
        conv_groups: None,
        conv_act: None,

        id2label: None,
        label2id: None,
        pooler_dropout: Some(0.0),
        pooler_hidden_act: Some(activation(deberta.pooler_activation)),
        pooler_hidden_size: Some(config.hidden),
        cls_dropout: None,
    }
}
