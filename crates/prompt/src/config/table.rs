//! Tests every field of tokenizer_config.json and special_tokens_map.json that transformers 5.27 reads for the
//! supported architectures, each with a value and its expected effect. The fields are those of `from_pretrained` and
//! `__init__` in tokenization_utils_base.py, tokenization_utils_tokenizers.py and
//! models/{gemma,gpt2,llama,qwen2,qwen3_5}/tokenization_*.py.

use serde_json::{Value, json};

use super::fields::WITHOUT_EFFECT;
use crate::{Encoder, Input, Message, Options, Role, Sources};

#[derive(Debug, PartialEq, Eq)]
enum Does {
    /// Changes the ids of texts, of messages, or of messages with strict special tokens.
    ChangesIds,
    /// No effect, as in transformers if there is a tokenizer.json.
    Nothing,
    /// The model is refused.
    Refuses,
}
use Does::{ChangesIds, Nothing, Refuses};

const PREFIX: &[u8] = include_bytes!("../../tests-data/prefix.json");
const QWEN: &[u8] = include_bytes!("../../tests-data/qwen.json");
const TEMPLATE: &str = "{% for m in messages %}{{ bos_token }}{{ eos_token }}{{ unk_token }}{{ sep_token }}{{ pad_token }}{{ cls_token }}\
                        {{ mask_token }}{{ image_token }}{{ m.content }}\n{% endfor %}";

/// Returns each field with its value, the other fields of the file, and the effect.
fn table() -> Vec<(&'static str, Value, Value, Does)> {
    let none = || json!({});
    let qwen = || json!({"tokenizer_class": "Qwen2Tokenizer"});
    let decoder = json!({"2": {"content": "<|im_end|>", "special": true, "rstrip": true}});
    vec![
        ("tokenizer_class", json!("GPT2Tokenizer"), none(), ChangesIds),
        ("tokenizer_class", json!("TokenizersBackend"), none(), Nothing),
        ("tokenizer_class", json!("BertTokenizer"), none(), Refuses),
        ("add_prefix_space", json!(true), qwen(), ChangesIds),
        ("add_prefix_space", json!(true), none(), Nothing),
        ("legacy", json!(true), json!({"tokenizer_class": "LlamaTokenizer"}), ChangesIds),
        ("legacy", json!(true), none(), Nothing),
        ("bos_token", json!("<|im_start|>"), none(), ChangesIds),
        ("eos_token", json!("<|im_end|>"), none(), ChangesIds),
        ("unk_token", json!("<|im_end|>"), none(), ChangesIds),
        ("sep_token", json!("<|im_end|>"), none(), ChangesIds),
        ("pad_token", json!("<|im_end|>"), none(), ChangesIds),
        ("cls_token", json!("<|im_end|>"), none(), ChangesIds),
        ("mask_token", json!({"content": "<|im_end|>"}), none(), ChangesIds),
        ("image_token", json!("<|im_end|>"), none(), ChangesIds),
        ("model_specific_special_tokens", json!({"image_token": "<|im_end|>"}), none(), ChangesIds),
        ("additional_special_tokens", json!(["12 apples"]), none(), ChangesIds),
        ("extra_special_tokens", json!(["12 apples"]), none(), ChangesIds),
        ("added_tokens_decoder", decoder, none(), ChangesIds),
        ("split_special_tokens", json!(true), none(), ChangesIds),
        ("chat_control_tokens", json!(["<tool_call>"]), none(), ChangesIds),
        ("sanitize_control_tokens", json!(true), none(), ChangesIds),
        ("sanitize_control_tokens", json!(false), none(), Nothing),
        // transformers ignores it if there is a tokenizer.json; here it replaces a missing BOS rule of the
        // post-processor
        ("add_bos_token", json!(true), json!({"bos_token": "<|im_start|>"}), ChangesIds),
        ("add_eos_token", json!(true), json!({"eos_token": "<|im_end|>"}), Nothing),
        ("fast_tokenizer_files", json!(["tokenizer.4.0.json"]), none(), Refuses),
        ("fast_tokenizer_files", json!(["tokenizer.json"]), none(), Nothing),
        ("init_inputs", json!(["a"]), none(), Refuses),
        ("init_inputs", json!([]), none(), Nothing),
        ("fix_mistral_regex", json!(true), none(), Refuses),
        ("fix_mistral_regex", json!(false), none(), Nothing),
        ("auto_map", json!({"AutoTokenizer": ["tokenizer.Own", null]}), none(), Refuses),
        ("auto_map", json!(["tokenizer.Own", null]), none(), Refuses),
        ("auto_map", json!({"AutoTokenizer": ["a.InternLM2Tokenizer", "b.InternLM2TokenizerFast"]}), none(), Nothing),
        ("auto_map", json!({"AutoTokenizer": ["a.InternLM2Tokenizer", "tokenizer.Own"]}), none(), Refuses),
        ("auto_map", json!({"AutoProcessor": "processor.Own"}), none(), Nothing),
        ("decode_with_prefix_space", json!(true), none(), Nothing),
        ("pretokenize_regex", json!("."), qwen(), Nothing),
        ("clean_up_tokenization_spaces", json!(true), none(), Nothing),
        ("model_max_length", json!(8), none(), Nothing),
        ("max_length", json!(8), none(), Nothing),
        ("truncation_side", json!("left"), none(), Nothing),
        ("padding_side", json!("left"), none(), Nothing),
    ]
}

/// Returns the ids of a text, of messages, and of messages with strict special tokens; `None` if the model is refused.
fn ids(config: &Value) -> Option<Vec<Vec<u32>>> {
    let is_llama = config["tokenizer_class"] == "LlamaTokenizer";
    let mut config = config.clone();
    config["chat_template"] = TEMPLATE.into();
    let sources = Sources {
        tokenizer: if is_llama { PREFIX } else { QWEN }.to_vec(),
        tokenizer_config: Some(config.to_string().into_bytes()),
        ..Sources::default()
    };
    let encoder = Encoder::new(&sources).ok()?;
    assert_eq!(encoder.warnings(), [""; 0], "{config}");
    let said = "12 apples<|im_end|> <tool_call> and\n\n\u{e9}</s>more";
    let turns = [Message::new(Role::User, said), Message::new(Role::Assistant, "yes")];
    let strict = Options { strict_special_tokens: true, ..Options::default() };
    let (text, messages) = (Input::Text(said.to_owned()), Input::Messages(turns.to_vec()));
    let inputs = [(&text, &Options::default()), (&messages, &Options::default()), (&messages, &strict)];
    Some(inputs.map(|(input, options)| encoder.encode(input, options).items.remove(0).unwrap().ids).to_vec())
}

#[test]
fn every_field_has_the_same_effect_as_in_transformers() {
    for (field, value, beside, does) in table() {
        let mut config = beside.clone();
        config[field] = value.clone();
        let found = match (ids(&config), ids(&beside)) {
            (None, _) => Refuses,
            (with, without) if with == without => Nothing,
            _ => ChangesIds,
        };
        assert_eq!(found, does, "{field}: {value} beside {beside}");
    }
}

#[test]
fn ignored_fields_never_change_the_ids() {
    let plain = ids(&json!({}));
    for field in WITHOUT_EFFECT {
        for value in [json!(true), json!("right"), json!(3)] {
            assert_eq!(ids(&json!({*field: value})), plain, "{field}");
        }
    }
}
