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
//! - **Adjacent characters**: the whole text is merged at once (BPE as in Gemma and InternLM2), with spaces replaced.
//!   Every token is an entry of the vocabulary, and every merge produces one. If no entry contains two characters side
//!   by side, no merge crosses the place between them. If both characters are entries themselves, neither is merged
//!   with a neighbour as unknown.
//!
//! For both kinds, no added token may contain the two characters side by side, because it would be split.

use std::collections::HashSet;
use std::sync::OnceLock;

use serde_json::{Value, json};
use tokenizers::models::bpe::BPE;
use tokenizers::pre_tokenizers::byte_level::ByteLevel;
use tokenizers::{AddedToken, Model as _, ModelWrapper};

use super::added::ignores_context;
use super::class::{QWEN2_PATTERN, QWEN3_5_PATTERN, has_affixes};

/// Finds the places where texts of a tokenizer can be split.
pub(super) struct Slicer {
    rule: SplitRule,
    /// The pairs of adjacent characters in added tokens.
    added_token_pairs: HashSet<(char, char)>,
    /// Length in bytes of the longest added token.
    max_added_token_bytes: usize,
    /// Maximum bytes of text that a vocabulary entry represents, as a multiple of its own bytes; `None` if there is no
    /// limit.
    max_shrink: Option<usize>,
    /// Length in bytes of the longest entry. Computed on first use, because it reads the whole vocabulary.
    max_entry_bytes: OnceLock<usize>,
}

/// The kind of a tokenizer, as the module's documentation describes it.
enum SplitRule {
    /// One of [`WORD_PATTERNS`].
    Words(&'static str),
    AdjacentCharacters(VocabularyCharacters),
}

/// The characters in the entries of a vocabulary.
struct VocabularyCharacters {
    /// The characters that are entries themselves.
    singles: HashSet<char>,
    /// The characters that are side by side in an entry.
    pairs: HashSet<(char, char)>,
}

/// Minimum length of a slice in bytes. Tokenizing one takes milliseconds.
pub(super) const MIN_SLICE_BYTES: usize = 16 << 10;
/// Maximum factor by which NFC can shrink a text. The decomposition of a character has at most three times its bytes,
/// and each character of a decomposition has other forms of at most three times its own bytes.
const MAX_NFC_SHRINK: usize = 9;

/// The word patterns of Llama 3, of Qwen 2 and 3, of Qwen 3.5, and of GPT-2.
const WORD_PATTERNS: [&str; 4] = [
    r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+|\p{N}{1,3}| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+",
    QWEN2_PATTERN,
    QWEN3_5_PATTERN,
    GPT2_PATTERN,
];
const GPT2_PATTERN: &str = r"'s|'t|'re|'ve|'m|'ll|'d| ?\p{L}+| ?\p{N}+| ?[^\s\p{L}\p{N}]+|\s+(?!\S)|\s+";
/// The character that replaces spaces in Gemma's texts.
pub(super) const METASPACE: char = '\u{2581}';

// === impl Slicer ===

impl Slicer {
    /// Analyses a tokenizer; `None` if its texts cannot be split.
    pub(super) fn new(tokenizer: &tokenizers::Tokenizer, added_tokens: &[AddedToken]) -> Option<Self> {
        let ModelWrapper::BPE(bpe) = tokenizer.get_model() else { return None };
        if has_affixes(bpe) || !added_tokens.iter().all(ignores_context) {
            return None;
        }

        let pre_tokenizer = serde_json::to_value(tokenizer.get_pre_tokenizer()).ok()?;
        let mut normalizer = serde_json::to_value(tokenizer.get_normalizer()).ok()?;
        if let Some([only_step]) = normalizer["normalizers"].as_array().map(Vec::as_slice) {
            normalizer = only_step.clone();
        }

        let is_nfc = normalizer["type"] == "NFC";
        let rule = if let Some(pattern) = find_word_pattern(&pre_tokenizer)
            && (normalizer.is_null() || is_nfc)
        {
            SplitRule::Words(pattern)
        } else if keeps_text_whole(&pre_tokenizer) && normalizer == space_replacing_normalizer() && !bpe.ignore_merges {
            SplitRule::AdjacentCharacters(VocabularyCharacters::new(tokenizer))
        } else {
            return None;
        };

        // bytes without an entry are dropped or fused, so that one token can stand for any amount of text
        let max_shrink = rule.covers_all_bytes(bpe).then_some(if is_nfc { MAX_NFC_SHRINK } else { 1 });
        Some(Self {
            rule,
            added_token_pairs: added_tokens.iter().flat_map(|token| adjacent_pairs(&token.content)).collect(),
            max_added_token_bytes: added_tokens.iter().map(|token| token.content.len()).max().unwrap_or_default(),
            max_shrink,
            max_entry_bytes: OnceLock::new(),
        })
    }

    /// Returns the pattern of words; `None` if the whole text is merged at once.
    pub(super) fn word_pattern(&self) -> Option<&'static str> {
        match self.rule {
            SplitRule::Words(pattern) => Some(pattern),
            SplitRule::AdjacentCharacters(_) => None,
        }
    }

    /// Returns the maximum number of bytes of text in one token; `None` if there is no limit.
    pub(super) fn max_token_bytes(&self, tokenizer: &tokenizers::Tokenizer) -> Option<usize> {
        let max_shrink = self.max_shrink?;
        let max_entry_bytes = self.max_entry_bytes.get_or_init(|| {
            let in_vocabulary = tokenizer.get_vocab(false).keys().map(|entry| self.rule.text_bytes(entry)).max();
            in_vocabulary.unwrap_or_default().max(self.max_added_token_bytes)
        });
        Some(max_entry_bytes * max_shrink)
    }

    /// Returns the first place at or after `earliest` where a text can be split; its end if there is none.
    pub(super) fn next_boundary(&self, text: &str, earliest: usize) -> usize {
        let start = (earliest.max(1)..text.len()).find(|offset| text.is_char_boundary(*offset)).unwrap_or(text.len());

        let mut before = text[..start].chars().next_back();
        for (offset, after) in text[start..].char_indices() {
            if before.is_some_and(|before| self.can_split_between(before, after)) {
                return start + offset;
            }
            before = Some(after);
        }
        text.len()
    }

    /// True if a text can be split between these two adjacent characters.
    pub(super) fn can_split_between(&self, before: char, after: char) -> bool {
        if self.added_token_pairs.contains(&(before, after)) {
            return false;
        }

        match &self.rule {
            SplitRule::Words(_) => {
                is_common_letter(before) && matches!(after, ' ' | '\n' | '.' | ',' | '。' | '，' | '、' | '！' | '？')
            }
            SplitRule::AdjacentCharacters(vocabulary) => {
                let normalize = |character| if character == ' ' { METASPACE } else { character };
                let before = normalize(before);
                let after = normalize(after);

                let are_entries = vocabulary.singles.contains(&before) && vocabulary.singles.contains(&after);
                let pair = (before, after);
                are_entries && !vocabulary.pairs.contains(&pair) && !self.added_token_pairs.contains(&pair)
            }
        }
    }
}

// === impl SplitRule ===

impl SplitRule {
    /// True if the vocabulary has an entry for each byte.
    fn covers_all_bytes(&self, bpe: &BPE) -> bool {
        let is_entry = |token: &str| bpe.token_to_id(token).is_some();
        let is_character_entry = |character: char| is_entry(character.encode_utf8(&mut [0; 4]));

        match self {
            Self::Words(_) => ByteLevel::alphabet().into_iter().all(is_character_entry),
            Self::AdjacentCharacters(_) => {
                // an ASCII byte can be an entry as a character: Gemma 2 has a tab but no <0x09>
                let is_byte_entry = |byte: u8| {
                    is_entry(&format!("<0x{byte:02X}>")) || (byte.is_ascii() && is_character_entry(char::from(byte)))
                };
                bpe.byte_fallback && (0..=u8::MAX).all(is_byte_entry)
            }
        }
    }

    /// Returns the bytes of normalized text that an entry of the vocabulary represents.
    fn text_bytes(&self, entry: &str) -> usize {
        match self {
            // each character represents one byte
            Self::Words(_) => entry.chars().count(),
            Self::AdjacentCharacters(_) => entry.len(),
        }
    }
}

// === impl VocabularyCharacters ===

impl VocabularyCharacters {
    fn new(tokenizer: &tokenizers::Tokenizer) -> Self {
        let mut singles = HashSet::new();
        let mut pairs = HashSet::new();
        for entry in tokenizer.get_vocab(false).keys() {
            if let Ok(character) = entry.parse::<char>() {
                singles.insert(character);
            } else {
                pairs.extend(adjacent_pairs(entry));
            }
        }
        Self { singles, pairs }
    }
}

fn adjacent_pairs(text: &str) -> impl Iterator<Item = (char, char)> {
    text.chars().zip(text.chars().skip(1))
}

/// True for common letters that are letters in every version of Unicode.
fn is_common_letter(character: char) -> bool {
    matches!(character,
        'a'..='z' | 'A'..='Z' | 'à'..='ö' | 'α'..='ω' | 'а'..='я' | 'А'..='Я'
        | 'あ'..='ん' | 'ア'..='ン' | '一'..='龥' | '가'..='힣')
}

/// Returns the pattern of a pre-tokenizer that only splits texts with one of the supported patterns.
fn find_word_pattern(pre_tokenizer: &Value) -> Option<&'static str> {
    let is_byte_level = |step: &Value, use_regex: bool| {
        step["type"] == "ByteLevel" && step["add_prefix_space"] == false && step["use_regex"] == use_regex
    };
    if is_byte_level(pre_tokenizer, true) {
        return Some(GPT2_PATTERN);
    }

    let Some([split, byte_level]) = pre_tokenizer["pretokenizers"].as_array().map(Vec::as_slice) else { return None };
    let pattern = split["pattern"]["Regex"].as_str().unwrap_or_default();
    let is_split = split["type"] == "Split" && split["behavior"] == "Isolated" && split["invert"] == false;
    if pre_tokenizer["type"] != "Sequence" || !is_split || !is_byte_level(byte_level, false) {
        return None;
    }
    WORD_PATTERNS.into_iter().find(|known| *known == pattern)
}

/// True if the pre-tokenizer does not split a text without spaces.
fn keeps_text_whole(pre_tokenizer: &Value) -> bool {
    let at_spaces =
        json!({ "type": "Split", "pattern": { "String": " " }, "behavior": "MergedWithPrevious", "invert": false });
    pre_tokenizer.is_null() || *pre_tokenizer == at_spaces
}

fn space_replacing_normalizer() -> Value {
    json!({ "type": "Replace", "pattern": { "String": " " }, "content": METASPACE })
}

#[cfg(test)]
pub(super) mod tests;
