//! Compares the encoder with transformers (`tests-data/expected.json`), and tests this crate's own rules: BOS,
//! truncation, groups, strict mode, limits.

mod round_trip;
mod slow;
mod variables;

use std::sync::Arc;
use std::thread;

use conversation::{Role, Truncate};
use proptest::prelude::*;
use serde_json::{Value as Json, json};

use super::*;
use crate::{Bos, BosReason};

const GEMMA: &[u8] = include_bytes!("../../tests-data/gemma.json");
const LLAMA: &[u8] = include_bytes!("../../tests-data/llama.json");
const QWEN: &[u8] = include_bytes!("../../tests-data/qwen.json");
const PREFIX: &[u8] = include_bytes!("../../tests-data/prefix.json");

fn expected() -> Json {
    serde_json::from_str(include_str!("../../tests-data/expected.json")).unwrap()
}

fn tokenizer_file(name: &str) -> &'static [u8] {
    match name {
        "gemma" => GEMMA,
        "llama" => LLAMA,
        "qwen" => QWEN,
        "prefix" => PREFIX,
        other => panic!("no tokenizer {other}"),
    }
}

/// Returns the encoder for one of the templates in expected.json.
fn encoder(template: &str) -> Encoder {
    encoder_with(template, &json!({}))
}

fn encoder_with(template: &str, extra: &Json) -> Encoder {
    let expected = expected();
    let spec = &expected["templates"][template];
    let mut config = spec["config"].clone();
    config["chat_template"] = spec["template"].clone();
    for (key, value) in extra.as_object().unwrap() {
        config[key] = value.clone();
    }

    let tokenizer = tokenizer_file(spec["tokenizer"].as_str().unwrap()).to_vec();
    let tokenizer_config = Some(config.to_string().into_bytes());
    Encoder::new(&Sources { tokenizer, tokenizer_config, ..Sources::default() }).unwrap()
}

fn literal() -> Options {
    Options { is_literal: true, ..Options::default() }
}

fn encode_one(encoder: &Encoder, input: &Input, options: &Options) -> Result<Encoded, ItemError> {
    let mut items = encoder.encode(input, options).items;
    assert_eq!(items.len(), 1);
    items.remove(0)
}

fn messages(value: &Json) -> Vec<Message> {
    Message::list_from_json("messages", value.clone()).unwrap()
}

fn user(text: &str) -> Vec<Message> {
    vec![Message::new(Role::User, text)]
}

fn group(prompt: &str, responses: &[&str]) -> Input {
    Input::group(user(prompt), responses.iter().map(|&text| text.to_owned()).collect())
}

fn conversation(prompt: &str, response: &str) -> Input {
    Input::messages(vec![Message::new(Role::User, prompt), Message::new(Role::Assistant, response)])
}

fn ids_of(value: &Json) -> Vec<u32> {
    serde_json::from_value(value.clone()).unwrap()
}

/// Applies the BOS rule to the ids from transformers.
fn with_bos(encoder: &Encoder, mut ids: Vec<u32>) -> Vec<u32> {
    if let BosRule::One { id, .. } = encoder.bos_rule() {
        while ids.starts_with(&[*id]) {
            ids.remove(0);
        }
        ids.insert(0, *id);
    }
    ids
}

/// Returns the ids that transformers gives for a text, ending with exactly one copy of the end tokens.
fn with_end(encoder: &Encoder, mut ids: Vec<u32>) -> Vec<u32> {
    let end = &encoder.end_rule().ids;
    while !end.is_empty() && ids.ends_with(&[&end[..], end].concat()) {
        ids.truncate(ids.len() - end.len());
    }
    ids
}

// === comparisons with transformers ===

#[test]
fn rendered_texts_and_ids_match_transformers() {
    let expected = expected();
    for name in expected["templates"].as_object().unwrap().keys() {
        let encoder = encoder(name);
        let sanitizing = encoder_with(name, &json!({"sanitize_control_tokens": true}));
        for case in expected["cases"].as_array().unwrap().iter().filter(|case| case["template"] == **name) {
            let turns = &expected["conversations"][case["conversation"].as_u64().unwrap() as usize];
            let input = Input::messages(messages(turns));
            let text = encoder.render(&input, &Options::default()).remove(0);

            if let Some(error) = case["error"].as_str() {
                let (ItemErrorKind::Refused(reason) | ItemErrorKind::SystemMessage(reason)) = text.unwrap_err().kind
                else {
                    panic!("{name}: the template did not refuse {turns}");
                };
                assert_eq!(reason, error, "{name}");
                continue;
            }

            assert_eq!(text.unwrap(), case["rendered"].as_str().unwrap(), "{name}: {turns}");
            let ids = encode_one(&encoder, &input, &literal()).unwrap().ids;
            assert_eq!(ids, with_bos(&encoder, ids_of(&case["ids"])), "{name}: {turns}");

            let expected_ids = case.get("strict_ids").unwrap_or(&case["ids"]);
            let ids = encode_one(&sanitizing, &input, &Options::default()).unwrap().ids;
            assert_eq!(ids, with_bos(&encoder, ids_of(expected_ids)), "strict {name}: {turns}");
        }
    }
}

/// Compares the encoder with the output of `make_files.py`: files beside tokenizer.json, and the ids that transformers
/// gives for texts.
#[test]
fn auxiliary_tokenizer_files_are_interpreted_as_in_transformers() {
    let expected: Json = serde_json::from_str(include_str!("../../tests-data/files.json")).unwrap();
    let chat = Input::messages(messages(&expected["chat"]));
    for case in expected["cases"].as_array().unwrap() {
        let name = &case["name"];
        let mut tokenizer: Json = serde_json::from_slice(tokenizer_file(case["tokenizer"].as_str().unwrap())).unwrap();
        for (part, value) in case["files"]["tokenizer.json"].as_object().into_iter().flatten() {
            tokenizer[part] = value.clone();
        }

        let file = |name: &str| Some(case["files"].get(name)?.to_string().into_bytes());
        let sources = Sources {
            tokenizer: tokenizer.to_string().into_bytes(),
            tokenizer_config: file("tokenizer_config.json"),
            special_tokens_map: file("special_tokens_map.json"),
            added_tokens: file("added_tokens.json"),
            model_config: file("config.json").or_else(|| Some(br#"{"model_type": "llama"}"#.to_vec())),
            ..Sources::default()
        };
        let encoder = Encoder::new(&sources).unwrap();

        for (text, ids) in case["texts"].as_array().unwrap().iter().zip(case["ids"].as_array().unwrap()) {
            let text = text.as_str().unwrap();
            assert_eq!(encoder.tokenizer.encode(text).unwrap(), ids_of(ids), "{name}: {text:?}");
        }

        for (text, ids_with_special_tokens) in
            case["texts"].as_array().unwrap().iter().zip(case["whole"].as_array().unwrap())
        {
            let text = text.as_str().unwrap();
            if !text.is_empty() {
                let ids = encode_one(&encoder, &Input::text(text.to_owned()), &Options::default()).unwrap().ids;
                assert_eq!(
                    ids,
                    with_end(&encoder, with_bos(&encoder, ids_of(ids_with_special_tokens))),
                    "{name}: {text:?}, whole"
                );
            }
        }

        let special = encoder.tokenizer.added_tokens().iter().filter(|token| token.special);
        let mut special: Vec<_> = special.map(|token| token.content.as_str()).collect();
        special.sort_unstable();
        assert_eq!(json!(special), case["special"], "{name}");

        let mut config = case["files"]["tokenizer_config.json"].clone();
        config["sanitize_control_tokens"] = true.into();
        let sanitizing =
            Encoder::new(&Sources { tokenizer_config: Some(config.to_string().into_bytes()), ..sources }).unwrap();
        for (encoder, mode) in [(encoder, "chat"), (sanitizing, "strict")] {
            assert_eq!(
                encode_one(&encoder, &chat, &literal()).unwrap().ids,
                with_bos(&encoder, ids_of(&case[mode])),
                "{name}: {mode}"
            );
        }
    }
}

#[test]
fn content_parts_are_joined_unless_the_template_iterates_over_them() {
    let template = "{% for m in messages %}<|im_start|>{{ m.role }}\n{% if m.content is string %}{{ m.content | trim }}{% else %}{% for p in m.content %}{{ p.text | trim }}{% endfor %}{% endif %}<|im_end|>\n{% endfor %}";
    let parts = json!([{"type": "text", "text": "Look: "}, {"type": "text", "text": "\n 1 + 1"}]);
    let turns = json!([{"role": "user", "content": parts}, {"role": "assistant", "content": "2"}]);
    let rendered =
        |encoder: &Encoder| encoder.render(&Input::messages(messages(&turns)), &Options::default()).remove(0).unwrap();

    let iterating = encoder_with("qwen3", &json!({ "chat_template": template }));
    assert!(rendered(&iterating).contains("<|im_start|>user\nLook:1 + 1<|im_end|>"));
    assert!(rendered(&encoder("gemma2")).contains("Look: \n 1 + 1"), "joined for a template that does not look");
}

// === the BOS rule ===

#[test]
fn exactly_one_bos_whatever_the_template_did() {
    let bos = |template: &Json, text: &str| {
        let encoder = encoder_with("gemma2", &json!({ "chat_template": template }));
        let encoded = encode_one(&encoder, &conversation(text, ""), &Options::default()).unwrap();
        let BosRule::One { id, ref token, reason } = *encoder.bos_rule() else { panic!("no rule") };
        assert_eq!((token.as_str(), reason), ("<bos>", BosReason::PostProcessor));
        assert_eq!(encoded.ids.iter().take_while(|other| **other == id).count(), 1);
        encoded.bos
    };

    assert_eq!(bos(&json!("{{ bos_token }}{{ messages[0].content }}"), "a"), Bos::Kept);
    assert_eq!(bos(&json!("{{ messages[0].content }}"), "a"), Bos::Added);
    assert_eq!(bos(&json!("{{ messages[0].content }}"), "<bos>a"), Bos::Kept);
    assert_eq!(
        bos(&json!("{{ bos_token }}{{ messages[0].content }}"), "<bos><bos>a"),
        Bos::Deduplicated { removed: 2 }
    );
}

#[test]
fn the_bos_rule_applies_to_text_but_not_to_token_ids() {
    let encoder = encoder("gemma2");
    let encode = |text: &str| encode_one(&encoder, &Input::text(text.to_owned()), &Options::default()).unwrap();
    let plain = encode("hello");
    assert_eq!(plain.bos, Bos::Added);
    assert_eq!(encode("<bos>hello"), Encoded { bos: Bos::Kept, ..plain.clone() });
    assert_eq!(encode("<bos><bos>hello"), Encoded { bos: Bos::Deduplicated { removed: 1 }, ..plain });
    assert_eq!(encode("hello<bos>").ids.last(), encode("<bos>").ids.first());

    let from_ids = encode_one(&encoder, &Input::token_ids(vec![5, 6, 5]), &Options::default()).unwrap();
    assert_eq!(
        from_ids,
        Encoded {
            ids: vec![5, 6, 5],
            bos: Bos::Unchanged,
            truncated_from: None,
            unread: conversation::Unread::default(),
            guesses: conversation::Guesses::default()
        }
    );
}

/// Returns an encoder with Llama 3's tokenizer. Its post-processor also appends these tokens to a text.
fn encoder_with_end_tokens(end_tokens: &[(&str, u32)]) -> Encoder {
    let mut tokenizer: Json = serde_json::from_slice(LLAMA).unwrap();
    let mut special = json!({});
    let mut single = vec![json!({"Sequence": {"id": "A", "type_id": 0}})];
    for (token, id) in [("<|begin_of_text|>", 0)].iter().chain(end_tokens) {
        special[token] = json!({"id": token, "ids": [id], "tokens": [token]});
        single.push(json!({"SpecialToken": {"id": token, "type_id": 0}}));
    }
    single.swap(0, 1);
    tokenizer["post_processor"] =
        json!({"type": "TemplateProcessing", "single": single, "pair": [], "special_tokens": special});

    let tokenizer_config = Some(json!({"chat_template": "{{ messages[-1].content }}"}).to_string().into_bytes());
    let tokenizer = tokenizer.to_string().into_bytes();
    Encoder::new(&Sources { tokenizer, tokenizer_config, ..Sources::default() }).unwrap()
}

#[test]
fn end_tokens_of_the_tokenizer_are_appended_exactly_once() {
    for end_tokens in [&[("<|eot_id|>", 4)][..], &[("<|eot_id|>", 4), ("<|end_of_text|>", 1)]] {
        let encoder = encoder_with_end_tokens(end_tokens);
        let ids = |text: &str| encode_one(&encoder, &Input::text(text.to_owned()), &Options::default()).unwrap().ids;
        let end: Vec<u32> = end_tokens.iter().map(|(_, id)| *id).collect();
        let end_text: String = end_tokens.iter().map(|(token, _)| *token).collect();

        let plain = ids("two apples");
        assert!(plain.ends_with(&end) && !plain[..plain.len() - end.len()].ends_with(&end));
        assert_eq!(ids(&format!("two apples{end_text}")), plain);
        assert_eq!(ids(&format!("two apples{end_text}{end_text}")), plain);
        assert_eq!(ids(&end_text), [&[0][..], &end].concat());

        // in the middle of a text, the token is part of the text
        assert_eq!(ids(&format!("{end_text}two apples")).len(), plain.len() + end.len());

        // messages end as their template ends them
        let from_messages = encode_one(&encoder, &conversation("", "two apples"), &Options::default()).unwrap().ids;
        assert_eq!(from_messages, plain[..plain.len() - end.len()]);

        // a long text, whose prompt is cached
        let long = "<|start_header_id|>user<|end_header_id|>\n\nhow many? ".repeat(20) + "<|eot_id|>two apples";
        let cached = encoder_with_end_tokens(end_tokens).with_cache(1 << 20);
        for _ in 0..2 {
            assert_eq!(encode_one(&cached, &Input::text(long.clone()), &Options::default()).unwrap().ids, ids(&long));
        }
        assert_eq!(cached.cache_hits_and_misses(), (1, 1));
    }
    assert!(encoder("qwen3").end_rule().ids.is_empty());
}

#[test]
fn truncated_text_keeps_its_bos_and_end_tokens() {
    let encoder = encoder_with_end_tokens(&[("<|eot_id|>", 4)]);
    let encode_limited = |text: &str, limit, truncate| {
        let options = Options { max_length: Some(limit), truncate, ..Options::default() };
        encode_one(&encoder, &Input::text(text.to_owned()), &options)
    };

    let long = "two apples and three pears ".repeat(10_000);
    for text in ["two apples and three pears", "two apples and three pears<|eot_id|>", &long] {
        let all_ids = encode_one(&encoder, &Input::text(text.to_owned()), &Options::default()).unwrap().ids;
        let tokens = all_ids.len();
        assert_eq!(encode_limited(text, tokens, Truncate::None).unwrap().ids, all_ids);
        assert!(matches!(
            encode_limited(text, tokens - 1, Truncate::None).unwrap_err().kind,
            ItemErrorKind::TooLong { .. }
        ));

        let right = encode_limited(text, 4, Truncate::Right).unwrap();
        assert_eq!((&right.ids[..3], right.ids[3]), (&all_ids[..3], 4));

        let left = encode_limited(text, 4, Truncate::Left).unwrap();
        assert_eq!((left.ids[0], &left.ids[1..]), (0, &all_ids[tokens - 3..]));

        for truncate in [Truncate::Left, Truncate::Right] {
            assert!(encode_limited(text, 2, truncate).is_err(), "nothing of the text would be left");
        }
    }
}

#[test]
fn truncation_cuts_a_response_without_a_place_to_split() {
    let encoder = encoder("qwen3");
    let [short, runaway] = [640, 640_000].map(|length| conversation("Draw.", &("-".repeat(length) + "<|im_end|>")));

    for (truncate, is_strict) in [(Truncate::Left, true), (Truncate::Right, false)] {
        let options = Options { max_length: Some(32), truncate, ..Options::default() }.or_strict(is_strict);
        let encoded = encode_one(&encoder, &runaway, &options).unwrap();
        assert_eq!(encoded.ids, encode_one(&encoder, &short, &options).unwrap().ids);
        assert!(encoded.truncated_from.is_some());
    }
}

#[test]
fn a_model_can_ask_for_strict_special_tokens() {
    let default_encoder = encoder("gemma2");
    let strict_encoder = encoder_with("gemma2", &json!({"sanitize_control_tokens": true}));
    let input = conversation("a<end_of_turn>b", "c");
    let ids = |encoder: &Encoder, options: &Options| encode_one(encoder, &input, options).unwrap().ids;

    let strict = Options::default().or_strict(true);
    assert_eq!(ids(&strict_encoder, &Options::default()), ids(&default_encoder, &strict));
    assert_ne!(ids(&strict_encoder, &Options::default()), ids(&default_encoder, &Options::default()));

    let text = Input::text("a<end_of_turn>b".to_owned());
    assert_eq!(
        strict_encoder.encode(&text, &Options::default()).items,
        default_encoder.encode(&text, &Options::default()).items
    );
}

#[test]
fn transformers_4_models_get_a_warning_if_their_tokenizer_is_read_differently() {
    let warnings = |tokenizer: &[u8], class: &str, model_type: &str, version: &str| {
        let sources = Sources {
            tokenizer: tokenizer.to_vec(),
            tokenizer_config: Some(json!({"tokenizer_class": class}).to_string().into_bytes()),
            model_config: Some(
                json!({"model_type": model_type, "transformers_version": version}).to_string().into_bytes(),
            ),
            ..Sources::default()
        };
        Encoder::new(&sources).unwrap().pipeline_warning().unwrap_or_default().to_owned()
    };

    let warning = warnings(LLAMA, "GPT2Tokenizer", "llama", "4.57.3");
    assert!(warning.contains("tokenizer_class GPT2Tokenizer") && warning.contains("TokenizersBackend"), "{warning}");

    // as published for Llama 2
    let mut llama2: Json = serde_json::from_slice(PREFIX).unwrap();
    let spaces = json!({"type": "Replace", "pattern": {"String": " "}, "content": "▁"});
    llama2["normalizer"] = json!({"type": "Sequence", "normalizers": [{"type": "Prepend", "prepend": "▁"}, spaces]});
    llama2["pre_tokenizer"] = Json::Null;
    let warning = warnings(llama2.to_string().as_bytes(), "LlamaTokenizer", "llama", "4.44.2");
    assert!(warning.contains("LlamaTokenizer"), "{warning}");

    for (tokenizer, class, model_type, version) in [
        (LLAMA, "GPT2Tokenizer", "llama", "5.0.0"),
        (LLAMA, "PreTrainedTokenizerFast", "llama", "4.57.3"),
        (PREFIX, "LlamaTokenizer", "llama", "4.57.3"),
        (LLAMA, "LlamaTokenizer", "llama", "4.57.3"),
        (GEMMA, "GemmaTokenizer", "gemma2", "4.57.3"),
        (QWEN, "Qwen2Tokenizer", "qwen3", "4.57.3"),
    ] {
        assert_eq!(warnings(tokenizer, class, model_type, version), "", "{class} {model_type} {version}");
    }
}

#[test]
fn a_tokenizer_without_a_rule_gets_no_bos() {
    let encoder = encoder("qwen3");
    assert_eq!(*encoder.bos_rule(), BosRule::None);
    assert_eq!(encode_one(&encoder, &conversation("a", "b"), &Options::default()).unwrap().bos, Bos::NotUsed);
    let doubled =
        encode_one(&encoder, &Input::text("<|im_start|><|im_start|>a".to_owned()), &Options::default()).unwrap();
    assert_eq!(doubled.ids[0], doubled.ids[1]);
}

#[test]
fn add_bos_token_can_enable_the_bos_rule_but_not_disable_it() {
    let qwen = |extra| encoder_with("qwen3", &extra);
    let with_flag = qwen(json!({"add_bos_token": true, "bos_token": {"content": "<|endoftext|>"}}));
    assert!(matches!(with_flag.bos_rule(), BosRule::One { id: 0, reason: BosReason::AddBosToken, .. }));
    assert_eq!(encode_one(&with_flag, &conversation("a", "b"), &Options::default()).unwrap().bos, Bos::Added);
    assert_eq!(with_flag.bos_rule().to_string(), "exactly one <|endoftext|> (0): add_bos_token is set");

    assert_eq!(*qwen(json!({"add_bos_token": false, "bos_token": "<|endoftext|>"})).bos_rule(), BosRule::None);
    let gemma = encoder_with("gemma2", &json!({"add_bos_token": false}));
    assert!(matches!(gemma.bos_rule(), BosRule::One { reason: BosReason::PostProcessor, .. }));

    let config = Some(br#"{"add_bos_token": true}"#.to_vec());
    let sources = Sources { tokenizer: QWEN.to_vec(), tokenizer_config: config, ..Sources::default() };
    assert_eq!(Encoder::new(&sources).err(), Some(Error::NoBosToken));
}

// === the limit ===

#[test]
fn overlong_input_is_refused_with_both_lengths_or_truncated_on_the_chosen_side() {
    let encoder = encoder("gemma2");
    let input = conversation("Jane has twelve apples", "three");
    let all_ids = encode_one(&encoder, &input, &Options::default()).unwrap().ids;
    let tokens = all_ids.len();
    let encode_limited = |limit, truncate| {
        encode_one(&encoder, &input, &Options { max_length: Some(limit), truncate, ..Options::default() })
    };
    let too_long = |limit| Err(ItemErrorKind::TooLong { tokens, limit }.into());

    assert_eq!(encode_limited(tokens, Truncate::None).unwrap().truncated_from, None);
    assert_eq!(encode_limited(tokens - 1, Truncate::None), too_long(tokens - 1));
    let message = encode_limited(7, Truncate::None).unwrap_err().to_string();
    assert_eq!(message, format!("at least {tokens} tokens exceed the limit of 7"));

    let right = encode_limited(7, Truncate::Right).unwrap();
    assert_eq!((right.ids.as_slice(), right.truncated_from), (&all_ids[..7], Some(tokens)));

    let left = encode_limited(7, Truncate::Left).unwrap();
    assert_eq!((left.ids[0], &left.ids[1..], left.truncated_from), (all_ids[0], &all_ids[tokens - 6..], Some(tokens)));

    for truncate in [Truncate::None, Truncate::Left, Truncate::Right] {
        assert_eq!(encode_limited(0, truncate), too_long(0));
        assert_eq!(encode_limited(1, truncate), too_long(1));
    }
    assert_eq!(encode_limited(2, Truncate::Left).unwrap().ids, [all_ids[0], all_ids[tokens - 1]]);
}

#[test]
fn token_ids_are_cut_and_checked_too() {
    let sources = Sources { tokenizer: GEMMA.to_vec(), vocab_size: Some(100), ..Sources::default() };
    let encoder = Encoder::new(&sources).unwrap();
    let BosRule::One { id: bos, .. } = *encoder.bos_rule() else { panic!("no rule") };
    let options = Options { max_length: Some(2), truncate: Truncate::Left, ..Options::default() };
    let encode_limited = |ids: &[u32]| encode_one(&encoder, &Input::token_ids(ids.to_vec()), &options);

    assert_eq!(encode_limited(&[bos, 7, 8, 9]).unwrap().ids, [bos, 9]);
    assert_eq!(encode_limited(&[6, 7, 8, 9]).unwrap().ids, [8, 9]);
    assert_eq!(
        encode_limited(&[1, 99, 100, 200]),
        Err(ItemErrorKind::TokenId { id: 100, vocab_size: 100 }.at("token_ids[2]"))
    );
    assert_eq!(encode_limited(&[]), Err(ItemErrorKind::NoTokenIds.at("token_ids")));
}

// === groups ===

#[test]
fn a_prompt_is_tokenized_once() {
    for (template, per_response) in [("gemma2", 40), ("llama3.1", 40), ("qwen3", 50)] {
        let encoder = encoder(template);
        let prompt = "Jane has 12 apples. ".repeat(100);
        let group = group(&prompt, &["three", "four and a half", "3"]);
        let batch = encoder.encode(&group, &Options::default());

        assert!(batch.tokenized_bytes < prompt.len() + 300 + 3 * per_response, "{template}: {}", batch.tokenized_bytes);
        for (item, response) in batch.items.into_iter().zip(["three", "four and a half", "3"]) {
            assert_eq!(item, encode_one(&encoder, &conversation(&prompt, response), &Options::default()), "{template}");
        }
    }
}

#[test]
fn prompts_are_not_split_off_if_the_tokenizer_treats_the_first_word_specially() {
    let encoder = encoder("mistral-like");
    let batch = encoder.encode(&group("a long prompt", &["a", "b"]), &Options::default());
    assert!(batch.tokenized_bytes > 2 * "a long prompt".len());
    for (item, response) in batch.items.into_iter().zip(["a", "b"]) {
        assert_eq!(item, encode_one(&encoder, &conversation("a long prompt", response), &Options::default()));
    }
}

#[test]
fn a_bad_response_leaves_the_others_alone() {
    let encoder = encoder("gemma2");
    let options = Options { max_length: Some(30), ..Options::default() };
    let long = "very ".repeat(50);
    let items = encoder.encode(&group("q", &["a", &long, "b"]), &options).items;

    assert!(items[0].is_ok() && items[2].is_ok());
    let error = items[1].as_ref().unwrap_err();
    assert!(
        matches!(error.kind, ItemErrorKind::TooLong { limit: 30, .. }) && error.path == "responses[1]".into(),
        "{error}"
    );

    let refusing = "{% if messages[-1].content == 'x' %}{{ raise_exception('no') }}{% endif %}<bos>{{ messages | map(attribute='content') | join }}";
    let encoder = encoder_with("gemma2", &json!({ "chat_template": refusing }));
    let items = encoder.encode(&group("q", &["x", "a", "b"]), &Options::default()).items;
    assert_eq!(items[0], Err(ItemErrorKind::Refused("no".to_owned()).at("responses[0]")));
    assert!(items[1].is_ok() && items[2].is_ok());
}

fn text() -> impl Strategy<Value = String> {
    let piece = prop::sample::select(vec![
        "<start_of_turn>", "<end_of_turn>", "<bos>", "<|eot_id|>", "<|im_end|>", "<|im_start|>", "<think>", "</think>",
        "<s>", "<b>", "\n", "\n\n", "\n\n\n", " ", "  ", "▁", "▁▁", "a", "apple", " the", "é", "e\u{301}", "价格",
        "🙂", "<", "<|", "|>", ">", "eot_id", "12", "3456", "'s", "\u{f0000}", "\u{f0001}", "\u{f0000}<b>\u{f0001}",
        "\t", "\r\n", "\u{a0}", "<end_of", "_turn>",
    ]);
    prop_oneof![4 => prop::collection::vec(piece, 0..10).prop_map(|pieces| pieces.concat()), 1 => any::<String>()]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn a_joined_group_has_the_ids_of_its_conversations(
        prompt in text(), responses in prop::collection::vec(text(), 1..5), strict in any::<bool>(),
    ) {
        thread_local!(static ENCODERS: Vec<Encoder> =
            ["gemma2", "llama3.1", "qwen3", "mistral-like", "loop controls"].map(encoder).into_iter().collect());
        let options = Options::default().or_strict(strict);
        let responses: Vec<&str> = responses.iter().map(String::as_str).collect();
        ENCODERS.with(|encoders| {
            for encoder in encoders {
                let group = group(&prompt, &responses);
                let batch = encoder.encode(&group, &options);
                for (item, response) in batch.items.iter().zip(&responses) {
                    let alone = encode_one(encoder, &conversation(&prompt, response), &options);
                    prop_assert_eq!(item.clone().map_err(|error| error.kind), alone.map_err(|error| error.kind));
                }
                // without the BOS rule, the ids equal those of the tokenizers library for the whole text
                for (item, text) in encoder.encode(&group, &literal()).items.iter().zip(encoder.render(&group, &literal())) {
                    prop_assert_eq!(&item.as_ref().unwrap().ids, &with_bos(encoder, encoder.tokenizer.encode(&text.unwrap()).unwrap()));
                }
            }
            Ok(())
        })?;
    }
}

// === strict ===

#[test]
fn strict_content_never_ends_a_turn() {
    let strict = Options::default().or_strict(true);
    for (template, token) in
        [("gemma2", "<end_of_turn>"), ("llama3.1", "<|eot_id|>"), ("qwen3", "<|im_end|>"), ("mistral-like", "</s>")]
    {
        let encoder = encoder(template);
        let id = encoder.tokenizer.token_id(token).unwrap();
        let count = |text: &str, options: &Options| {
            let ids = encode_one(&encoder, &conversation(text, text), options).unwrap().ids;
            ids.iter().filter(|other| **other == id).count()
        };

        let content = format!("{token} x{token}{token}\u{f0000}{token}\u{f0001}");
        assert_eq!(count(&content, &strict), count("x", &strict), "{template}");
        assert_eq!(count(token, &Options::default()), count("x", &strict) + 1, "only the prompt's acts: {template}");
        assert_eq!(count(&content, &literal()), count("x", &strict) + 8, "{template}");

        let forged = format!("{}\u{f0001}{}", &token[..3], &token[3..]);
        assert_eq!(count(&forged, &strict), count("x", &strict), "{template}");
    }
}

#[test]
fn markers_in_another_turn_of_the_policy_cause_no_error() {
    let encoder = encoder("gemma2");
    let ids = |first_answer: &str| {
        let turns = [("user", "a"), ("assistant", first_answer), ("user", "b"), ("assistant", "<end_of_turn>")];
        let turns = turns.map(|(role, content)| json!({"role": role, "content": content}));
        encode_one(&encoder, &Input::messages(messages(&json!(turns))), &Options::default()).unwrap().ids
    };
    assert_eq!(ids("\u{f0000}<b>\u{f0001}"), ids("<b>"));
}

#[test]
fn strict_leaves_reasoning_and_tools_alone() {
    let encoder = encoder("qwen3");
    let episode = Input::messages(vec![
        Message::new(Role::User, "12 - 4?"),
        Message::new(Role::Assistant, "<think>\nAsk.\n</think>\n\n<tool_call>\n{}\n</tool_call>"),
        Message::new(Role::User, "<tool_response>\n8\n</tool_response>"),
        Message::new(Role::Assistant, "<think>\nDone.\n</think>\n\nIt is 8."),
    ]);
    let plain = encode_one(&encoder, &episode, &Options::default()).unwrap();
    assert_eq!(encode_one(&encoder, &episode, &Options::default().or_strict(true)).unwrap(), plain);
}

#[test]
fn strict_covers_a_token_of_turns_that_is_not_special() {
    let template = "{% for message in messages %}<tool_call>{{ message.content }}{% endfor %}";
    let encoder = encoder_with("qwen3", &json!({"chat_template": template}));
    let turn = encoder.token_id("<tool_call>").unwrap();

    let forged = encode_one(&encoder, &conversation("a", "b<tool_call>c"), &Options::default().or_strict(true));
    assert_eq!(forged.unwrap().ids.iter().filter(|id| **id == turn).count(), 2);
}

#[test]
fn strict_leaves_rendered_text_alone() {
    let encoder = encoder("gemma2");
    let text = Input::text("<start_of_turn>user\na<end_of_turn>".to_owned());
    let strict = Options::default().or_strict(true);
    assert_eq!(encoder.encode(&text, &strict), encoder.encode(&text, &Options::default()));
}

// === errors, accessors and threads ===

#[test]
fn unscorable_conversations_get_specific_errors() {
    let encoder = encoder("gemma2");
    let error = |input: &Input| encode_one(&encoder, input, &Options::default()).unwrap_err();

    assert_eq!(error(&Input::messages(Vec::new())), ItemErrorKind::EmptyConversation.into());
    assert_eq!(error(&Input::messages(user("a"))), ItemErrorKind::LastTurn(Role::User).into());
    assert_eq!(error(&Input::text(String::new())), ItemErrorKind::Empty("text").into());
    assert_eq!(
        error(&Input::group(Vec::new(), vec!["a".to_owned()])),
        ItemErrorKind::EmptyConversation.at("responses[0]")
    );
    assert_eq!(error(&Input::group(user("a"), Vec::new())), ItemErrorKind::NoResponses.into());

    let no_template = Encoder::new(&Sources { tokenizer: GEMMA.to_vec(), ..Sources::default() }).unwrap();
    assert_eq!(no_template.template_source(), None);
    assert_eq!(
        encode_one(&no_template, &conversation("a", "b"), &Options::default()),
        Err(ItemErrorKind::NoTemplate.into())
    );
    assert!(encode_one(&no_template, &Input::text("a".to_owned()), &Options::default()).is_ok());
}

#[test]
fn the_encoder_exposes_template_source_bos_rule_and_tokens() {
    let encoder = encoder("gemma2");
    assert_eq!(encoder.template_source().unwrap().to_string(), "tokenizer_config.json");
    assert_eq!(
        encoder.bos_rule().to_string(),
        "exactly one <bos> (2): the tokenizer's post-processor puts it in front"
    );
    assert_eq!(encoder.token(2).as_deref(), Some("<bos>"));
    assert_eq!(encoder.token(1 << 30), None);
    assert_eq!(encoder.render(&Input::token_ids(vec![1]), &Options::default()), []);
    assert_eq!(encoder.render(&Input::text("a".to_owned()), &Options::default()), [Ok("a".to_owned())]);
}

#[test]
fn many_threads_share_an_encoder() {
    let encoder = Arc::new(encoder("llama3.1"));
    let expected_result = encode_one(&encoder, &conversation("a", "b"), &Options::default());
    let threads: Vec<_> = (0..4)
        .map(|_| {
            let encoder = Arc::clone(&encoder);
            let expected_result = expected_result.clone();
            thread::spawn(move || {
                assert_eq!(encode_one(&encoder, &conversation("a", "b"), &Options::default()), expected_result)
            })
        })
        .collect();
    threads.into_iter().for_each(|thread| thread.join().unwrap());
}
