//! The second stage of the encoder: tokenizes the texts of an input.
//!
//! The *head* is a start of the texts that is tokenized only once: the prompt of a group, or a prompt that is cached.
//! Long texts are tokenized only as far as the limit requires.

use std::sync::Arc;

use conversation::{ItemError, ItemErrorKind, Truncate};

use super::Encoder;
use super::render::RenderedText;
use crate::tokenizer::{BosRule, EncodeLimits, PartialIds};
use crate::{Encoded, Options, strict};

/// Texts longer than this are tokenized only as far as necessary, or refused by their length alone.
pub(super) const LONG_TEXT_BYTES: usize = 64 << 10;
/// Minimum length of a prompt that is cached.
const MIN_CACHED_PROMPT_BYTES: usize = 128;

/// The token ids of the texts of an input, before the BOS rule.
pub(super) struct TokenizedTexts {
    pub(super) ids: Vec<Result<Vec<u32>, ItemError>>,
    /// Bytes of text that went through the tokenizer.
    pub(super) tokenized_bytes: usize,
    /// Number of ids in the head.
    pub(super) head_tokens: usize,
}

/// The head of the texts, with its ids.
struct TokenizedHead<'t> {
    text: &'t str,
    ids: Result<Arc<[u32]>, ItemError>,
    was_cached: bool,
}

impl Encoder {
    /// Tokenizes rendered texts. `has_markers` says for each if markers in it are ours.
    pub(super) fn tokenize(
        &self,
        texts: &mut [RenderedText<'_>],
        options: &Options,
        has_markers: &[bool],
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> TokenizedTexts {
        let is_marked = |index: usize, text: &str| has_markers[index] && strict::is_marked(text);
        let limits = EncodeLimits { max_tokens: options.max_length.unwrap_or(usize::MAX), keep_going };

        for (index, rendered) in texts.iter_mut().enumerate() {
            if let Ok(text) = rendered
                && !is_marked(index, text)
                && let Some(too_long) = self.exceeds_limit_by_size(text, options)
            {
                *rendered = Err(too_long.into());
            }
        }

        let valid_texts: Vec<&str> = texts.iter().flatten().map(AsRef::as_ref).collect();
        let is_any_marked =
            texts.iter().enumerate().any(|(index, text)| text.as_ref().is_ok_and(|text| is_marked(index, text)));
        let head_text = if is_any_marked { "" } else { self.find_head(&valid_texts) };
        let head = self.tokenize_head(head_text, &limits);

        let mut tokenized_bytes = if head.was_cached { 0 } else { head.text.len() };
        let mut ids = Vec::with_capacity(texts.len());
        for (index, rendered) in texts.iter().enumerate() {
            ids.push(match rendered {
                Err(error) => Err(error.clone()),
                // short texts finish before the tokenizer's next check, so check before each
                Ok(_) if !keep_going() => Err(ItemErrorKind::Cancelled.into()),
                Ok(text) => {
                    tokenized_bytes += text.len() - head.text.len();
                    if is_marked(index, text) {
                        strict::encode(&self.tokenizer, text)
                    } else {
                        self.tokenize_with_head(text, &head, options.truncate, &limits)
                    }
                }
            });
        }

        TokenizedTexts { ids, tokenized_bytes, head_tokens: head.ids.map_or(0, |ids| ids.len()) }
    }

    /// Truncates a text with a run that is too long for the tokenizer: first to the bytes that it takes at once, and
    /// then to the limit.
    pub(super) fn encode_runaway(
        &self,
        text: &str,
        has_markers: bool,
        end_ids: &[u32],
        options: &Options,
    ) -> Result<Encoded, ItemError> {
        let max_bytes = self.tokenizer.max_part_bytes().min(text.len());
        // a token that loses one of its markers would act as that token
        let can_cut = |place: &usize| text.is_char_boundary(*place) && !strict::touches_marker(text, *place);
        let kept = if options.truncate == Truncate::Left {
            &text[(text.len() - max_bytes..text.len()).find(can_cut).unwrap_or(text.len())..]
        } else {
            &text[..(0..max_bytes).rfind(can_cut).unwrap_or(0)]
        };

        let encoded = self.finish_tokenized(self.tokenize_whole(kept, has_markers)?, end_ids, options)?;
        let min_tokens = encoded.truncated_from.unwrap_or(encoded.ids.len()) + 1;
        Ok(Encoded { truncated_from: Some(min_tokens), ..encoded })
    }

    /// Returns the error for a text that has more tokens than the limit even if all of them are the longest token.
    fn exceeds_limit_by_size(&self, text: &str, options: &Options) -> Option<ItemErrorKind> {
        // a short text is cheap to tokenize and gets an exact count
        if options.truncate != Truncate::None || text.len() <= LONG_TEXT_BYTES {
            return None;
        }
        let limit = options.max_length?;
        let max_token_bytes = self.tokenizer.max_token_bytes()?;

        // the BOS rule reduces any number of leading BOS tokens to one
        let after_bos = match self.bos_rule() {
            BosRule::One { token, .. } if !token.is_empty() => text.trim_start_matches(token.as_str()),
            _ => text,
        };
        let min_tokens = after_bos.len().div_ceil(max_token_bytes);
        (min_tokens > limit).then_some(ItemErrorKind::TooLong { tokens: min_tokens, limit })
    }

    /// Returns the shared start of several texts, or the prompt of a single text if it can be cached.
    fn find_head<'a>(&self, texts: &[&'a str]) -> &'a str {
        match texts {
            [text] if self.cache.is_some() => {
                let prompt = &text[..self.tokenizer.prompt_head_len(text)];
                if prompt.len() >= MIN_CACHED_PROMPT_BYTES { prompt } else { "" }
            }
            [first, _, ..] => &first[..self.tokenizer.shared_head_len(texts)],
            _ => "",
        }
    }

    fn tokenize_head<'t>(&self, text: &'t str, limits: &EncodeLimits<'_>) -> TokenizedHead<'t> {
        let cache = self.cache.as_deref().filter(|_| text.len() >= MIN_CACHED_PROMPT_BYTES);
        if let Some(ids) = cache.and_then(|cache| cache.get(text)) {
            return TokenizedHead { text, ids: Ok(ids), was_cached: true };
        }

        let ids = match self.tokenizer.encode_from_start(text, limits) {
            Ok(PartialIds { ids, is_complete: true }) => Ok(Arc::from(ids)),
            // a head that is longer than the limit is not a prompt, and is not cached
            Ok(PartialIds { ids, .. }) => {
                Err(ItemErrorKind::TooLong { tokens: ids.len(), limit: limits.max_tokens }.into())
            }
            Err(error) => Err(error),
        };
        if let (Some(cache), Ok(ids)) = (cache, &ids) {
            cache.insert(text, Arc::clone(ids));
        }
        TokenizedHead { text, ids, was_cached: false }
    }

    /// Tokenizes a text that starts with `head`, and reuses the ids of the head if possible.
    fn tokenize_with_head(
        &self,
        text: &str,
        head: &TokenizedHead<'_>,
        truncate: Truncate,
        limits: &EncodeLimits<'_>,
    ) -> Result<Vec<u32>, ItemError> {
        if truncate == Truncate::Left && text.len() > LONG_TEXT_BYTES {
            return Ok(self.tokenizer.encode_from_end(text, limits)?.ids);
        }

        match &head.ids {
            Ok(head_ids) => {
                let head_tokens = head_ids.len() - self.tokenizer.count_leading_bos(head_ids);
                let rest_limits = EncodeLimits { max_tokens: limits.max_tokens.saturating_sub(head_tokens), ..*limits };
                let rest = self.tokenizer.encode_from_start(&text[head.text.len()..], &rest_limits)?;
                Ok([&**head_ids, &rest.ids].concat())
            }
            Err(ItemError { kind: ItemErrorKind::TooLong { .. }, .. }) if truncate != Truncate::None => {
                Ok(self.tokenizer.encode_from_start(text, limits)?.ids)
            }
            Err(error) => Err(error.clone()),
        }
    }
}
