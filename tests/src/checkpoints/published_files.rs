//! Tests models in the form in which they are published: their tokenizers, and the parts that read images.
//! The constants are the scores of transformers in float64.

use std::fs;

use serde_json::{Value, json};
use tests::{EOS_PAD, golden};

use crate::support::assay::{assay, jsonl, score};
use crate::support::folder::{ModelFolder, StoredTensor, WEIGHTS, check_score, conversation, question, read_tensors};

#[test]
fn gemma3_with_a_vision_tower_is_served_for_text() {
    let with_images = |config: &mut Value| {
        let mut text_config = config.take();
        for name in ["architectures", "id2label", "label2id"] {
            text_config.as_object_mut().unwrap().remove(name);
        }
        *config = json!({
            "architectures": ["Gemma3ForSequenceClassification"], "model_type": "gemma3", "id2label": {"0": "LABEL_0"},
            "text_config": text_config, "vision_config": {"hidden_size": 16}, "mm_tokens_per_image": 4,
        });
    };

    // as on the hub, and as in the memory of transformers
    for (backbone, tower) in
        [("language_model.model.", "vision_tower."), ("model.language_model.", "model.vision_tower.")]
    {
        let folder = ModelFolder::copy_golden("gemma3").edit("config.json", with_images);
        let folder = folder.rename_tensors(WEIGHTS, |name| name.replacen("model.", backbone, 1));
        let folder = folder.edit_tensors(WEIGHTS, |tensors| {
            tensors.insert(format!("{tower}encoder.layers.0.layer_norm1.bias"), StoredTensor::sines(&[16], 0, 1.0));
        });
        check_score(folder.score(&[]), 0.328_932);
    }
}

#[test]
fn qwen3_5_keeps_combining_marks_in_its_words() {
    // one merge of a letter with the first byte of a mark
    let with_merge = |tokenizer: &mut Value| {
        let merges = tokenizer["model"]["merges"].as_array_mut().unwrap();
        let last: Vec<String> = serde_json::from_value(merges.pop().unwrap()).unwrap();
        merges.insert(0, json!(["q", "\u{cc}"]));
        let vocab = tokenizer["model"]["vocab"].as_object_mut().unwrap();
        let id = vocab.remove(&last.concat()).unwrap();
        vocab.insert("q\u{cc}".to_owned(), id);
    };
    // as Qwen publishes it, and as transformers saves it

    for (class, has_plain_fingerprint) in [("Qwen2Tokenizer", false), ("Qwen3_5Tokenizer", true)] {
        let folder = ModelFolder::copy_golden("qwen3_5-images").edit("tokenizer.json", with_merge);
        let folder = folder.set("tokenizer_config.json", &json!({"tokenizer_class": class}));
        check_score(score(folder.path(), &[], conversation("Say it.", "q\u{331} q\u{331}")).all_scores()[0], 6.190_372);
        assert_eq!(folder.has_plain_fingerprint(), has_plain_fingerprint, "{class}");
    }
}

#[test]
fn athene_needs_its_class_token_in_the_config() {
    const CLASS_TOKEN: u32 = 7;
    let with_class = |class: &str| {
        let folder = ModelFolder::copy_golden(EOS_PAD).set("config.json", &json!({"architectures": [class]}));
        folder.rename_tensors(WEIGHTS, |name| name.replace("score.", "v_head."))
    };
    let athene = || with_class("CustomAutoModelForSequenceClassification");
    athene().check_refused(&[], &["CustomAutoModelForSequenceClassification", "reward_token_id", "--reward-head"]);

    // its authors tokenize the rendered text, which adds a second BOS, and read the token that they append
    let classifier = ModelFolder::copy_golden(EOS_PAD);
    let inspected = assay(&["inspect", classifier.path_str(), "--input", "-", "--json"], question().as_bytes());
    let rendered: Value = serde_json::from_str(&inspected.stdout).unwrap();
    let rendered: Vec<u32> = serde_json::from_value(rendered["input_ids"].clone()).unwrap();
    let ids = [&rendered[..1], &rendered, &[CLASS_TOKEN]].concat();
    let expected = score(classifier.path(), &[], jsonl([json!({"input_ids": ids})])).all_scores();
    let with_token = athene().set("config.json", &json!({"reward_token_id": CLASS_TOKEN}));
    assert_eq!([with_token.score(&["--bos", "two"])], expected[..]);

    let plain = classifier.score(&[]);
    assert_eq!(athene().score(&["--reward-head", "internlm2"]), plain);
    assert_eq!(athene().set("config.json", &json!({"reward_head": "internlm2"})).score(&[]), plain);
    assert_eq!(with_class("LlamaForSequenceClassification").score(&[]), plain);
}

/// Returns a field of a protocol buffer with fewer than 128 bytes.
fn field(tag: u8, content: &[u8]) -> Vec<u8> {
    [&[tag << 3 | 2, u8::try_from(content.len()).unwrap()], content].concat()
}

/// Returns a SentencePiece model of InternLM2's kind: BPE with bytes as a fallback, and unused pieces at the end.
fn sentencepiece_model() -> Vec<u8> {
    const NORMAL: u8 = 1;
    let mut pieces = vec![("<unk>".to_owned(), 2), ("<s>".to_owned(), 3), ("</s>".to_owned(), 3)];
    pieces.extend((0..=255).map(|byte| (format!("<0x{byte:02X}>"), 6)));
    pieces.extend(["he", "the", "en", "\u{2581}he"].map(|text| (text.to_owned(), NORMAL)));
    pieces.extend("\u{2581}\nthenusrai".chars().map(|letter| (letter.to_string(), NORMAL)));
    pieces.extend((0..768 - pieces.len()).map(|number| (format!("[UNUSED_TOKEN_{number}]"), 4)));

    let piece = |(id, (text, kind)): (u16, (String, u8))| {
        let score = if kind == NORMAL { -f32::from(id) } else { 0.0 };
        field(1, &[&field(1, text.as_bytes())[..], &[0x15], &score.to_le_bytes(), &[0x18, kind]].concat())
    };
    let trainer = field(2, &[0x18, 2, 0x98, 0x02, 1]); // BPE, with bytes as a fallback
    let normalizer = field(3, &[&field(1, b"identity")[..], &[0x18, 0, 0x20, 0]].concat()); // spaces stay as they are
    (0..).zip(pieces).flat_map(piece).chain(trainer).chain(normalizer).collect()
}

#[test]
fn a_llama_reads_its_sentencepiece_model_unless_it_has_a_tokenizer_json() {
    let ids = |folder: &ModelFolder| {
        let row = jsonl([json!({"text": "the hen"})]);
        let call = assay(&["inspect", folder.path_str(), "--input", "-", "--json"], row.as_bytes());
        serde_json::from_str::<Value>(&call.stdout).expect(&call.stderr)["input_ids"].take()
    };
    let both = ModelFolder::copy_golden("mistral").write("tokenizer.model", sentencepiece_model());
    assert_eq!(ids(&both), ids(&ModelFolder::copy_golden("mistral")));

    let published =
        both.remove("tokenizer.json").write("tokenizer_config.json", r#"{"tokenizer_class": "LlamaTokenizer"}"#);
    assert_eq!(ids(&published), json!([1, 260, 262, 268]));
}

#[test]
fn internlm2_starts_with_its_sentencepiece_model() {
    let head = golden("heads/internlm2-reward");
    let reward_model = || {
        ModelFolder::copy_golden("internlm2").copy(&head, &["config.json"]).edit_tensors(WEIGHTS, |tensors| {
            tensors.remove("score.weight");
            tensors.extend(read_tensors(&head.join("head.safetensors")));
        })
    };

    let added =
        [(0, "<unk>"), (1, "<s>"), (2, "</s>"), (700, "<|reward|>"), (766, "<|im_end|>"), (767, "<|im_start|>")];
    let added =
        added.map(|(id, text)| (id.to_string(), json!({"content": text, "special": true, "normalized": false})));
    let fields = json!({
        "tokenizer_class": "InternLM2Tokenizer", "add_bos_token": true, "decode_with_prefix_space": false,
        "auto_map": {"AutoTokenizer": ["tokenization_internlm2.InternLM2Tokenizer", null]},
        "added_tokens_decoder": Value::Object(added.into_iter().collect()),
    });
    let published =
        reward_model().set("tokenizer_config.json", &fields).write("tokenizer.model", sentencepiece_model());
    fs::remove_file(published.path().join("tokenizer.json")).unwrap();

    // those of the package sentencepiece, between the special tokens
    let ids = [
        1, 767, 269, 270, 267, 271, 264, 260, 262, 268, 766, 264, 767, 272, 270, 270, 273, 270, 265, 272, 268, 265,
        264, 260, 268, 263, 263, 198, 172, 766, 264, 700,
    ];
    let scored = score(published.path(), &[], conversation("the hen", "then  \u{e9}"));
    assert_eq!(scored.all_scores(), score(reward_model().path(), &[], jsonl([json!({"input_ids": ids})])).all_scores());
    assert_eq!(scored.call.stderr, "");
}
