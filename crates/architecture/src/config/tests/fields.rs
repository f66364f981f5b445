//! The effect of every field that transformers 5.27 reads for the implemented architectures, and of the fields that
//! other programs write.
//!
//! The table was made from models/{gemma,gemma2,gemma3,llama,mistral,qwen2,qwen3}, configuration_utils.py,
//! modeling_{utils,layers,rope_utils}.py, masking_utils.py, cache_utils.py, utils/generic.py, quantizers/auto.py and
//! models/auto.

use super::*;

/// The effect of a field.
#[derive(Debug, Clone, Copy, PartialEq)]
enum FieldOutcome {
    /// Changes the config.
    Used,
    /// Changes nothing and causes no warning.
    NoEffect,
    /// Changes nothing. A warning names the field.
    Warned,
    /// An error names the field.
    Refused,
}
use FieldOutcome::{NoEffect, Refused, Used, Warned};

/// The models that a row applies to, a field, its values, and the effect that each of the values has.
type FieldRow = (&'static str, &'static str, Value, FieldOutcome);

const ALL: &str = "gemma gemma2 gemma3_text internlm2 llama mistral qwen2 qwen3";

fn table() -> Vec<FieldRow> {
    let mut table = sizes();
    table.extend(attention());
    table.extend(heads());
    table.extend(other_programs());
    table
}

fn sizes() -> Vec<FieldRow> {
    vec![
        (ALL, "vocab_size", json!([1000]), Used),
        (ALL, "hidden_size", json!([1792]), Used),
        (ALL, "intermediate_size", json!([256]), Used),
        (ALL, "num_hidden_layers", json!([0, 1001, null]), Refused),
        (ALL, "num_attention_heads", json!([64]), Used),
        (ALL, "num_key_value_heads", json!([1, null]), Used),
        (ALL, "head_dim", json!([32]), Used),
        (ALL, "max_position_embeddings", json!([100]), Used),
        (ALL, "rms_norm_eps", json!([1e-3]), Used),
        (ALL, "rms_norm_eps", json!([null, 0]), Refused),
        ("internlm2 llama mistral qwen2 qwen3", "hidden_act", json!(["silu", "swish"]), NoEffect),
        ("internlm2 llama mistral qwen2 qwen3", "hidden_act", json!(["gelu", null]), Refused),
        ("gemma2 gemma3_text", "hidden_activation", json!(["gelu", null]), Refused),
        ("gemma2 gemma3_text", "hidden_act", json!(["gelu", null]), NoEffect),
        ("gemma", "hidden_act", json!(["gelu", "gelu_pytorch_tanh"]), NoEffect),
        ("gemma", "hidden_act", json!(["silu", null]), Refused),
        ("gemma", "hidden_activation", json!(["gelu", "gelu_pytorch_tanh", null]), NoEffect),
        (ALL, "per_layer_config", json!([{"1": {"sliding_window": 8}}]), Refused),
        (ALL, "per_layer_config", json!([null, {}]), NoEffect),
    ]
}

fn attention() -> Vec<FieldRow> {
    vec![
        (ALL, "is_causal", json!([false, 0]), Refused),
        (ALL, "is_causal", json!([true, null]), NoEffect),
        ("gemma gemma2 gemma3_text", "use_bidirectional_attention", json!([true]), Refused),
        ("gemma gemma2 gemma3_text", "use_bidirectional_attention", json!([false, null]), NoEffect),
        ("internlm2 llama mistral qwen2 qwen3", "use_bidirectional_attention", json!([true]), Warned),
        ("internlm2", "bias", json!([true]), Refused),
        ("internlm2", "bias", json!([false]), NoEffect),
        ("gemma gemma2 gemma3_text llama qwen3", "attention_bias", json!([true]), Refused),
        ("internlm2 mistral qwen2", "attention_bias", json!([true]), Warned),
        ("llama", "mlp_bias", json!([true]), Refused),
        ("gemma gemma2 gemma3_text internlm2 mistral qwen2 qwen3", "mlp_bias", json!([true]), Warned),
        ("gemma2 gemma3_text", "query_pre_attn_scalar", json!([100]), Used),
        ("gemma2 gemma3_text", "query_pre_attn_scalar", json!([null, 0]), Refused),
        ("gemma2", "attn_logit_softcapping", json!([30.0, null]), Used),
        // transformers keeps it, and never applies it
        ("gemma3_text", "attn_logit_softcapping", json!([30.0]), NoEffect),
        ("gemma internlm2 llama mistral qwen2 qwen3", "attn_logit_softcapping", json!([30.0]), Warned),
        ("gemma2 gemma3_text", "final_logit_softcapping", json!([10.0, null]), NoEffect),
        ("gemma2 gemma3_text mistral", "sliding_window", json!([64]), Used),
        ("mistral", "sliding_window", json!([null]), Used),
        ("gemma2 gemma3_text", "sliding_window", json!([null, 0]), Refused),
        ("gemma internlm2 llama", "sliding_window", json!([64]), Warned),
        ("gemma3_text", "sliding_window_pattern", json!([3]), Used),
        ("gemma3_text", "sliding_window_pattern", json!([0, null]), Refused),
        ("gemma3_text", "rope_local_base_freq", json!([5000]), Used),
        // without effect unless use_sliding_window is true
        ("qwen2 qwen3", "sliding_window", json!([64, null]), NoEffect),
        ("qwen2 qwen3", "max_window_layers", json!([3, null]), NoEffect),
        ("qwen2 qwen3", "use_sliding_window", json!([false, null]), NoEffect),
        (ALL, "layer_types", json!([["full_attention"], []]), Refused),
        (ALL, "rope_theta", json!([5000]), Used),
        (ALL, "rope_theta", json!([null]), Refused),
        (ALL, "rope_scaling", json!([{"rope_type": "longrope", "factor": 2.0}]), Refused),
        (ALL, "rope_scaling", json!([{"rope_type": "yarn", "factor": 2.0}]), Used),
        (ALL, "rope_scaling", json!([{"rope_type": "linear", "factor": 2.0}]), Used),
        // changes scores beyond max_position_embeddings only, and longer conversations are refused
        (ALL, "rope_scaling", json!([{"rope_type": "dynamic", "factor": 2.0}]), NoEffect),
        (ALL, "rope_parameters", json!([null, {}]), NoEffect),
        (ALL, "partial_rotary_factor", json!([1.0, 1, null]), NoEffect),
        (ALL, "partial_rotary_factor", json!([0.5]), Refused),
        // only llama3 and yarn scaling use it
        (ALL, "original_max_position_embeddings", json!([4096]), NoEffect),
        (ALL, "attention_dropout", json!([0.1]), NoEffect),
        (ALL, "_attn_implementation", json!(["eager"]), NoEffect),
        (ALL, "attn_implementation", json!(["eager"]), NoEffect),
    ]
}

fn heads() -> Vec<FieldRow> {
    vec![
        (ALL, "model_type", json!(["phi3"]), Refused),
        (ALL, "architectures", json!([null, []]), NoEffect),
        (ALL, "architectures", json!([["RewardModel"], ["CriticModel"]]), Warned),
        (ALL, "architectures", json!([["Phi3ForSequenceClassification"]]), Refused),
        (ALL, "id2label", json!([null, {"0": "reward"}]), NoEffect),
        (ALL, "num_labels", json!([1, null]), NoEffect),
        // id2label has one label
        (ALL, "num_labels", json!([2, 0]), Warned),
        (ALL, "label2id", json!([{"a": 0, "b": 1}]), NoEffect),
        (ALL, "problem_type", json!(["regression"]), NoEffect),
        (ALL, "value_head_prefix", json!(["value_head"]), Used),
        (ALL, "value_head_prefix", json!([null]), NoEffect),
        ("gemma gemma2 gemma3_text", "tie_word_embeddings", json!([false]), Used),
        ("internlm2 llama mistral qwen2 qwen3", "tie_word_embeddings", json!([true]), Used),
        (ALL, "tie_last_hidden_states", json!([true, false]), NoEffect),
        (ALL, "output_hidden_states", json!([true]), NoEffect),
        (ALL, "output_attentions", json!([true]), NoEffect),
        (ALL, "return_dict", json!([false]), NoEffect),
        (ALL, "use_cache", json!([false]), NoEffect),
        (ALL, "gradient_checkpointing", json!([true]), NoEffect),
        (ALL, "chunk_size_feed_forward", json!([64]), NoEffect),
        (ALL, "initializer_range", json!([0.1]), NoEffect),
        (ALL, "dtype", json!(["float16"]), NoEffect),
        (ALL, "torch_dtype", json!(["float16"]), NoEffect),
        (ALL, "bos_token_id", json!([7]), NoEffect),
        (ALL, "eos_token_id", json!([7, [7, 8]]), NoEffect),
    ]
}

fn other_programs() -> Vec<FieldRow> {
    let text = json!([{"hidden_size": 8}]);
    vec![
        (ALL, "quantization_config", json!([{"quant_method": "bitsandbytes"}]), Refused),
        (ALL, "quantization_config", json!([null]), NoEffect),
        (ALL, "compression_config", json!([{"format": "dense"}]), Refused),
        (ALL, "quantization", json!([{"bits": 4}]), Refused),
        (ALL, "transformers_weights", json!(["other.safetensors"]), Refused),
        (ALL, "configuration_files", json!([["config.4.0.0.json"]]), Refused),
        (ALL, "fusion_config", json!([{"x": true}]), Refused),
        (ALL, "text_config", text.clone(), Refused),
        (ALL, "decoder", text.clone(), Refused),
        (ALL, "generator", text.clone(), Refused),
        (ALL, "text_encoder", text, Refused),
        (ALL, "is_encoder_decoder", json!([true]), Refused),
        (ALL, "adapters", json!([{"adapters": {"a": "b"}}]), Refused),
        (ALL, "peft_config", json!([{"r": 8}]), Refused),
        (ALL, "auto_map", json!([{"AutoModel": "modeling_x.XModel"}]), Refused),
        (ALL, "auto_map", json!([{"AutoTokenizer": ["tokenization_x.X", null]}]), NoEffect),
        (ALL, "is_llama_config", json!([true]), NoEffect),
        (ALL, "rope_interleaved", json!([false]), NoEffect),
        (ALL, "rope_interleaved", json!([true]), Warned),
        (ALL, "transformers.js_config", json!([{"dtype": "q4"}]), NoEffect),
        (ALL, "sentence_transformers", json!([{"version": "5.1.0"}]), NoEffect),
        (ALL, "neftune_noise_alpha", json!([0.0, 5]), NoEffect),
        (ALL, "mean", json!([0.3]), NoEffect),
        (ALL, "std", json!([2]), NoEffect),
        (ALL, "normalize_reward", json!([true]), NoEffect),
        (ALL, "embedding_multiplier", json!([12.0]), Warned),
    ]
}

#[test]
fn each_field_does_what_it_does_in_transformers() {
    let table = table();
    // fewer key heads than query heads, so that null changes them
    let gemma = with(gemma_v4(), json!({"num_key_value_heads": 4}));
    for config in [gemma, gemma2_v4(), gemma3_v4(), internlm2(), llama_v4(), mistral_v4(), qwen2_v4(), qwen3_v4()] {
        let config = with(config, json!({"rope_scaling": null}));
        let expected = parse_valid(&config);
        let model = expected.backbone.blueprint().unwrap().model_type;
        let rows = table.iter().filter(|(models, ..)| models.split(' ').any(|name| name == model));
        for (_, name, values, effect) in rows {
            for value in values.as_array().unwrap() {
                let found = match parse(&with(config.clone(), json!({*name: value}))) {
                    Err(error) => {
                        assert!(error.to_string().contains(name), "{error}");
                        Refused
                    }
                    Ok(parsed) if parsed == expected => NoEffect,
                    Ok(parsed) if Config { warnings: Vec::new(), ..parsed.clone() } == expected => {
                        assert!(parsed.warnings()[0].contains(name), "{:?}", parsed.warnings());
                        Warned
                    }
                    Ok(_) => Used,
                };
                assert_eq!(found, *effect, "{model}: {name} is {value}");
            }
        }
    }
}
