//! Tests the conversion with a small model of InternLM2's kind. The expected pieces are those of sentencepiece 0.2.3
//! between the special tokens.

use ::fuzz::{Kind, run};
use conversation::Input;

use super::*;
use crate::tokenizer::{Tokenizer, TokenizerClass, TokenizerFile, check_slices};
use crate::{Encoder, Options};

fn piece(text: &str, score: f32, kind: i32) -> VocabularyPiece {
    VocabularyPiece { text: text.to_owned(), score, kind: Some(kind) }
}

/// Returns a model with 276 pieces. The order of its ids is not that of its scores.
fn model() -> ModelProto {
    let mut pieces = vec![piece("<unk>", 0.0, UNKNOWN), piece("<s>", 0.0, CONTROL), piece("</s>", 0.0, CONTROL)];
    pieces.extend((0..=u8::MAX).map(|byte| piece(&format!("<0x{byte:02X}>"), 0.0, BYTE)));
    pieces.extend(["▁", "t", "h", "e", "n", "—", "价"].map(|text| piece(text, -9.0, NORMAL)));
    let merged = [("en", -3.0), ("he", -1.0), ("the", -2.0), ("▁he", -4.0), ("▁▁", -5.0), ("▁▁▁", -6.0)];
    pieces.extend(merged.map(|(text, score)| piece(text, score, NORMAL)));
    pieces.extend(["——", "n▁t", "[UNUSED_0]", "[UNUSED_1]"].map(|text| piece(text, 0.0, USER_DEFINED)));

    let trainer = TrainerSpec { model_type: BPE_MODEL_TYPE, byte_fallback: true, ..TrainerSpec::default() };
    let normalizer = NormalizerSpec {
        add_dummy_prefix: Some(false),
        remove_extra_whitespaces: Some(false),
        ..NormalizerSpec::default()
    };
    ModelProto { pieces, trainer, normalizer }
}

fn config() -> Value {
    json!({
        "tokenizer_class": "InternLM2Tokenizer",
        "auto_map": {"AutoTokenizer": ["slow.InternLM2Tokenizer", "fast.InternLM2TokenizerFast"]},
        "added_tokens_decoder": {
            "275": {"content": "<|reward|>", "special": true},
            "276": {"content": "<|new|>", "special": true},
        },
        "decode_with_prefix_space": false,
    })
}

fn sources(model: &[u8], config: &Value) -> Sources {
    Sources { tokenizer: model.to_vec(), tokenizer_config: Some(config.to_string().into_bytes()), ..Sources::default() }
}

fn encoder(model: &[u8], config: &Value) -> Result<Encoder, Error> {
    Encoder::new(&convert_sentencepiece(sources(model, config))?)
}

/// Returns the same model with a dummy prefix, as Llama's has.
fn llama_model() -> ModelProto {
    let mut model = model();
    model.normalizer.add_dummy_prefix = None;
    model
}

fn ids(encoder: &Encoder, text: &str) -> Vec<u32> {
    encoder.encode(&Input::text(text.to_owned()), &Options::default()).items.remove(0).unwrap().ids
}

/// Returns the pieces of a text, separated by spaces.
fn pieces(encoder: &Encoder, text: &str) -> String {
    ids(encoder, text).into_iter().map(|id| encoder.token(id).unwrap()).collect::<Vec<_>>().join(" ")
}

#[test]
fn texts_have_the_pieces_of_sentencepiece() {
    let encoder = encoder(&model().encode_to_vec(), &config()).unwrap();

    assert_eq!(encoder.warnings(), [""; 0]);
    for (text, expected) in [
        ("then hen", "<s> the n ▁he n"),
        ("t     en", "<s> t ▁▁ ▁▁▁ en"),
        ("价é\n", "<s> 价 <0xC3> <0xA9> <0x0A>"),
        ("———en the", "<s> —— — e n▁t he"),
        ("[UNUSED_0]he</s>he", "<s> [UNUSED_0] he </s> he"),
    ] {
        assert_eq!(pieces(&encoder, text), expected);
    }
}

#[test]
fn added_tokens_have_the_ids_of_the_configuration() {
    let encoder = encoder(&model().encode_to_vec(), &config()).unwrap();

    assert_eq!(ids(&encoder, "[UNUSED_0]<|reward|><|new|>"), [1, 274, 275, 276]);
    assert_eq!(encoder.token_id("[UNUSED_1]"), None);
}

#[test]
fn the_dummy_prefix_follows_special_tokens_but_not_user_defined_pieces() {
    let mut model = model();
    model.normalizer.add_dummy_prefix = None;
    let encoder = encoder(&model.encode_to_vec(), &config()).unwrap();

    assert_eq!(pieces(&encoder, "he[UNUSED_0]he<|reward|>he"), "<s> ▁he [UNUSED_0] he <|reward|> ▁he");
    assert_eq!(pieces(&encoder, " ———en the"), "<s> ▁▁ —— — e n▁t he");
}

#[test]
fn legacy_decides_whether_llamas_prefix_follows_a_special_token() {
    // the configurations of older Llamas match special tokens in the normalized text
    let added = json!({"2": {"content": "</s>", "special": true, "normalized": true}});
    for (legacy, text, expected) in [
        (Value::Null, "he</s>he", "<s> ▁he </s> ▁he"),
        (json!(true), "<s>he</s> t", "<s> ▁he </s> ▁▁ t"),
        (json!(false), "he</s>he</s> he", "<s> ▁he </s> he </s> ▁he"),
        (json!(false), "<s>he", "<s> he"),
        (json!(true), " t——he", "<s> ▁▁ t —— he"),
        (json!(false), " t——he", "<s> ▁▁ t —— he"),
    ] {
        let config = json!({"tokenizer_class": "LlamaTokenizer", "legacy": legacy, "added_tokens_decoder": added});
        assert_eq!(pieces(&encoder(&llama_model().encode_to_vec(), &config).unwrap(), text), expected, "{legacy}");
    }
}

#[test]
fn llama_and_mistral_need_no_tokenizer_config() {
    for model_type in ["llama", "mistral"] {
        let model_config = json!({"model_type": model_type, "transformers_version": "4.34.0"});
        let sources = Sources {
            tokenizer: llama_model().encode_to_vec(),
            model_config: Some(model_config.to_string().into_bytes()),
            ..Sources::default()
        };
        let encoder = Encoder::new(&convert_sentencepiece(sources).unwrap()).unwrap();

        assert_eq!(pieces(&encoder, "then hen"), "<s> ▁ the n ▁he n");
        assert_eq!(encoder.pipeline_warning(), None);
    }
}

#[test]
fn open_llama_removes_extra_spaces() {
    let mut model = llama_model();
    model.normalizer.remove_extra_whitespaces = None;
    let encoder = encoder(&model.encode_to_vec(), &json!({"tokenizer_class": "LlamaTokenizer"})).unwrap();

    assert_eq!(pieces(&encoder, "  he   he \n  he  "), "<s> ▁he ▁he ▁ <0x0A> ▁he");
}

#[test]
fn flags_select_the_tokens_around_a_text() {
    let mut config = config();
    config["add_bos_token"] = json!(false);
    config["add_eos_token"] = json!(true);

    assert_eq!(pieces(&encoder(&model().encode_to_vec(), &config).unwrap(), "he"), "he </s>");
}

#[test]
fn long_texts_are_sliced() {
    let tokenizer = convert_sentencepiece(sources(&model().encode_to_vec(), &config())).unwrap().tokenizer;
    let file = TokenizerFile::read(&tokenizer).unwrap();
    let tokenizer = Tokenizer::new(file, TokenizerClass::File, &Config::new(&Sources::default()).unwrap()).unwrap();

    check_slices("InternLM2", &tokenizer, 5_000);
}

#[test]
fn other_models_are_refused() {
    let refusal = |change: fn(&mut ModelProto)| {
        let mut model = model();
        change(&mut model);
        encoder(&model.encode_to_vec(), &config()).err().unwrap().to_string()
    };

    for (message, expected) in [
        (refusal(|model| model.trainer.model_type = 1), "unigram"),
        (refusal(|model| model.trainer.byte_fallback = false), "byte_fallback"),
        (refusal(|model| model.trainer.treat_whitespace_as_suffix = true), "treat_whitespace_as_suffix"),
        (refusal(|model| model.normalizer.precompiled_charsmap = vec![1]), "other than identity"),
        (refusal(|model| model.normalizer.remove_extra_whitespaces = None), "remove_extra_whitespaces"),
        (refusal(|model| model.normalizer.escape_whitespaces = Some(false)), "escape_whitespaces"),
        (refusal(|model| model.pieces.clear()), "no pieces"),
        (refusal(|model| model.pieces.truncate(270)), "a gap in the ids before the added token 275"),
        (refusal(|model| model.pieces[275].kind = None), "in place of the ordinary piece 275"),
        (refusal(|model| model.pieces[274].kind = Some(5)), "UNUSED or of an unknown type (id 274)"),
        (refusal(|model| model.pieces[274].kind = None), "a character that is no piece (id 274)"),
        (refusal(|model| model.pieces[274].text = "a b".to_owned()), "with a space (id 274)"),
        (refusal(|model| model.pieces[274].text = "<|reward|>".to_owned()), "274 and 275 have the same text"),
        (refusal(|model| model.pieces[274].text = "t".repeat(3000)), "longer than 2048 bytes"),
        (refusal(|model| model.pieces[3].text = "<0>".to_owned()), "<0x00> is missing"),
        (refusal(|model| model.pieces[1].text = "<b>".to_owned()), "<s>, which is added to texts, is missing"),
    ] {
        assert!(message.starts_with("tokenizer.model: ") && message.contains(expected), "{message}");
    }
}

#[test]
fn other_classes_and_files_are_refused() {
    let model = model().encode_to_vec();
    let gemma = encoder(&model, &json!({"tokenizer_class": "GemmaTokenizer"}));

    assert_eq!(gemma.err(), Some(Error::SentencePiece("tokenizer_class GemmaTokenizer".to_owned())));
    assert!(matches!(encoder(&model, &json!({})), Err(Error::SentencePiece(_))));
    assert!(matches!(encoder(b"IQ== 0\nIg== 1\n", &config()), Err(Error::File { file: MODEL_FILE, .. })));
}

#[test]
fn fuzz_sentencepiece_models() {
    let mut with_prefix = model();
    with_prefix.normalizer.add_dummy_prefix = None;

    run("SentencePiece models", Kind::Loader, &[model().encode_to_vec(), with_prefix.encode_to_vec()], |bytes| {
        if let Ok(encoder) = encoder(bytes, &config()) {
            encoder.encode(&Input::text("then  ——<|reward|>é\u{0}".to_owned()), &Options::default());
        }
    });
}

#[test]
fn the_map_of_special_tokens_names_the_bos_token() {
    let map = Some(json!({"bos_token": "</s>"}).to_string().into_bytes());
    let first_piece = |config: Value| {
        let files = Sources { special_tokens_map: map.clone(), ..sources(&llama_model().encode_to_vec(), &config) };
        let encoder = Encoder::new(&convert_sentencepiece(files).unwrap()).unwrap();
        encoder.token(ids(&encoder, "the")[0]).unwrap()
    };

    // fine-tunes in Alpaca's style, and early conversions of Llama
    for bos in ["<s>", ""] {
        assert_eq!(first_piece(json!({"tokenizer_class": "LlamaTokenizer", "bos_token": bos})), "</s>");
    }
    // transformers reads the map only without this field
    assert_eq!(first_piece(json!({"tokenizer_class": "LlamaTokenizer", "added_tokens_decoder": {}})), "<s>");
}
