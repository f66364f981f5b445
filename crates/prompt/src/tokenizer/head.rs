//! Finds a *head* of a text: a start that can be encoded separately, so that ids(text) = ids(head) + ids(rest).
//!
//! The tokenizer first splits a text at its added tokens, leftmost and longest first. Each piece between them goes
//! through normalizer, pre-tokenizer and model alone. Suppose that such a match ends at byte `e` of the whole text.
//!
//! - The search over the head `text[..e]` finds the same matches, because its candidates are a subset that contains all
//!   of them.
//! - The search over `text[e..]` finds the rest, because a search continues from the end of a match and ignores what
//!   came before.
//!
//! So head and rest fall into the same pieces as the whole text.

use std::collections::HashSet;

use aho_corasick::{AhoCorasick, MatchKind};
use tokenizers::AddedToken;

use super::added::ignores_context;

/// Finds the added tokens in a text as the tokenizer does. A head can end after each of them.
pub(super) struct HeadFinder {
    search: AhoCorasick,
    /// For each pattern of the search, true if the token is special.
    is_special: Vec<bool>,
}

// === impl HeadFinder ===

impl HeadFinder {
    /// Returns `None` if it is not safe to split texts of this tokenizer after added tokens. It is safe if
    /// - no token absorbs whitespace or depends on the characters around it, and
    /// - the pre-tokenizer does not treat the start of the whole text differently, as a metaspace before the first word
    ///   does.
    pub(super) fn new(tokenizer: &tokenizers::Tokenizer, added_tokens: &[AddedToken]) -> Option<Self> {
        // the other tokens are matched in the normalized text
        let raw_tokens: Vec<_> = added_tokens.iter().filter(|token| !token.normalized).collect();
        let pre_tokenizer = serde_json::to_string(&tokenizer.get_pre_tokenizer()).ok()?;
        let marks_first_word = pre_tokenizer.contains(r#""prepend_scheme":"first""#);
        if raw_tokens.is_empty() || !raw_tokens.iter().copied().all(ignores_context) || marks_first_word {
            return None;
        }

        let texts = raw_tokens.iter().map(|token| token.content.as_str());
        let search = AhoCorasick::builder().match_kind(MatchKind::LeftmostLongest).build(texts).ok()?;
        Some(Self { search, is_special: raw_tokens.iter().map(|token| token.special).collect() })
    }

    /// Returns the length in bytes of the longest head that all texts share; 0 if there is none.
    pub(super) fn shared_head_len(&self, texts: &[&str]) -> usize {
        let Some((first, others)) = texts.split_first() else { return 0 };
        let common_len = others.iter().map(|other| common_prefix_len(first, other)).min().unwrap_or(0);
        let token_ends =
            |text| self.search.find_iter(text).map(|token| token.end()).take_while(|end| *end <= common_len);

        // a token of one text can be the start of a longer token in another, so every text must have the same end
        let mut shared_ends: Vec<usize> = token_ends(*first).collect();
        for other in others {
            let ends: HashSet<usize> = token_ends(*other).collect();
            shared_ends.retain(|end| ends.contains(end));
        }
        shared_ends.last().copied().unwrap_or(0)
    }

    /// Returns the length in bytes of a text's prompt; 0 if there is none. The prompt ends with the last special token
    /// that ordinary text follows. In a conversation, this is everything before the last message.
    pub(super) fn prompt_head_len(&self, text: &str) -> usize {
        let is_special = |token: &aho_corasick::Match| self.is_special.get(token.pattern().as_usize()) == Some(&true);

        let mut prompt_end = 0;
        let mut last_token_end = 0;
        for token in self.search.find_iter(text).filter(is_special) {
            if !text[last_token_end..token.start()].trim().is_empty() {
                prompt_end = last_token_end;
            }
            last_token_end = token.end();
        }
        if text[last_token_end..].trim().is_empty() { prompt_end } else { last_token_end }
    }
}

fn common_prefix_len(left: &str, right: &str) -> usize {
    left.bytes().zip(right.bytes()).take_while(|(left, right)| left == right).count()
}
