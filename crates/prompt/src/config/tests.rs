//! Tests the choice of the template and of the special tokens from the files beside tokenizer.json, and invalid files.

mod field_effects;

use proptest::prelude::*;
use serde_json::json;
use tokenizers::AddedToken;

use super::*;

fn sources(config: Value) -> Sources {
    Sources { tokenizer_config: Some(config.to_string().into_bytes()), ..Sources::default() }
}

fn template_of(sources: &Sources) -> Option<(String, String)> {
    Config::new(sources).unwrap().template.map(|template| (template.text, template.source.to_string()))
}

#[test]
fn the_template_is_found_where_transformers_finds_it() {
    let selected = |config| template_of(&sources(config)).unwrap();
    let plain = "tokenizer_config.json".to_owned();
    assert_eq!(selected(json!({"chat_template": "a"})), ("a".to_owned(), plain));

    let named = "tokenizer_config.json (template default)".to_owned();
    let list = json!([{"name": "tool_use", "template": "t"}, {"name": "default", "template": "d"}]);
    assert_eq!(selected(json!({"chat_template": list})), ("d".to_owned(), named.clone()));
    assert_eq!(selected(json!({"chat_template": {"default": "d", "rag": "r"}})), ("d".to_owned(), named));

    let both = Sources { chat_template: Some(b"file".to_vec()), ..sources(json!({"chat_template": "a"})) };
    assert_eq!(template_of(&both), Some(("file".to_owned(), "chat_template.jinja".to_owned())));
    assert_eq!(template_of(&Sources::default()), None);

    let no_default = Config::new(&sources(
        json!({"chat_template": [{"name": "a", "template": "t"}, {"name": "b", "template": "t"}]}),
    ));
    assert_eq!(
        no_default.err(),
        Some(Error::NoDefaultTemplate { file: TOKENIZER_CONFIG_FILE, names: "a, b".to_owned() })
    );
}

#[test]
fn special_tokens_are_strings_or_objects() {
    let object = json!({"__type": "AddedToken", "content": "<s>", "lstrip": true, "normalized": false});
    let config = Config::new(&sources(json!({"bos_token": object, "eos_token": "</s>", "pad_token": null}))).unwrap();

    let bos = AddedToken::from("<s>", true).lstrip(true);
    let eos = AddedToken::from("</s>", true);
    assert_eq!(config.special_tokens.named, [("bos_token".to_owned(), bos), ("eos_token".to_owned(), eos)]);
    assert_eq!(config.special_tokens.get("bos_token"), Some("<s>"));
    assert_eq!(config.special_tokens.null_names, ["pad_token"]);
}

#[test]
fn special_tokens_map_applies_only_without_added_tokens_decoder() {
    let map = Some(br#"{"bos_token": {"content": "<new>"}, "additional_special_tokens": ["<x>"]}"#.to_vec());
    let legacy = Sources { special_tokens_map: map.clone(), ..sources(json!({"bos_token": "<s>"})) };
    let config = Config::new(&legacy).unwrap();
    assert_eq!(config.special_tokens.get("bos_token"), Some("<new>"));
    assert_eq!(config.special_tokens.extra, [AddedToken::from("<x>", true)]);

    let decoder = json!({"10": {"content": "b"}, "2": {"content": "a", "special": true}});
    let with_decoder =
        Sources { special_tokens_map: map, ..sources(json!({"bos_token": "<s>", "added_tokens_decoder": decoder})) };
    let config = Config::new(&with_decoder).unwrap();
    assert_eq!(config.special_tokens.get("bos_token"), Some("<s>"));
    let ConfiguredTokens::Complete(tokens) = config.added_tokens else { panic!("the list is not complete") };
    assert_eq!(tokens, [(2, AddedToken::from("a", true)), (10, AddedToken::from("b", false))]);
}

#[test]
fn broken_files_are_named() {
    let message = |sources: &Sources| Config::new(sources).err().unwrap().to_string();
    let raw = |bytes: &[u8]| Sources { tokenizer_config: Some(bytes.to_vec()), ..Sources::default() };
    assert!(message(&raw(b"{")).starts_with("tokenizer_config.json: EOF while parsing"));
    assert!(message(&raw(b"\xff\xfe")).starts_with("tokenizer_config.json: "));
    assert_eq!(message(&raw(b"[]")), "tokenizer_config.json: not a JSON object");

    let map = Sources { special_tokens_map: Some(b"3".to_vec()), ..Sources::default() };
    assert_eq!(message(&map), "special_tokens_map.json: not a JSON object");
    let jinja = Sources { chat_template: Some(b"\xff".to_vec()), ..Sources::default() };
    assert!(message(&jinja).starts_with("chat_template.jinja: invalid utf-8"));

    for (invalid, field) in [
        (json!({"bos_token": 3}), "bos_token"),
        (json!({"bos_token": {"lstrip": true}}), "bos_token"),
        (json!({"add_bos_token": "yes"}), "add_bos_token"),
        (json!({"chat_template": 3}), "chat_template"),
        (json!({"chat_template": [{"name": "default"}]}), "chat_template"),
        (json!({"chat_template": {"default": 1}}), "chat template"),
        (json!({"added_tokens_decoder": []}), "added_tokens_decoder"),
        (json!({"added_tokens_decoder": {"x": {"content": "a"}}}), "added_tokens_decoder"),
        (json!({"additional_special_tokens": "a"}), "special_tokens"),
        (json!({"fast_tokenizer_files": ["tokenizer.json", "tokenizer.4.0.json"]}), "fast_tokenizer_files"),
        (json!({"init_inputs": ["a"]}), "init_inputs"),
        (json!({"fix_mistral_regex": true}), "fix_mistral_regex"),
        (json!({"auto_map": {"AutoTokenizer": ["a.B", null]}}), "auto_map"),
        (json!({"split_special_tokens": 1}), "split_special_tokens"),
        (json!({"chat_control_tokens": "<x>"}), "chat_control_tokens"),
        (json!({"tokenizer_class": 1}), "tokenizer_class"),
    ] {
        assert!(message(&sources(invalid)).contains(field), "{field}");
    }
}

#[test]
fn unknown_fields_cause_one_warning_unless_null() {
    let config = json!({"clean_up_tokenization_spaces": true, "model_max_length": 1e30, "tokenizer_class": "X", "auto_map": null,
        "bos_token": null, "image_token": "<i>", "surprise": 1, "nothing": null, "fast_tokenizer_files": ["tokenizer.json"]});

    let config = Config::new(&sources(config)).unwrap();
    assert_eq!(config.warnings, ["tokenizer_config.json: unknown field surprise is ignored"]);
    assert_eq!(config.special_tokens.get("image_token"), Some("<i>"));
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..64), words in prop::collection::vec(prop::sample::select(vec![
        "{", "}", "[", "]", ":", ",", "\"chat_template\"", "\"bos_token\"", "\"content\"", "\"added_tokens_decoder\"", "\"1\"", "null",
        "true", "\"name\"", "\"default\"", "\"template\"", "1", "\"add_bos_token\"", "\"extra_special_tokens\"",
    ]), 0..20)) {
        for file in [bytes, format!("{{{}}}", words.concat()).into_bytes()] {
            let _ = Config::new(&Sources {
                tokenizer_config: Some(file.clone()), special_tokens_map: Some(file.clone()), ..Sources::default()
            });
            let _ = Config::new(&Sources { chat_template: Some(file), ..Sources::default() });
        }
    }
}
