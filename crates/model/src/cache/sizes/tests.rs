//! Tests the estimated cost of long conversations, by which replicas divide a batch.

use std::path::Path;

use super::*;

/// The model of the RL step in docs/bench.md.
const SMALL_LLAMA: &str = r#"{
    "architectures": ["LlamaForSequenceClassification"], "model_type": "llama", "id2label": {"0": "LABEL_0"},
    "hidden_size": 512, "intermediate_size": 2048, "num_hidden_layers": 8, "vocab_size": 49152, "pad_token_id": 0,
    "num_attention_heads": 4, "num_key_value_heads": 2, "head_dim": 128, "max_position_embeddings": 8192
}"#;

#[test]
fn a_long_conversation_costs_what_was_measured_on_a_cpu() {
    // 8,000 tokens took 3.33 s, and eight conversations of 500 tokens 0.87 s
    let measured = 3.33 / 0.87;
    let config = Config::parse(Path::new("config.json"), SMALL_LLAMA).unwrap();
    let model = cost_model(&config, &Compute::default());

    let estimated = model.cost(0..8000) as f64 / (8 * model.cost(0..500)) as f64;
    assert!((estimated / measured - 1.0).abs() < 0.1, "{estimated}");
}

#[test]
fn a_sliding_window_counts_with_the_keys_that_it_shows() {
    assert_eq!([None, Some(9000), Some(4096)].map(|window| visible_share(window, 8192)), [1.0, 1.0, 0.75]);
}

#[test]
fn pages_in_int16_take_about_half_the_memory_unless_keys_have_biases() {
    let share = |json: &str| {
        let config = Config::parse(Path::new("config.json"), json).unwrap();
        let bytes = |arithmetic| PageBytes::new(&config, 2, &Compute { arithmetic, ..Compute::default() }).page;
        bytes(Arithmetic::FullInt16) as f64 / bytes(Arithmetic::Float) as f64
    };
    assert_eq!(share(SMALL_LLAMA), 130.0 / 256.0);
    assert_eq!(share(&SMALL_LLAMA.replace("Llama", "Qwen2").replace("llama", "qwen2")), 193.0 / 256.0);
}
