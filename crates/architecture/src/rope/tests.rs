//! Tests the parameters of YaRN and the context length. tests/src/numerics/yarn.rs compares scores with transformers.

use std::path::Path;

use super::*;
use crate::Config;

/// Parses a config.json with 40,960 positions and these parameters of YaRN.
fn parse(model_type: &str, mut parameters: Value, original: Option<usize>) -> Result<Config> {
    parameters["rope_type"] = json!("yarn");
    let mut config = json!({
        "model_type": model_type, "hidden_size": 64, "intermediate_size": 64, "num_hidden_layers": 1,
        "num_attention_heads": 4, "num_key_value_heads": 4, "vocab_size": 10, "max_position_embeddings": 40_960,
        "rope_scaling": parameters,
    });
    if let Some(original) = original {
        config[ORIGINAL_LENGTH] = json!(original);
    }
    Config::parse_for(crate::Output::Features, Path::new("config.json"), &config.to_string())
}

fn scaling(parameters: Value, original: Option<usize>) -> YarnScaling {
    match parse("qwen3", parameters, original).unwrap().ropes.remove(0).scaling {
        RopeScaling::Yarn(yarn) => yarn,
        other => panic!("{other:?}"),
    }
}

#[test]
fn yarn_has_the_defaults_of_transformers() {
    let defaults = YarnScaling {
        factor: 4.0,
        original_max_position_embeddings: 40_960.0,
        beta_fast: 32.0,
        beta_slow: 1.0,
        truncate: true,
        attention_factor: 0.1 * 4.0_f64.ln() + 1.0,
    };
    assert_eq!(scaling(json!({"factor": 4}), None), defaults);
    assert_eq!(scaling(json!({"factor": 4, "beta_fast": 0, "beta_slow": null, "mscale": 0}), None), defaults);
    assert!(!scaling(json!({"factor": 4, "truncate": null}), None).truncate);

    let shorter = YarnScaling { original_max_position_embeddings: 10_240.0, ..defaults };
    assert_eq!(scaling(json!({"factor": null, ORIGINAL_LENGTH: 10_240}), None), shorter);
    assert_eq!(scaling(json!({"factor": 4, ORIGINAL_LENGTH: 5}), Some(10_240)), shorter);
}

#[test]
fn yarn_extends_the_context_length() {
    let length = |model_type, factor: f64, original: usize| {
        parse(model_type, json!({"factor": factor, ORIGINAL_LENGTH: original}), None).unwrap().max_positions
    };

    assert_eq!(length("qwen3", 4.0, 32_768), 131_072);
    assert_eq!(length("qwen3", 4.0, 8_192), 40_960);
    assert_eq!(length("qwen3", 1e30, 32_768), MAX_SIZE);
    // the layers with a window have no scaling
    assert_eq!(length("gemma3_text", 4.0, 32_768), 40_960);
}

#[test]
fn invalid_and_ignored_parameters_of_yarn_are_refused() {
    for (parameters, expected) in [
        (json!({}), "no factor"),
        (json!({"factor": 0.5}), "factor at least 1"),
        (json!({"factor": "4"}), "factor: invalid type"),
        (json!({"factor": 4, "rope_theta": 1}), "rope_theta above 1"),
        (json!({"factor": 4, ORIGINAL_LENGTH: 0}), "must be positive"),
        (json!({"factor": 4, "attention_factor": 0}), "must be positive"),
        (json!({"factor": 4, "beta_slow": 33}), "beta_fast at least beta_slow"),
        (json!({"factor": 4, "truncate": 0}), "truncate: invalid type"),
        (json!({"factor": 4, "mscale": 0.7}), "both mscale and mscale_all_dim"),
        (json!({"factor": 4, "attention_factor": 1, "mscale": 1, "mscale_all_dim": 1}), "either attention_factor"),
        (json!({"factor": 4, "finetuned": true}), "finetuned is not implemented"),
    ] {
        let message = parse("qwen3", parameters, None).unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
    }

    for (parameters, original) in [(json!({"factor": 4, "truncate": false}), None), (json!({"factor": 4}), Some(64))] {
        let message = parse("gemma3_text", parameters, original).unwrap_err().to_string();
        assert!(message.contains("transformers ignores"), "{message}");
    }
}
