//! Tests which models have a new fingerprint, with the files that trainers write for the most popular base models.

use serde_json::json;

use super::*;

pub(crate) const LLAMA: &str = "{{ bos_token }}{% for m in messages %}<|start_header_id|>{{ m.role }}<|end_header_id|>\n\n{{ m.content }}<|eot_id|>{% endfor %}";
pub(crate) const CHATML: &str =
    "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}";
const GEMMA: &str =
    "{{ bos_token }}{% for m in messages %}<start_of_turn>{{ m.role }}\n{{ m.content }}<end_of_turn>\n{% endfor %}";
pub(crate) const MISTRAL: &str = "{{ bos_token }}{% for m in messages %}{% if m.role == 'user' %}[INST] {{ m.content }} [/INST]{% else %} {{ m.content }}</s>{% endif %}{% endfor %}";

/// Returns the files of a model whose added tokens have the ids 0, 1, 2, ...
pub(crate) fn sources(tokens: &[&str], template: &str, model: &Value, tokenizer_config: Value) -> Sources {
    let added = tokens.iter().enumerate().map(|(id, token)| {
        json!({"id": id, "content": token, "single_word": false, "lstrip": false, "rstrip": false, "normalized": false,
            "special": true})
    });
    let added: Vec<Value> = added.collect();
    let tokenizer =
        json!({"version": "1.0", "added_tokens": added, "model": {"type": "BPE", "vocab": {}, "merges": []}});
    let mut config = tokenizer_config;
    config["chat_template"] = template.into();
    Sources {
        tokenizer: tokenizer.to_string().into_bytes(),
        tokenizer_config: Some(config.to_string().into_bytes()),
        model_config: Some(model.to_string().into_bytes()),
        ..Sources::default()
    }
}

#[test]
fn a_model_whose_conversations_end_with_padding_has_another_fingerprint() {
    let llama = ["<|begin_of_text|>", "<|end_of_text|>", "<|eot_id|>", "[PAD]"];
    let qwen = ["<|endoftext|>", "<|im_start|>", "<|im_end|>"];
    let gemma = ["<pad>", "<eos>", "<bos>", "<end_of_turn>"];
    let mistral = ["<unk>", "<s>", "</s>"];

    for (name, tokens, template, eos, pad, eos_token, rules) in [
        ("Llama-3-Instruct, as TRL pads it", &llama[..], LLAMA, json!(2), json!(2), "<|eot_id|>", " pooling"),
        ("the same with the base model's eos", &llama, LLAMA, json!(1), json!(2), "<|end_of_text|>", " pooling"),
        ("Llama-3.1 with several", &llama, LLAMA, json!([1, 2]), json!(2), "<|eot_id|>", " pooling"),
        ("Llama-3 with a pad token of its own", &llama, LLAMA, json!([1, 2]), json!(3), "<|eot_id|>", ""),
        ("Llama-3 without padding", &llama, LLAMA, json!(2), Value::Null, "<|eot_id|>", ""),
        ("Mistral, as TRL pads it", &mistral, MISTRAL, json!(2), json!(2), "</s>", " pooling"),
        ("Mistral with the unknown token", &mistral, MISTRAL, json!(2), json!(0), "</s>", ""),
        ("Qwen3", &qwen, CHATML, json!(2), json!(0), "<|im_end|>", ""),
        ("Qwen3's base model, texts of which end so", &qwen, CHATML, json!(0), json!(0), "<|endoftext|>", " pooling"),
        ("Gemma-2", &gemma, GEMMA, json!([1, 3]), json!(0), "<eos>", ""),
        ("a model with -1 for none", &llama, LLAMA, json!(2), json!(-1), "<|eot_id|>", ""),
    ] {
        let model = json!({"model_type": "llama", "eos_token_id": eos, "pad_token_id": pad});
        let config = json!({"bos_token": tokens[0], "eos_token": eos_token});
        assert_eq!(Baseline::read(sources(tokens, template, &model, config)).unwrap().named_rules, rules, "{name}");
    }
}

#[test]
fn end_tokens_and_strict_special_tokens_change_the_fingerprint() {
    let tokens = ["<s>", "</s>"];
    let rules = |change: &dyn Fn(&mut Value), config: Value| {
        let mut sources = sources(&tokens, CHATML, &json!({"model_type": "llama"}), config);
        let mut tokenizer: Value = serde_json::from_slice(&sources.tokenizer).unwrap();
        change(&mut tokenizer);
        sources.tokenizer = tokenizer.to_string().into_bytes();
        Baseline::read(sources).unwrap().named_rules
    };

    let post_processor = |pieces: &[&str]| {
        let piece = |piece: &&str| match *piece {
            "A" => json!({"Sequence": {"id": "A", "type_id": 0}}),
            token => json!({"SpecialToken": {"id": token, "type_id": 0}}),
        };
        let special = json!({"<s>": {"id": "<s>", "ids": [0], "tokens": ["<s>"]}, "</s>": {"id": "</s>", "ids": [1], "tokens": ["</s>"]}});
        let single: Vec<Value> = pieces.iter().map(piece).collect();
        json!({"type": "TemplateProcessing", "single": single, "pair": [], "special_tokens": special})
    };

    assert_eq!(rules(&|_| (), json!({})), "");
    assert_eq!(rules(&|tokenizer| tokenizer["post_processor"] = post_processor(&["<s>", "A"]), json!({})), "");
    assert_eq!(
        rules(&|tokenizer| tokenizer["post_processor"] = post_processor(&["<s>", "A", "</s>"]), json!({})),
        " end"
    );
    assert_eq!(rules(&|_| (), json!({"sanitize_control_tokens": true})), " strict");
    assert_eq!(rules(&|_| (), json!({"sanitize_control_tokens": false})), "");
}

#[test]
fn a_trainers_rule_changes_the_fingerprint_only_where_it_changes_the_tokens() {
    let tokens = ["<|begin_of_text|>", "<|end_of_text|>", "<|eot_id|>", "[PAD]"];
    let changed = |head: &str, pad: u32, adapter_pad: Option<&str>| {
        let model = json!({"model_type": "llama", "eos_token_id": 2, "pad_token_id": pad});
        let config = json!({"bos_token": tokens[0], "eos_token": tokens[2], "pad_token": adapter_pad});
        let sources = Sources {
            rule: architecture::heads::by_id(head).unwrap().rule,
            pads_by_tokenizer: adapter_pad.is_some(),
            ..sources(&tokens, LLAMA, &model, config)
        };
        TokenRules::read(&sources).unwrap().differing_names(&Baseline::read(sources).unwrap().rules)
    };

    for head in ["linear", "trl", "value_head", "llama_factory", "grm", "two_layers"] {
        assert_eq!(changed(head, 3, None), [""; 0], "{head}");
    }
    assert_eq!(changed("trl", 2, Some("<|eot_id|>")), [""; 0]);
    assert_eq!(changed("trl", 3, Some("<|eot_id|>")), ["position"]);
    assert_eq!(changed("trl", 2, Some("[PAD]")), ["position"]);
    assert_eq!(changed("llama_factory", 2, None), ["position"]);
    assert_eq!(changed("openrlhf", 2, None), ["position", "ending"]);
}
