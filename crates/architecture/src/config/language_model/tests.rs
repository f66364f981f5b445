//! Tests the settings of language models, and the rows of their heads on each rank.

use std::path::Path;

use serde_json::{Value, json};

use crate::{Config, ModelShard, Output};

fn parse(output: Output, changes: &Value) -> Result<Config, String> {
    let mut config = json!({
        "model_type": "gemma3_text", "hidden_size": 64, "intermediate_size": 96, "num_hidden_layers": 2,
        "num_attention_heads": 12, "num_key_value_heads": 12, "vocab_size": 1001, "max_position_embeddings": 512,
    });
    config.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    Config::parse_for(output, Path::new("config.json"), &config.to_string()).map_err(|error| error.to_string())
}

#[test]
fn the_cap_has_the_default_of_its_architecture_and_only_labels_have_it() {
    let cap = |output, changes: Value| parse(output, &changes).unwrap().logit_cap;
    assert_eq!(cap(Output::Labels, json!({})), None);
    assert_eq!(cap(Output::Labels, json!({"model_type": "gemma2"})), Some(30.0));
    assert_eq!(cap(Output::Labels, json!({"model_type": "gemma2", "final_logit_softcapping": null})), None);
    assert_eq!(cap(Output::Score, json!({"final_logit_softcapping": 2})), None);
}

#[test]
fn only_language_models_have_labels() {
    for (changes, expected) in [
        (json!({"architectures": ["Gemma3TextForSequenceClassification"]}), "a judge needs a language model"),
        (json!({"architectures": ["Gemma3TextModel"]}), "a judge needs a language model"),
        (json!({"reward_head": "lm_head"}), "has the reward head lm_head"),
        (json!({"model_type": "bert", "architectures": ["BertForSequenceClassification"]}), "an encoder model"),
        (json!({"vocab_size": 15}), "vocab_size is 15"),
        (json!({"final_logit_softcapping": 0}), "expected a positive number"),
        (json!({"final_logit_softcapping": -1}), "expected a positive number"),
        (json!({"final_logit_softcapping": 9, "architectures": ["Gemma3ForConditionalGeneration"]}), "images"),
    ] {
        let message = parse(Output::Labels, &changes).unwrap_err();
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn the_ranks_hold_each_row_of_the_head_once() {
    let config = parse(Output::Labels, &json!({})).unwrap();
    for world_size in [1, 3, 12] {
        let heads =
            (0..world_size).flat_map(|rank| ModelShard::new(&config, rank, world_size).unwrap().language_head());
        let rows = heads.flat_map(|head| head.rows.pieces(usize::MAX).collect::<Vec<_>>());
        assert!(rows.flat_map(|(rows, _)| rows).eq(0..1001), "{world_size} ranks");
    }
}
