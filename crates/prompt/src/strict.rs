//! Encodes special tokens inside content as plain text, for the strict option. This follows `sanitize_control_tokens`
//! of transformers 5.27 (`mark_control_tokens`, `encode_marked_chat`), and gives its ids for [`MarkedTokens::All`].
//!
//! 1. Before rendering, every control token inside a client's strings is wrapped in two private-use characters, the
//!    markers. A template that looks for the token finds it, but no longer trims the whitespace beside it.
//! 2. In the rendered text, each wrapped token is encoded as plain text, and the rest as usual.
//! 3. A marker that lost its partner in the template is dropped. It still splits the text, so that its two sides cannot
//!    join to form a token.
//!
//! A rendered text is not affected: its special tokens are intended. A template that changes letters (`| lower`) or
//! joins pieces of content can still produce a token's text that was not there before.

use aho_corasick::{AhoCorasick, MatchKind};
use conversation::{ItemError, ItemErrorKind, REASONING_TAGS};
use jinja::is_space;
use serde_json::Value;
use tokenizers::AddedToken;

use crate::config::Config;
use crate::template::ChatTemplate;
use crate::tokenizer::Tokenizer;

const START_MARKER: char = '\u{f0000}';
const END_MARKER: char = '\u{f0001}';
/// The first byte of both markers in UTF-8.
const MARKER_FIRST_BYTE: u8 = 0xf3;
/// A marker without a partner. The texts on its two sides are tokenized apart.
pub(crate) const SEPARATOR: char = END_MARKER;

/// The tokens that strict mode marks.
#[derive(Clone, Copy)]
pub(crate) enum MarkedTokens {
    /// The special tokens, and those that `chat_control_tokens` lists, or else the other added tokens of the template.
    /// A tokenizer may ask for this, and a judge quotes responses in this way.
    All,
    /// The special tokens, and the added tokens around turns. Tags of reasoning and tools belong in honest messages.
    OfTurns,
}

/// The searches for the control tokens of a template.
#[derive(Clone)]
pub(crate) struct ControlTokens {
    all: Option<AhoCorasick>,
    of_turns: Option<AhoCorasick>,
    /// The tokens that the template writes around turns. BOS and EOS are left out, because a plain text has them too.
    turn_markers: Option<AhoCorasick>,
    /// Those tokens with BOS and EOS, without the tags of reasoning, and as far as the tokenizer can keep them as text.
    structure: Vec<(u32, String)>,
}

impl ControlTokens {
    pub(crate) fn new(tokenizer: &Tokenizer, config: &Config, template: Option<&ChatTemplate>) -> Self {
        let literals = template.map(ChatTemplate::literals).unwrap_or_default();
        let all = token_search(tokenizer, |token| match &config.control_tokens {
            Some(listed) => token.special || listed.contains(&token.content),
            None => token.special || is_markup_in(literals, token),
        });
        let samples = template.and_then(ChatTemplate::render_samples);
        let text_ends = ["bos_token", "eos_token"].map(|name| config.special_tokens.get(name));
        let turn_markers = token_search(tokenizer, |token| {
            is_markup_in(samples.as_deref().unwrap_or_default(), token) && !text_ends.contains(&Some(&token.content))
        });
        let structure = structure_tokens(tokenizer, config, samples.as_deref().unwrap_or_default());
        if config.sanitize_control_tokens {
            return Self { of_turns: all.clone(), all, turn_markers, structure };
        }

        let of_turns = token_search(tokenizer, |token| {
            let marks_reasoning = REASONING_TAGS.as_flattened().contains(&token.content.as_str());
            !marks_reasoning && (token.special || is_markup_in(samples.as_deref().unwrap_or(literals), token))
        });
        Self { all, of_turns, turn_markers, structure }
    }

    /// Returns the id and the text of each token that begins or ends a text or a turn.
    pub(crate) fn structure(&self) -> &[(u32, String)] {
        &self.structure
    }

    /// True if the template marks turns with tokens, and a text has none of them.
    pub(crate) fn lacks_turn_markers(&self, text: &str) -> bool {
        self.turn_markers.as_ref().is_some_and(|markers| markers.patterns_len() > 0 && !markers.is_match(text))
    }

    pub(crate) fn search(&self, tokens: MarkedTokens) -> Option<&AhoCorasick> {
        match tokens {
            MarkedTokens::All => self.all.as_ref(),
            MarkedTokens::OfTurns => self.of_turns.as_ref(),
        }
    }
}

fn structure_tokens(tokenizer: &Tokenizer, config: &Config, samples: &str) -> Vec<(u32, String)> {
    let named = ["bos_token", "eos_token"].map(|name| tokenizer.token_id(config.special_tokens.get(name)?));
    let mut text_ends = [&config.model.eos_token_ids[..], &tokenizer.end_rule().ids].concat();
    text_ends.extend(named.into_iter().flatten().chain(tokenizer.bos_rule().id_and_count().map(|(id, _)| id)));

    let mut tokens = Vec::new();
    for token in tokenizer.added_tokens() {
        let text = token.content.as_str();
        if let Some(id) = tokenizer.token_id(text)
            && (text_ends.contains(&id) || is_markup_in(samples, token))
            && !REASONING_TAGS.as_flattened().contains(&text)
            && tokenizer.encode(text).is_ok_and(|ids| ids.contains(&id))
            && encode_as_plain_text(tokenizer, text).is_ok()
        {
            tokens.push((id, text.to_owned()));
        }
    }
    tokens
}

/// True if a template's text has a token. One of whitespace, as for Gemma's newlines, is ordinary text.
fn is_markup_in(text: &str, token: &AddedToken) -> bool {
    text.contains(&token.content) && !token.content.chars().all(is_space)
}

fn token_search(tokenizer: &Tokenizer, is_control: impl Fn(&AddedToken) -> bool) -> Option<AhoCorasick> {
    let tokens = tokenizer.added_tokens().iter().filter(|token| !token.content.is_empty() && is_control(token));
    search_for(&Vec::from_iter(tokens.map(|token| token.content.as_str())))
}

pub(crate) fn search_for(tokens: &[&str]) -> Option<AhoCorasick> {
    AhoCorasick::builder().match_kind(MatchKind::LeftmostLongest).build(tokens).ok()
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
