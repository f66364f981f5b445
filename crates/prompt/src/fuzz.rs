//! Fuzz tests for a checkpoint's text files and for rows of JSON Lines.

use ::fuzz::{Kind, files, run};
use conversation::{ColumnNames, Conversations, Input, JsonRow, Message};
use serde_json::{Value, json};

use crate::{Encoder, Options, Sources};

const TOKENIZER: &[u8] = include_bytes!("../tests-data/corpus/tokenizer/wordlevel.json");
const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests-data/corpus/");

/// Compiles a chat template, and renders it if that succeeds.
fn compile_template(bytes: &[u8]) {
    encode(Sources { tokenizer: TOKENIZER.to_vec(), chat_template: Some(bytes.to_vec()), ..Sources::default() });
}

/// Loads a tokenizer.json.
fn load_tokenizer(bytes: &[u8]) {
    encode(Sources { tokenizer: bytes.to_vec(), ..Sources::default() });
}

/// Loads the other files of a checkpoint.
fn load_configs(bytes: &[u8]) {
    let file = || Some(bytes.to_vec());
    let base = || Sources { tokenizer: TOKENIZER.to_vec(), ..Sources::default() };
    encode(Sources { tokenizer_config: file(), ..base() });
    encode(Sources { special_tokens_map: file(), added_tokens: file(), model_config: file(), ..base() });
}

/// Reads a row of JSON Lines.
fn read_row(bytes: &[u8]) {
    if let Ok(row) = JsonRow::parse(bytes) {
        assert!(!Conversations::from_row(&row, &ColumnNames::default()).failures.is_empty());
    }
}

/// Loads a model, and encodes messages and a text if that succeeds.
fn encode(sources: Sources) {
    let Ok(encoder) = Encoder::new(&sources) else { return };

    let message = |role: &str, content: Value| json!({ "role": role, "content": content });
    let parts = json!([{ "type": "text", "text": "hi <s>" }]);
    let messages =
        json!([message("system", "S".into()), message("user", parts), message("assistant", "é\n🙂 yo".into())]);
    let input = Input::messages(Message::list_from_json("messages", messages).unwrap());

    for strict_special_tokens in [false, true] {
        encoder.encode(&input, &Options::default().or_strict(strict_special_tokens));
    }
    encoder.encode(&Input::text("hi <s> é\u{0}".to_owned()), &Options::default());
}

#[test]
fn fuzz_templates() {
    run("templates", Kind::Loader, &files(format!("{CORPUS}template")), compile_template);
}

#[test]
fn fuzz_tokenizers() {
    run("tokenizers", Kind::Loader, &files(format!("{CORPUS}tokenizer")), load_tokenizer);
}

#[test]
fn fuzz_text_configs() {
    run("the text's configs", Kind::Loader, &files(format!("{CORPUS}config")), load_configs);
}

#[test]
fn fuzz_rows() {
    run("rows", Kind::Parser, &files(format!("{CORPUS}row")), read_row);
}
