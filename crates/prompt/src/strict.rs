//! Encodes special tokens inside content as plain text, for the strict option. This follows `sanitize_control_tokens`
//! of transformers 5.27 (`mark_control_tokens`, `encode_marked_chat`) and gives the same ids.
//!
//! 1. Before rendering, every control token inside a client's strings is wrapped in two private-use characters, the
//!    markers. The token's text is still there, so the template trims, splits and compares as before.
//! 2. In the rendered text, each wrapped token is encoded as plain text, and the rest as usual.
//! 3. A marker that lost its partner in the template is dropped. It still splits the text, so that its two sides cannot
//!    join to form a token.
//!
//! A rendered text is not affected: its special tokens are intended. A template that changes letters (`| lower`) or
//! joins pieces of content can still produce a token's text that was not there before.

use aho_corasick::{AhoCorasick, MatchKind};
use conversation::{ItemError, ItemErrorKind};
use jinja::is_space;
use serde_json::Value;
use tokenizers::AddedToken;

use crate::tokenizer::Tokenizer;

const START_MARKER: char = '\u{f0000}';
const END_MARKER: char = '\u{f0001}';
/// The first byte of both markers in UTF-8.
const MARKER_FIRST_BYTE: u8 = 0xf3;
/// A marker without a partner. The texts on its two sides are tokenized apart.
pub(crate) const SEPARATOR: char = END_MARKER;

/// Builds the search for the control tokens of a model: the special tokens, and those that `chat_control_tokens` lists.
/// Without such a list, they include the other added tokens in the template's literals (`<think>`), except those that
/// consist of whitespace (Gemma's newlines), which templates write as ordinary text.
pub(crate) fn control_token_search(
    tokenizer: &Tokenizer,
    listed: Option<&[String]>,
    literals: &str,
) -> Option<AhoCorasick> {
    let is_control = |token: &&AddedToken| match listed {
        _ if token.special => true,
        Some(listed) => listed.contains(&token.content),
        None => literals.contains(&token.content) && !token.content.chars().all(is_space),
    };

    let control_tokens = tokenizer.added_tokens().iter().filter(is_control);
    let texts = control_tokens.map(|token| token.content.as_str()).filter(|text| !text.is_empty());
    AhoCorasick::builder().match_kind(MatchKind::LeftmostLongest).build(texts).ok()
}

/// Copies a client's value and marks the control tokens in its strings. Marker characters in the value are removed, so
/// that clients cannot forge them.
pub(crate) fn mark(control_tokens: &AhoCorasick, value: &Value) -> Value {
    match value {
        Value::String(text) => Value::String(mark_text(control_tokens, text)),
        Value::Array(list) => list.iter().map(|item| mark(control_tokens, item)).collect(),
        // a policy also writes the keys of a call's arguments
        Value::Object(map) => {
            map.iter().map(|(key, item)| (mark_text(control_tokens, key), mark(control_tokens, item))).collect()
        }
        other => other.clone(),
    }
}

/// Removes the characters with which strict mode marks tokens, U+F0000 and U+F0001.
pub fn remove_markers(text: &str) -> String {
    let may_have_markers = memchr::memchr(MARKER_FIRST_BYTE, text.as_bytes()).is_some();
    if may_have_markers { text.replace([START_MARKER, END_MARKER], "") } else { text.to_owned() }
}

/// Marks the control tokens in a text, and removes the markers that it had.
pub(crate) fn mark_text(control_tokens: &AhoCorasick, text: &str) -> String {
    let text = remove_markers(text);

    let mut marked = String::with_capacity(text.len());
    let mut copied = 0;
    for token in control_tokens.find_iter(&text) {
        marked.push_str(&text[copied..token.start()]);
        marked.push(START_MARKER);
        marked.push_str(&text[token.range()]);
        marked.push(END_MARKER);
        copied = token.end();
    }
    marked.push_str(&text[copied..]);
    marked
}

/// Marks the control tokens that are not marked in a text, and removes the marks of the others.
pub(crate) fn invert_marks(control_tokens: &AhoCorasick, text: &str) -> String {
    let mut pieces = text.split(START_MARKER);
    let mut inverted = mark_text(control_tokens, pieces.next().unwrap_or_default());
    for piece in pieces {
        let is_token = |token: &str| control_tokens.find(token).is_some_and(|found| found.len() == token.len());
        let (token, rest) = piece.split_once(END_MARKER).filter(|(token, _)| is_token(token)).unwrap_or(("", piece));
        inverted.push_str(token);
        inverted.push_str(&mark_text(control_tokens, rest));
    }
    inverted
}

/// True if there is a marker on either side of a place in a text.
pub(crate) fn touches_marker(text: &str, place: usize) -> bool {
    text[..place].ends_with([START_MARKER, END_MARKER]) || text[place..].starts_with([START_MARKER, END_MARKER])
}

/// True if a rendered text contains markers.
pub(crate) fn is_marked(text: &str) -> bool {
    text.contains([START_MARKER, END_MARKER])
}

/// Encodes a rendered text with markers.
pub(crate) fn encode(tokenizer: &Tokenizer, text: &str) -> Result<Vec<u32>, ItemError> {
    let mut ids = Vec::new();
    let mut is_first_piece = true;
    let mut rest = text;
    loop {
        let marker = rest.find([START_MARKER, END_MARKER]).unwrap_or(rest.len());
        let (piece, tail) = rest.split_at(marker);
        if !piece.is_empty() {
            let encoded = if is_first_piece {
                tokenizer.encode(piece)
            } else {
                tokenizer.encode_mid_text(piece, Tokenizer::encode)
            };
            ids.extend(encoded?);
        }
        is_first_piece = false;

        if tail.is_empty() {
            return Ok(ids);
        }

        rest = match tail.strip_prefix(START_MARKER).and_then(|tail| tail.split_once(END_MARKER)) {
            Some((token, after)) if tokenizer.is_added_token(token) => {
                ids.extend(encode_as_plain_text(tokenizer, token)?);
                after
            }
            _ => tail.strip_prefix([START_MARKER, END_MARKER]).unwrap_or_default(),
        };
    }
}

/// Encodes the text of a control token without the token itself. Fails if the vocabulary yields it anyway.
fn encode_as_plain_text(tokenizer: &Tokenizer, token: &str) -> Result<Vec<u32>, ItemError> {
    let ids = tokenizer.encode_mid_text(token, Tokenizer::encode_plain)?;
    match tokenizer.token_id(token) {
        Some(id) if ids.contains(&id) => Err(ItemErrorKind::Strict(token.to_owned()).into()),
        _ => Ok(ids),
    }
}
