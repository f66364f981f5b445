//! Tests the padding token that is chosen for published models.

use serde_json::{Value, json};

use super::*;
use crate::token_rules::tests::{CHATML, LLAMA, MISTRAL, sources};

#[test]
fn the_pad_token_is_one_that_no_conversation_ends_with() {
    let llama = ["<|begin_of_text|>", "<|end_of_text|>", "<|reserved_0|>", "<|start_header_id|>", "<|eot_id|>"];
    let llama3_1 = [&llama[..], &["<|finetune_right_pad_id|>"]].concat();
    let mistral = ["<unk>", "<s>", "</s>"];
    let qwen = ["<|endoftext|>", "<|im_start|>", "<|im_end|>", "<|fim_pad|>"];

    for (name, tokens, template, names, expected) in [
        ("Llama-3 has no pad token", &llama[..], LLAMA, json!({"eos_token": "<|eot_id|>"}), Some((2, true))),
        ("Llama-3.1 has one without a name", &llama3_1, LLAMA, json!({"eos_token": "<|eot_id|>"}), Some((5, true))),
        ("it pads with the end of a turn", &llama, LLAMA, json!({"pad_token": "<|eot_id|>"}), Some((2, true))),
        ("Mistral", &mistral, MISTRAL, json!({"eos_token": "</s>", "unk_token": "<unk>"}), Some((0, true))),
        ("Qwen3", &qwen, CHATML, json!({"eos_token": "<|im_end|>", "pad_token": "<|endoftext|>"}), Some((0, false))),
        (
            "Qwen3's base",
            &qwen,
            CHATML,
            json!({"eos_token": "<|endoftext|>", "pad_token": "<|endoftext|>"}),
            Some((0, false)),
        ),
        ("nothing is left", &["<s>", "</s>"], MISTRAL, json!({"eos_token": "</s>"}), None),
    ] {
        let mut config = names;
        config["bos_token"] =
            if tokens == qwen { Value::Null } else { tokens[usize::from(tokens[0] == "<unk>")].into() };
        let sources = sources(tokens, template, &json!({"model_type": "llama", "eos_token_id": 1}), config);
        let padding = Padding::choose_if_missing(&sources).unwrap();
        assert_eq!(padding.map(|padding| (padding.id, padding.is_new)), expected, "{name}");
    }

    let model = json!({"model_type": "llama", "pad_token_id": 2});
    assert_eq!(
        Padding::choose_if_missing(&sources(&mistral, MISTRAL, &model, json!({}))),
        Ok(None),
        "config.json names one"
    );
}
