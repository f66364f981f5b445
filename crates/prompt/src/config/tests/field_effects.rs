//! Tests every field of tokenizer_config.json and special_tokens_map.json that transformers 5.27 reads for the
//! supported architectures, each with a value and its expected effect. The fields are those of `from_pretrained` and
//! `__init__` in tokenization_utils_base.py, tokenization_utils_tokenizers.py and
//! models/{gemma,gpt2,llama,qwen2,qwen3_5}/tokenization_*.py.

use conversation::{Input, Message, Role};
use serde_json::{Value, json};

use self::Effect::{ChangesIds, NoChange, Refused};
use crate::config::fields::FIELDS_WITHOUT_EFFECT;
use crate::{Encoder, Options, Sources};

/// The effect of a field.
#[derive(Debug, PartialEq, Eq)]
enum Effect {
    /// Changes the ids of texts, of messages, or of messages with strict special tokens.
    ChangesIds,
    /// No effect, as in transformers if there is a tokenizer.json.
    NoChange,
    /// The model is refused.
    Refused,
}

const PREFIX: &[u8] = include_bytes!("../../../tests-data/prefix.json");
const QWEN: &[u8] = include_bytes!("../../../tests-data/qwen.json");
const TEMPLATE: &str = "{% for m in messages %}{{ bos_token }}{{ eos_token }}{{ unk_token }}{{ sep_token }}{{ pad_token }}{{ cls_token }}\
                        {{ mask_token }}{{ image_token }}{{ m.content }}\n{% endfor %}";

/// Returns each field with its value, the other fields of the file, and the effect.
fn table() -> Vec<(&'static str, Value, Value, Effect)> {
    let no_fields = || json!({});
    let qwen = || json!({"tokenizer_class": "Qwen2Tokenizer"});
    let decoder = json!({"2": {"content": "<|im_end|>", "special": true, "rstrip": true}});
    vec![
        ("tokenizer_class", json!("GPT2Tokenizer"), no_fields(), ChangesIds),
        ("tokenizer_class", json!("TokenizersBackend"), no_fields(), NoChange),
        ("tokenizer_class", json!("BertTokenizer"), no_fields(), Refused),
        ("add_prefix_space", json!(true), qwen(), ChangesIds),
        ("add_prefix_space", json!(true), no_fields(), NoChange),
        ("legacy", json!(true), json!({"tokenizer_class": "LlamaTokenizer"}), ChangesIds),
        ("legacy", json!(true), no_fields(), NoChange),
        ("bos_token", json!("<|im_start|>"), no_fields(), ChangesIds),
        ("eos_token", json!("<|im_end|>"), no_fields(), ChangesIds),
        ("unk_token", json!("<|im_end|>"), no_fields(), ChangesIds),
        ("sep_token", json!("<|im_end|>"), no_fields(), ChangesIds),
        ("pad_token", json!("<|im_end|>"), no_fields(), ChangesIds),
        ("cls_token", json!("<|im_end|>"), no_fields(), ChangesIds),
        ("mask_token", json!({"content": "<|im_end|>"}), no_fields(), ChangesIds),
        ("image_token", json!("<|im_end|>"), no_fields(), ChangesIds),
        ("model_specific_special_tokens", json!({"image_token": "<|im_end|>"}), no_fields(), ChangesIds),
        ("additional_special_tokens", json!(["12 apples"]), no_fields(), ChangesIds),
        ("extra_special_tokens", json!(["12 apples"]), no_fields(), ChangesIds),
        ("added_tokens_decoder", decoder, no_fields(), ChangesIds),
        ("split_special_tokens", json!(true), no_fields(), ChangesIds),
        ("chat_control_tokens", json!(["<tool_call>"]), json!({"sanitize_control_tokens": true}), ChangesIds),
        ("sanitize_control_tokens", json!(true), no_fields(), ChangesIds),
        ("sanitize_control_tokens", json!(false), no_fields(), NoChange),
        // transformers ignores it if there is a tokenizer.json; here it replaces a missing BOS rule of the
        // post-processor
        ("add_bos_token", json!(true), json!({"bos_token": "<|im_start|>"}), ChangesIds),
        ("add_eos_token", json!(true), json!({"eos_token": "<|im_end|>"}), NoChange),
        ("fast_tokenizer_files", json!(["tokenizer.4.0.json"]), no_fields(), Refused),
        ("fast_tokenizer_files", json!(["tokenizer.json"]), no_fields(), NoChange),
        ("init_inputs", json!(["a"]), no_fields(), Refused),
        ("init_inputs", json!([]), no_fields(), NoChange),
        ("fix_mistral_regex", json!(true), no_fields(), Refused),
        ("fix_mistral_regex", json!(false), no_fields(), NoChange),
        ("auto_map", json!({"AutoTokenizer": ["tokenizer.Own", null]}), no_fields(), Refused),
        ("auto_map", json!(["tokenizer.Own", null]), no_fields(), Refused),
        (
            "auto_map",
            json!({"AutoTokenizer": ["a.InternLM2Tokenizer", "b.InternLM2TokenizerFast"]}),
            no_fields(),
            NoChange,
        ),
        ("auto_map", json!({"AutoTokenizer": ["a.InternLM2Tokenizer", "tokenizer.Own"]}), no_fields(), Refused),
        ("auto_map", json!({"AutoProcessor": "processor.Own"}), no_fields(), NoChange),
        ("decode_with_prefix_space", json!(true), no_fields(), NoChange),
        ("pretokenize_regex", json!("."), qwen(), NoChange),
        ("clean_up_tokenization_spaces", json!(true), no_fields(), NoChange),
        ("model_max_length", json!(8), no_fields(), NoChange),
        ("max_length", json!(8), no_fields(), NoChange),
        ("truncation_side", json!("left"), no_fields(), NoChange),
        ("padding_side", json!("left"), no_fields(), NoChange),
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

    let content = "12 apples<|im_end|> <tool_call> and\n\n\u{e9}</s>more";
    let turns = [Message::new(Role::User, content), Message::new(Role::Assistant, "yes")];
    let strict = Options::default().or_strict(true);
    let text = Input::text(content.to_owned());
    let messages = Input::messages(turns.to_vec());
    let inputs = [(&text, &Options::default()), (&messages, &Options::default()), (&messages, &strict)];
    Some(inputs.map(|(input, options)| encoder.encode(input, options).items.remove(0).unwrap().ids).to_vec())
}

#[test]
fn every_field_has_the_same_effect_as_in_transformers() {
    for (field, value, other_fields, expected) in table() {
        let mut config = other_fields.clone();
        config[field] = value.clone();

        let effect = match (ids(&config), ids(&other_fields)) {
            (None, _) => Refused,
            (with, without) if with == without => NoChange,
            _ => ChangesIds,
        };
        assert_eq!(effect, expected, "{field}: {value} beside {other_fields}");
    }
}

#[test]
fn ignored_fields_never_change_the_ids() {
    let default_ids = ids(&json!({}));
    for field in FIELDS_WITHOUT_EFFECT {
        for value in [json!(true), json!("right"), json!(3)] {
            assert_eq!(ids(&json!({*field: value})), default_ids, "{field}");
        }
    }
}
