//! The tokenizer of a model. It converts text to ids without adding any, finds the places where a text can be split
//! without changing its ids, and knows the tokens that the tokenizer itself adds at the start and the end.

pub(crate) mod class;
mod file;
mod pattern;
mod slices;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;

use aho_corasick::{AhoCorasick, MatchKind};
use architecture::{Ending, Start};
use tokenizers::tokenizer::pre_tokenizer::PreTokenizedString;
use tokenizers::{AddedToken, Model, ModelWrapper, NormalizedString, Normalizer, PreTokenizer};

use self::class::TokenizerClass;
pub(crate) use self::file::File;
#[cfg(test)]
pub(crate) use self::slices::tests::slices_have_the_ids_of_the_whole_with;
use self::slices::{SLICE, Slices};
use crate::config::{Config, Decoder, TOKENIZER};
use crate::{Error, ItemError, ItemErrorKind};

/// The rule for the token at the start of a text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BosRule {
    /// The ids start with exactly one of this token, whatever the template wrote.
    One {
        /// Id of the token.
        id: u32,
        /// Text of the token.
        token: String,
        /// Origin of the rule.
        reason: BosReason,
    },
    /// Nothing is added or removed.
    None,
}

/// The reason for a BOS rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BosReason {
    /// The post-processor of tokenizer.json prepends the token.
    PostProcessor,
    /// `add_bos_token` in tokenizer_config.json is true.
    AddBosToken,
    /// The setting `bos` asks for it.
    Setting,
}

/// The tokens that end a plain text, exactly once. Messages get none, because their template writes its own end.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EndRule {
    pub(crate) ids: Vec<u32>,
    tokens: Vec<String>,
}

pub(crate) struct Tokenizer {
    inner: tokenizers::Tokenizer,
    bos: BosRule,
    end: EndRule,
    /// Finds the added tokens as the tokenizer does; `None` if splitting after them is not proven safe.
    cuts: Option<SplitSearch>,
    added: Vec<AddedToken>,
    added_text: HashSet<String>,
    newline: Vec<u32>,
    /// Finds the places to split long texts; `None` if texts of this tokenizer cannot be split.
    slices: Option<Slices>,
}

/// Limits on the tokenization of one text.
pub(crate) struct EncodeLimits<'a> {
    /// Number of ids that the caller needs at most, not counting BOS tokens at the start. Tokenization can stop beyond
    /// it.
    pub(crate) most: usize,
    /// Returns false once the request was cancelled.
    pub(crate) keep_going: &'a (dyn Fn() -> bool + Sync),
}

/// Maximum length in bytes of a part of a text that is tokenized in one call, if texts can be split.
pub(crate) const LONGEST_PART: usize = 512 << 10;
/// Estimated bytes of text for each token.
const TYPICAL_TOKEN_BYTES: usize = 4;

/// A search for the added tokens in a text.
struct SplitSearch {
    search: AhoCorasick,
    /// For each pattern of the search, true if the token is special.
    special: Vec<bool>,
}

// === impl BosRule ===

impl fmt::Display for BosRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One { id, token, reason: BosReason::PostProcessor } => {
                write!(f, "exactly one {token} ({id}): the tokenizer's post-processor puts it in front")
            }
            Self::One { id, token, reason: BosReason::AddBosToken } => {
                write!(f, "exactly one {token} ({id}): add_bos_token is set")
            }
            Self::One { id, token, reason: BosReason::Setting } => write!(f, "exactly one {token} ({id}): --bos one"),
            Self::None => f.write_str("none is added or removed"),
        }
    }
}

// === impl EndRule ===

impl EndRule {
    fn new(tokens: Vec<(u32, String)>) -> Self {
        let (ids, tokens) = tokens.into_iter().unzip();
        Self { ids, tokens }
    }
}

impl fmt::Display for EndRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.ids.is_empty() {
            return f.write_str("none: the tokenizer adds no token by itself");
        }
        f.write_str("exactly one")?;
        self.tokens.iter().zip(&self.ids).try_for_each(|(token, id)| write!(f, " {token} ({id})"))?;
        f.write_str(" behind a text, none behind messages: the tokenizer's post-processor puts it there")
    }
}

// === impl Tokenizer ===

impl Tokenizer {
    /// Builds the tokenizer as `class` does from the file and the configuration.
    pub(crate) fn new(file: File<'_>, class: TokenizerClass, config: &Config) -> Result<Self, Error> {
        let wrong = |message: String| Error::File { file: TOKENIZER, message };
        let failed = |error: tokenizers::Error| wrong(error.to_string());
        let added = added_tokens(&file, class, config);
        let [front, behind] = file.ends()?;
        // a trainer that ends conversations itself does not use the tokenizer's end
        let behind = if config.rule.ending == Ending::AsRendered { behind } else { Vec::new() };
        let model = class.adapt(file.model()?, config.named("unk_token")).map_err(wrong)?;
        if let ModelWrapper::BPE(bpe) = &model
            && let Some(dropout) = bpe.dropout.filter(|dropout| *dropout > 0.0)
        {
            return Err(Error::Dropout(dropout.to_string()));
        }
        let own = class.pipeline(config.settings).map_err(|error| wrong(error.to_string()))?;
        if let (None, Some(difference)) = (&own, file.difference) {
            return Err(wrong(format!("{difference} would split texts differently than Hugging Face does")));
        }
        let (normalizer, pre_tokenizer) = own.unwrap_or((file.normalizer, file.pre_tokenizer));
        let mut inner = tokenizers::Tokenizer::new(model);
        inner.with_normalizer(normalizer).map_err(failed)?;
        inner.with_pre_tokenizer(pre_tokenizer);
        inner.add_tokens(added).map_err(failed)?;
        inner.set_encode_special_tokens(config.split_special_tokens);
        let (bos, end) = (bos_rule(&inner, front, config)?, EndRule::new(behind));

        let added: Vec<_> = inner.get_added_tokens_decoder().into_values().collect();
        let added_text = added.iter().map(|token| token.content.clone()).collect();
        let cuts = if config.split_special_tokens { None } else { cuts(&inner, &added) };
        let mut tokenizer = Self { cuts, inner, bos, end, added, added_text, newline: Vec::new(), slices: None };
        tokenizer.newline = tokenizer.encode("\n").unwrap_or_default();
        tokenizer.slices = Slices::new(&tokenizer.inner, &tokenizer.added);
        Ok(tokenizer)
    }

    pub(crate) fn bos(&self) -> &BosRule {
        &self.bos
    }

    pub(crate) fn end_rule(&self) -> &EndRule {
        &self.end
    }

    /// Removes the tokens of the [`EndRule`] from the end of a text.
    pub(crate) fn strip_end_tokens<'t>(&self, text: &'t str) -> &'t str {
        let tokens: Option<Vec<_>> = self.end.tokens.iter().map(|token| self.added_token(token)).collect();
        let Some(tokens) = tokens.filter(|tokens| !tokens.is_empty()) else { return text };
        let without = |text, token: &&AddedToken| strip_token(text, token);
        let mut text = text;
        while let Some(rest) = tokens.iter().rev().try_fold(text, without) {
            text = rest;
        }
        text
    }

    /// Returns the added token with this text, if the tokenizer recognises it in every text.
    fn added_token(&self, text: &str) -> Option<&AddedToken> {
        let is_found = !self.inner.get_encode_special_tokens();
        self.added.iter().find(|token| token.content == text && is_found && !text.is_empty())
    }

    /// Removes the special tokens from a text, as decoding with `skip_special_tokens` does.
    pub(crate) fn without_special_tokens(&self, text: &str) -> String {
        let special = self.added.iter().filter(|token| token.special && text.contains(&token.content));
        special.fold(text.to_owned(), |text, token| text.replace(&token.content, ""))
    }

    pub(crate) fn added(&self) -> &[AddedToken] {
        &self.added
    }

    pub(crate) fn is_added(&self, text: &str) -> bool {
        self.added_text.contains(text)
    }

    pub(crate) fn token(&self, id: u32) -> Option<String> {
        self.inner.id_to_token(id)
    }

    /// Encodes a text without adding any tokens.
    pub(crate) fn encode(&self, text: &str) -> Result<Vec<u32>, ItemError> {
        Ok(self.beginning(text, &EncodeLimits { most: usize::MAX, keep_going: &|| true })?.0)
    }

    /// Returns the longest start of a text that has at most `most` tokens.
    pub(crate) fn cut<'t>(&self, text: &'t str, most: usize) -> Result<&'t str, ItemError> {
        let part = &text[..text.floor_char_boundary(LONGEST_PART)];
        let encoding = self.inner.encode(part, false).map_err(tokenizer_error)?;
        let ends = encoding.get_offsets();
        if ends.len() <= most {
            let bytes = text.len();
            let is_all = bytes == part.len();
            return if is_all {
                Ok(text)
            } else {
                Err(ItemErrorKind::Tokenizer(format!("{bytes} bytes are too long to be split")).into())
            };
        }
        let end = most.checked_sub(1).and_then(|last| ends.get(last)).map_or(0, |(_, end)| *end);
        Ok(&part[..part.floor_char_boundary(end)])
    }

    /// Returns the longest end of a text that has at most `most` tokens, without a space at its start. A prompt that is
    /// decoded from these tokens has none either.
    pub(crate) fn cut_start<'t>(&self, text: &'t str, most: usize) -> Result<&'t str, ItemError> {
        let part = &text[text.ceil_char_boundary(text.len().saturating_sub(LONGEST_PART))..];
        let encoding = self.inner.encode(part, false).map_err(tokenizer_error)?;
        let tokens = encoding.get_offsets();
        let start = tokens.len().checked_sub(most).map_or(0, |first| tokens.get(first).map_or(part.len(), |it| it.0));
        let end = &part[part.ceil_char_boundary(start)..];
        Ok(end.strip_prefix(' ').unwrap_or(end))
    }

    /// True if long texts can be split.
    pub(crate) fn can_split_texts(&self) -> bool {
        self.slices.is_some()
    }

    /// Returns the maximum number of bytes of text in one token, if there is such a limit.
    pub(crate) fn longest(&self) -> Option<usize> {
        self.slices.as_ref()?.longest(&self.inner)
    }

    /// Returns the number of BOS tokens at the start.
    pub(crate) fn bos_run(&self, ids: &[u32]) -> usize {
        match self.bos {
            BosRule::One { id: bos, .. } => ids.iter().take_while(|id| **id == bos).count(),
            BosRule::None => 0,
        }
    }

    /// Encodes a text from its start, until it ends or there are more ids than needed. The flag is true if the ids are
    /// complete.
    pub(crate) fn beginning(&self, text: &str, bound: &EncodeLimits<'_>) -> Result<(Vec<u32>, bool), ItemError> {
        let (mut ids, mut from) = (Vec::new(), 0);
        while from < text.len() && ids.len() - self.bos_run(&ids) <= bound.most {
            if !(bound.keep_going)() {
                return Err(ItemErrorKind::Cancelled.into());
            }
            let end = match &self.slices {
                Some(slices) if text.len() - from > 2 * SLICE => slices.next(&self.inner, text, from + SLICE),
                _ => text.len(),
            };
            if self.slices.is_some() && end - from > LONGEST_PART {
                let bytes = end - from;
                return Err(ItemErrorKind::Tokenizer(format!(
                    "a part of {bytes} bytes cannot be split, the limit is {LONGEST_PART}"
                ))
                .into());
            }
            ids.extend(self.encode_part(&text[from..end])?);
            from = end;
        }
        Ok((ids, from == text.len()))
    }

    /// Encodes the end of a text, until its start is reached or there are more ids than needed. BOS tokens at the start
    /// of the text are kept. The flag is true if the ids are complete.
    pub(crate) fn end(&self, text: &str, bound: &EncodeLimits<'_>) -> Result<(Vec<u32>, bool), ItemError> {
        let all = EncodeLimits { most: usize::MAX, ..*bound };
        let Some(slices) = &self.slices else { return self.beginning(text, &all) };
        let (mut front, _) = self.beginning(text, &EncodeLimits { most: 0, ..*bound })?;
        let run = self.bos_run(&front);
        if run == front.len() {
            return self.beginning(text, &all);
        }
        front.truncate(run);
        let mut span = bound.most.saturating_mul(TYPICAL_TOKEN_BYTES).max(SLICE);
        loop {
            let from = text.len().checked_sub(span).map_or(0, |from| slices.next(&self.inner, text, from));
            if from == 0 {
                return self.beginning(text, &all);
            }
            let (ids, _) = self.beginning(&text[from..], &all)?;
            if ids.len() > bound.most {
                return Ok(([front, ids].concat(), false));
            }
            span = span.saturating_mul(2);
        }
    }

    fn encode_part(&self, text: &str) -> Result<Vec<u32>, ItemError> {
        if text.is_empty() {
            return Ok(Vec::new());
        }
        let encoding = self.inner.encode_fast(text, false).map_err(tokenizer_error)?;
        Ok(encoding.get_ids().to_vec())
    }

    /// Encodes a text without recognising any added tokens.
    pub(crate) fn encode_plain(&self, text: &str) -> Result<Vec<u32>, ItemError> {
        let mut normalized = NormalizedString::from(text);
        if let Some(normalizer) = self.inner.get_normalizer() {
            normalizer.normalize(&mut normalized).map_err(tokenizer_error)?;
        }
        let mut pieces = PreTokenizedString::from(normalized);
        if let Some(pre_tokenizer) = self.inner.get_pre_tokenizer() {
            pre_tokenizer.pre_tokenize(&mut pieces).map_err(tokenizer_error)?;
        }
        let model = self.inner.get_model();
        pieces.tokenize(|piece| model.tokenize(piece.get())).map_err(tokenizer_error)?;
        let encoding = pieces.into_encoding(None, 0, tokenizers::OffsetType::None).map_err(tokenizer_error)?;
        Ok(encoding.get_ids().to_vec())
    }

    /// Encodes a piece from the middle of a text. Some tokenizers put a space before the first word of a text. To avoid
    /// it, the piece is encoded after a newline, which is then removed.
    pub(crate) fn encode_inner(
        &self,
        piece: &str,
        encode: fn(&Self, &str) -> Result<Vec<u32>, ItemError>,
    ) -> Result<Vec<u32>, ItemError> {
        let mut ids = encode(self, &format!("\n{piece}"))?;
        if !self.newline.is_empty() && ids.starts_with(&self.newline) {
            return Ok(ids.split_off(self.newline.len()));
        }
        encode(self, piece)
    }

    pub(crate) fn id(&self, token: &str) -> Option<u32> {
        self.inner.token_to_id(token)
    }

    /// Returns the length in bytes of the longest head that all texts share and that can be encoded separately: for
    /// each text, ids(text) = ids(head) + ids(rest). 0 if there is none.
    ///
    /// The tokenizer first splits a text at its added tokens, leftmost and longest first. Each piece between them goes
    /// through normalizer, pre-tokenizer and model alone. Suppose that such a match ends at byte e of the whole text.
    ///
    /// - The search over the head text[..e] finds the same matches, because its candidates are a subset that contains
    ///   all of them.
    /// - The search over text[e..] finds the rest, because a search continues from the end of a match and ignores what
    ///   came before.
    ///
    /// So head and rest fall into the same pieces as the whole text. `cuts` is `None` if a flag or a pre-tokenizer
    /// looks beyond its piece.
    pub(crate) fn shared_head(&self, texts: &[&str]) -> usize {
        let (Some(cuts), Some((first, others))) = (&self.cuts, texts.split_first()) else { return 0 };
        let common = others.iter().map(|other| common_prefix(first, other)).min().unwrap_or(0);
        let ends = |text| cuts.search.find_iter(text).map(|found| found.end()).take_while(|end| *end <= common);
        let mut shared: Vec<usize> = ends(*first).collect();
        for other in others {
            let ends: HashSet<usize> = ends(*other).collect();
            shared.retain(|end| ends.contains(end));
        }
        shared.last().copied().unwrap_or(0)
    }

    /// Returns the length in bytes of a text's prompt: the head that ends with the last special token followed by text
    /// of its own. In a conversation, this is everything before the last message. The head can be encoded separately,
    /// as in [`Tokenizer::shared_head`]. 0 if there is none.
    pub(crate) fn prompt_head(&self, text: &str) -> usize {
        let Some(SplitSearch { search, special }) = &self.cuts else { return 0 };
        let (mut head, mut last) = (0, 0);
        let is_special = |found: &aho_corasick::Match| special.get(found.pattern().as_usize()) == Some(&true);
        for found in search.find_iter(text).filter(is_special) {
            if !text[last..found.start()].trim().is_empty() {
                head = last;
            }
            last = found.end();
        }
        if text[last..].trim().is_empty() { head } else { last }
    }
}

fn tokenizer_error(error: tokenizers::Error) -> ItemError {
    ItemErrorKind::Tokenizer(error.to_string()).into()
}

fn common_prefix(a: &str, b: &str) -> usize {
    a.bytes().zip(b.bytes()).take_while(|(a, b)| a == b).count()
}

/// Returns the added tokens in the order in which transformers adds them. Later tokens replace earlier ones with the
/// same text (`TokenizersBackend.__init__` of transformers 5.27).
fn added_tokens(file: &File, class: TokenizerClass, config: &Config) -> Vec<AddedToken> {
    let kept: &[(u32, AddedToken)] = if class == TokenizerClass::File { &file.added } else { &[] };
    let in_file: HashMap<&str, &AddedToken> = kept.iter().map(|(_, token)| (token.content.as_str(), token)).collect();
    let is_named: HashSet<&str> = config.named.iter().map(|(_, token)| token.content.as_str()).collect();
    let listed: BTreeMap<u32, &AddedToken> = match &config.decoder {
        Decoder::Whole(tokens) => tokens.iter().map(|(id, token)| (*id, token)).collect(),
        Decoder::Older(tokens) => tokens.iter().chain(&file.added).map(|(id, token)| (*id, token)).collect(),
    };
    let new = listed.into_values().filter(|token| in_file.get(token.content.as_str()) != Some(token));
    let new = new.map(|token| {
        let special = token.special || is_named.contains(token.content.as_str());
        token.clone().special(special)
    });
    let mut added: Vec<AddedToken> = kept.iter().map(|(_, token)| token.clone()).chain(new).collect();
    let mut known: HashSet<String> = added.iter().map(|token| token.content.clone()).collect();
    let special = || config.named.iter().map(|(_, token)| token).chain(&config.extra);
    added.extend(special().filter(|token| known.insert(token.content.clone())).cloned());
    if class == TokenizerClass::Qwen2 {
        added.extend(special().map(|token| AddedToken::from(token.content.as_str(), true)));
    }
    added
}

/// Removes this token from the end of a text, with the whitespace that the token absorbs; `None` if the text does not
/// end with it.
fn strip_token<'t>(text: &'t str, token: &AddedToken) -> Option<&'t str> {
    let text = if token.rstrip { text.trim_end() } else { text };
    let text = text.strip_suffix(token.content.as_str())?;
    Some(if token.lstrip { text.trim_end() } else { text })
}

/// Returns the rule for the tokens in `front`, which the post-processor prepends, or for the BOS token that the
/// configuration asks for.
fn bos_rule(inner: &tokenizers::Tokenizer, front: Vec<(u32, String)>, config: &Config) -> Result<BosRule, Error> {
    if config.rule.start == Start::AsWritten {
        return Ok(BosRule::None);
    }
    if front.len() > 1 {
        return Err(Error::Prefix { count: front.len() });
    }
    if let Some((id, token)) = front.into_iter().next() {
        if config.add_bos_token == Some(false) {
            tracing::warn!(
                "add_bos_token is false, but the post-processor in tokenizer.json adds a BOS token and takes precedence"
            );
        }
        return Ok(BosRule::One { id, token, reason: BosReason::PostProcessor });
    }
    let reason = match config.add_bos_token {
        Some(true) => BosReason::AddBosToken,
        _ if config.rule.start == Start::One => BosReason::Setting,
        _ => return Ok(BosRule::None),
    };
    let token = config.named("bos_token").ok_or(Error::NoBosToken)?;
    let id = inner.token_to_id(token).ok_or(Error::NoBosToken)?;
    Ok(BosRule::One { id, token: token.to_owned(), reason })
}

/// Builds the search for the places where the tokenizer splits a text; `None` if splitting there is not safe. It is
/// safe if
/// - no token absorbs whitespace or depends on the characters around it, and
/// - the pre-tokenizer does not treat the start of the whole text differently, as a metaspace before the first word
///   does.
fn cuts(inner: &tokenizers::Tokenizer, added: &[AddedToken]) -> Option<SplitSearch> {
    let raw: Vec<_> = added.iter().filter(|token| !token.normalized).collect();
    let plain = |token: &&AddedToken| !(token.lstrip || token.rstrip || token.single_word);
    let pre_tokenizer = serde_json::to_string(&inner.get_pre_tokenizer()).ok()?;
    if raw.is_empty() || !raw.iter().all(plain) || pre_tokenizer.contains(r#""prepend_scheme":"first""#) {
        return None;
    }
    let texts = raw.iter().map(|token| token.content.as_str());
    let search = AhoCorasick::builder().match_kind(MatchKind::LeftmostLongest).build(texts).ok()?;
    Some(SplitSearch { search, special: raw.iter().map(|token| token.special).collect() })
}

#[cfg(test)]
mod tests;
