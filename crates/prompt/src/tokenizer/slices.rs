//! Splits long texts into slices that can be tokenized separately. A text is split only where the tokenizer provably
//! splits it, so the ids of the slices are the ids of the text. The module also knows the maximum number of bytes in
//! one token, if there is such a limit.
//!
//! Two kinds of tokenizers are supported. Texts of all others are not split.
//!
//! - **Words**: a pattern splits a text into words, and each word is tokenized separately. All supported patterns end a
//!   match after a letter that is followed by a space or punctuation mark, look at most one character beyond a match of
//!   whitespace, and never look back. So a text can be split there, and both parts match as before. NFC joins nothing
//!   across such a place.
//! - **Pairs**: the whole text is merged at once (BPE as in Gemma and InternLM2), with spaces replaced.
//!   Every token is an entry of the vocabulary, and every merge produces one. If no entry contains two characters side
//!   by side, no merge crosses the place between them. If both characters are entries themselves, neither is merged with
//!   a neighbour as unknown.
//!
//! For both kinds, no added token may contain the two characters side by side, because it would be split.

use std::collections::HashSet;
use std::sync::OnceLock;

use serde_json::{Value, json};
use tokenizers::{AddedToken, Model as _, ModelWrapper};

use super::class::{QWEN2_PATTERN, QWEN3_5_PATTERN, has_affixes};

/// Finds the places where texts of a tokenizer can be split.
pub(super) struct Slices {
    rule: SplitRule,
    /// The pairs of adjacent characters in added tokens.
    added: HashSet<(char, char)>,
    /// Length in bytes of the longest added token.
    longest_added: usize,
    /// Maximum bytes of text that a vocabulary entry represents, as a multiple of its own bytes; `None` if there is no
    /// limit.
    max_shrink: Option<usize>,
    /// Length in bytes of the longest entry. Computed on first use, because it reads the whole vocabulary.
    longest: OnceLock<usize>,
}

enum SplitRule {
    Words,
    AdjacentCharacters { space: char, pairs: OnceLock<AdjacentCharacters> },
}

/// The characters and pairs of adjacent characters in the vocabulary's entries.
struct AdjacentCharacters {
    characters: HashSet<char>,
    pairs: HashSet<(char, char)>,
}

/// Minimum length of a slice in bytes. Tokenizing one takes milliseconds.
pub(super) const SLICE: usize = 16 << 10;
/// Maximum factor by which NFC can shrink a text. The decomposition of a character has at most three times its bytes, and
/// each character of a decomposition has other forms of at most three times its own bytes.
const NFC: usize = 9;
/// The word patterns of Llama 3, of Qwen 2 and 3, of Qwen 3.5, and of GPT-2.
const WORDS: [&str; 4] = [
    r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+|\p{N}{1,3}| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+",
    QWEN2_PATTERN,
    QWEN3_5_PATTERN,
    r"'s|'t|'re|'ve|'m|'ll|'d| ?\p{L}+| ?\p{N}+| ?[^\s\p{L}\p{N}]+|\s+(?!\S)|\s+",
];
/// The character that replaces spaces in Gemma's texts.
const SPACE: char = '\u{2581}';

// === impl Slices ===

impl Slices {
    /// Analyses a tokenizer; `None` if its texts cannot be split.
    pub(super) fn new(inner: &tokenizers::Tokenizer, added: &[AddedToken]) -> Option<Self> {
        let ModelWrapper::BPE(bpe) = inner.get_model() else { return None };
        let plain = |token: &AddedToken| !(token.lstrip || token.rstrip || token.single_word);
        if has_affixes(bpe) || !added.iter().all(plain) {
            return None;
        }
        let mut normalizer = serde_json::to_value(inner.get_normalizer()).ok()?;
        if let Some([only]) = normalizer["normalizers"].as_array().map(Vec::as_slice) {
            normalizer = only.clone();
        }
        let pre_tokenizer = serde_json::to_value(inner.get_pre_tokenizer()).ok()?;
        let splits_into_words = splits_into_words(&pre_tokenizer);
        let has = |token: &str| bpe.token_to_id(token).is_some();
        let (rule, max_shrink, is_complete) = match normalizer {
            Value::Null if splits_into_words => {
                (SplitRule::Words, 1, bytes_as_characters().all(|byte| has(&byte.to_string())))
            }
            Value::Object(kind) if splits_into_words && kind.get("type") == Some(&json!("NFC")) => {
                (SplitRule::Words, NFC, bytes_as_characters().all(|byte| has(&byte.to_string())))
            }
            kind if kind == spaces_replaced() && keeps_text_whole(&pre_tokenizer) => {
                // an ASCII byte can be an entry as a character: Gemma 2 has a tab but no <0x09>
                let is_known = |byte: u8| byte.is_ascii() && has(char::from(byte).encode_utf8(&mut [0; 4]));
                let is_entry = |byte: u8| has(&format!("<0x{byte:02X}>")) || is_known(byte);
                let is_complete = bpe.byte_fallback && (0..=255).all(is_entry);
                (SplitRule::AdjacentCharacters { space: SPACE, pairs: OnceLock::new() }, 1, is_complete)
            }
            _ => return None,
        };
        let longest_added = added.iter().map(|token| token.content.len()).max().unwrap_or_default();
        let added = added.iter().flat_map(|token| pairs_of(&token.content)).collect();
        Some(Self {
            rule,
            added,
            longest_added,
            max_shrink: is_complete.then_some(max_shrink),
            longest: OnceLock::new(),
        })
    }

    /// Returns the maximum number of bytes of text in one token; `None` if there is no limit.
    pub(super) fn longest(&self, inner: &tokenizers::Tokenizer) -> Option<usize> {
        let max_shrink = self.max_shrink?;
        let bytes = |entry: &String| match self.rule {
            // each character represents one byte
            SplitRule::Words => entry.chars().count(),
            SplitRule::AdjacentCharacters { .. } => entry.len(),
        };
        let longest = || inner.get_vocab(false).keys().map(bytes).max().unwrap_or_default().max(self.longest_added);
        Some(*self.longest.get_or_init(longest) * max_shrink)
    }

    /// Returns the first place at or after `from` where a text can be split; its end if there is none.
    pub(super) fn next(&self, inner: &tokenizers::Tokenizer, text: &str, from: usize) -> usize {
        let from = (from.max(1)..text.len()).find(|place| text.is_char_boundary(*place)).unwrap_or(text.len());
        let mut before = text[..from].chars().next_back();
        for (place, after) in text[from..].char_indices() {
            if before.is_some_and(|before| self.can_split_between(inner, before, after)) {
                return from + place;
            }
            before = Some(after);
        }
        text.len()
    }

    /// True if a text can be split between these two adjacent characters.
    fn can_split_between(&self, inner: &tokenizers::Tokenizer, before: char, after: char) -> bool {
        if self.added.contains(&(before, after)) {
            return false;
        }
        match &self.rule {
            SplitRule::Words => {
                is_letter(before) && matches!(after, ' ' | '\n' | '.' | ',' | '。' | '，' | '、' | '！' | '？')
            }
            SplitRule::AdjacentCharacters { space, pairs } => {
                let pairs = pairs.get_or_init(|| AdjacentCharacters::of(inner));
                let normal = |character| if character == ' ' { *space } else { character };
                let (before, after) = (normal(before), normal(after));
                let are_known = pairs.characters.contains(&before) && pairs.characters.contains(&after);
                are_known && !pairs.pairs.contains(&(before, after)) && !self.added.contains(&(before, after))
            }
        }
    }
}

// === impl AdjacentCharacters ===

impl AdjacentCharacters {
    fn of(inner: &tokenizers::Tokenizer) -> Self {
        let (mut characters, mut pairs) = (HashSet::new(), HashSet::new());
        for entry in inner.get_vocab(false).keys() {
            let mut all = entry.chars();
            match (all.next(), all.next()) {
                (Some(only), None) => drop(characters.insert(only)),
                _ => pairs.extend(pairs_of(entry)),
            }
        }
        Self { characters, pairs }
    }
}

fn pairs_of(text: &str) -> impl Iterator<Item = (char, char)> {
    text.chars().zip(text.chars().skip(1))
}

/// True for common letters that are letters in every version of Unicode.
fn is_letter(character: char) -> bool {
    matches!(character,
        'a'..='z' | 'A'..='Z' | 'à'..='ö' | 'α'..='ω' | 'а'..='я' | 'А'..='Я'
        | 'あ'..='ん' | 'ア'..='ン' | '一'..='龥' | '가'..='힣')
}

/// True if the pre-tokenizer only splits texts with one of the supported patterns.
fn splits_into_words(pre_tokenizer: &Value) -> bool {
    let is_byte_level = |it: &Value, by_itself: bool| {
        it["type"] == "ByteLevel" && it["add_prefix_space"] == false && it["use_regex"] == by_itself
    };
    if is_byte_level(pre_tokenizer, true) {
        return true;
    }
    let Some([split, bytes]) = pre_tokenizer["pretokenizers"].as_array().map(Vec::as_slice) else { return false };
    let pattern = split["pattern"]["Regex"].as_str().unwrap_or_default();
    let is_split = split["type"] == "Split" && split["behavior"] == "Isolated" && split["invert"] == false;
    pre_tokenizer["type"] == "Sequence" && is_split && WORDS.contains(&pattern) && is_byte_level(bytes, false)
}

/// True if the pre-tokenizer does not split a text without spaces.
fn keeps_text_whole(pre_tokenizer: &Value) -> bool {
    let at_spaces =
        json!({ "type": "Split", "pattern": { "String": " " }, "behavior": "MergedWithPrevious", "invert": false });
    pre_tokenizer.is_null() || *pre_tokenizer == at_spaces
}

fn spaces_replaced() -> Value {
    json!({ "type": "Replace", "pattern": { "String": " " }, "content": SPACE })
}

/// Returns the characters that represent bytes.
fn bytes_as_characters() -> impl Iterator<Item = char> {
    tokenizers::pre_tokenizers::byte_level::ByteLevel::alphabet().into_iter()
}

#[cfg(test)]
pub(super) mod tests;
