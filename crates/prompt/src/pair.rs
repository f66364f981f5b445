//! The layout in which an encoder model, such as BERT, reads one text or a pair of texts: `[CLS] first [SEP] second
//! [SEP]`.
//!
//! Replicas get token ids without types. They give type 1 to all tokens after the first separator, so the first text
//! must not contain one.

use conversation::{ItemError, ItemErrorKind, Truncate};
use serde::Serialize;

use crate::files::ModelFiles;
use crate::tokenizer::TokenizerClass;
use crate::{Error, Options, Sources};

/// The id that stands for a text when the post-processor is tried.
const SAMPLE_ID: u32 = u32::MAX;

/// The tokens around the texts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct PairLayout {
    /// The token before the first text, at which the score is read.
    pub(crate) start: u32,
    /// The token after each text.
    pub(crate) separator: u32,
    /// Number of separators between two texts.
    pub(crate) separators_between: usize,
    /// True if the model is told which text a token belongs to.
    pub(crate) has_types: bool,
    /// The token between a single text and its separator. The rules of the template name it for fingerprints.
    #[serde(skip)]
    pub(crate) eos: Option<u32>,
}

/// The tokens that any tokenizer puts around two texts.
#[derive(Debug, Clone, Default)]
pub(crate) struct PairTokens {
    pub(crate) before: Vec<u32>,
    pub(crate) between: Vec<u32>,
    pub(crate) after: Vec<u32>,
}

/// The ids of one text or of two, without the tokens of the layout.
pub(crate) struct TextIds<'a> {
    pub(crate) first: &'a [u32],
    pub(crate) second: Option<&'a [u32]>,
}

/// Returns the token after whose first occurrence an encoder model gives type 1 to all tokens. `None` if it has no types.
///
/// # Errors
/// If a file cannot be read, or the tokenizer has an unknown layout for pairs.
pub fn type_separator(sources: &Sources) -> Result<Option<u32>, Error> {
    let layout = PairLayout::read(&ModelFiles::read(sources)?, sources)?;
    Ok(layout.filter(|layout| layout.has_types).map(|layout| layout.separator))
}

// === impl PairLayout ===

impl PairLayout {
    /// Reads the layout of the tokenizer's post-processor. Returns `None` for a decoder.
    pub(crate) fn read(files: &ModelFiles<'_>, sources: &Sources) -> Result<Option<Self>, Error> {
        if files.config.model.family.is_none() {
            return Ok(None);
        }

        let (ids, types) = files.tokenizer_file.process_pair(SAMPLE_ID)?;
        let layout = Self::from_sample(&ids, &types).filter(|layout| layout.fits_class(files));
        let Some(layout) = layout else {
            let message = "the post-processor does not join texts as the tokenizer's class does, or not as [CLS] A [SEP] B \
                           [SEP] or <s> A </s></s> B </s>: load and save the tokenizer with transformers";
            return Err(Error::File { file: "tokenizer.json", message: message.to_owned() });
        };

        let passes_types = files.config.class_settings.pair.passes_types.unwrap_or(match files.class {
            TokenizerClass::Pair(class) => class.passes_types(),
            // the default of the generic class has changed
            _ => files.config.model.is_before_transformers_5,
        });
        // the template of a reranker and TRL write separators into a single text, whose tokens all have the first type
        let eos = files.appended_eos();
        let is_single_text = files.has_pair_roles() || eos.is_some();
        let has_types = layout.has_types && passes_types && sources.reads_token_types && !is_single_text;
        Ok(Some(Self { has_types, eos, ..layout }))
    }

    /// Recognizes the layout of a pair of texts that are both [`SAMPLE_ID`].
    fn from_sample(ids: &[u32], types: &[u32]) -> Option<Self> {
        let [start, SAMPLE_ID, between @ .., SAMPLE_ID, separator] = ids else { return None };
        let has_types = types == [0, 0, 0, 1, 1];

        let has_separators = !between.is_empty() && between.iter().all(|id| id == separator) && start != separator;
        let is_known = has_separators && (has_types || types.iter().all(|type_id| *type_id == 0));
        let separators_between = between.len();
        is_known.then_some(Self { start: *start, separator: *separator, separators_between, has_types, eos: None })
    }

    /// Returns true unless the tokenizer's class builds a post-processor with another layout.
    fn fits_class(&self, files: &ModelFiles<'_>) -> bool {
        let TokenizerClass::Pair(class) = files.class else { return true };
        let id = |name| files.added_token_id(files.config.special_tokens.get(name)?);

        let has_tokens = id("cls_token") == Some(self.start) && id("sep_token") == Some(self.separator);
        has_tokens && if class.is_like_bert() { self.has_types } else { self.separators_between == 2 }
    }

    /// Splits ids that have this layout. Returns `None` for other ids.
    pub(crate) fn split<'a>(&self, ids: &'a [u32]) -> Option<TextIds<'a>> {
        let texts = ids.strip_prefix(&[self.start])?.strip_suffix(&[self.separator])?;
        let is_between = |window: &[u32]| window.iter().all(|id| *id == self.separator);

        Some(match texts.windows(self.separators_between).position(is_between) {
            Some(end) => TextIds { first: &texts[..end], second: Some(&texts[end + self.separators_between..]) },
            None => TextIds { first: texts, second: None },
        })
    }

    /// Returns the tokens around a pair, or around a single text.
    pub(crate) fn tokens(&self, is_pair: bool) -> PairTokens {
        let between = if is_pair { vec![self.separator; self.separators_between] } else { Vec::new() };
        PairTokens { before: vec![self.start], between, after: vec![self.separator] }
    }

    /// Joins one text or two, as [`PairTokens::join`] does. Truncation keeps `eos`, which follows the texts.
    pub(crate) fn join(
        &self,
        texts: &TextIds<'_>,
        eos: Option<u32>,
        options: &Options,
    ) -> Result<(Vec<u32>, Option<usize>), ItemError> {
        let TextIds { first, second } = *texts;
        if self.has_types && first.contains(&self.separator) {
            return Err(ItemErrorKind::SeparatorInFirstText.into());
        }
        let mut tokens = self.tokens(second.is_some());
        tokens.after.splice(..0, eos);
        tokens.join(first, second.unwrap_or_default(), options)
    }
}

// === impl PairTokens ===

impl PairTokens {
    /// Reads the tokens of a cross-encoder that is a decoder without a chat template. Returns `None` for other models.
    pub(crate) fn of_decoder(files: &ModelFiles<'_>) -> Result<Option<Self>, Error> {
        if !files.is_decoder_of_pairs() {
            return Ok(None);
        }

        let (ids, _) = files.tokenizer_file.process_pair(SAMPLE_ID)?;
        match ids.split(|id| *id == SAMPLE_ID).collect::<Vec<_>>()[..] {
            // there is no post-processor
            [[]] => Ok(Some(Self::default())),
            [before, between, after] => {
                Ok(Some(Self { before: before.to_vec(), between: between.to_vec(), after: after.to_vec() }))
            }
            _ => {
                let message = "the post-processor does not write each text of a pair once: pass --chat-template";
                Err(Error::File { file: "tokenizer.json", message: message.to_owned() })
            }
        }
    }

    /// Joins the texts, and truncates them if the options say so. Also returns the former number of ids if it has removed
    /// any.
    pub(crate) fn join(
        &self,
        first: &[u32],
        second: &[u32],
        options: &Options,
    ) -> Result<(Vec<u32>, Option<usize>), ItemError> {
        let layout_tokens = self.before.len() + self.between.len() + self.after.len();
        let tokens = layout_tokens + first.len() + second.len();
        let limit = options.max_length.unwrap_or(usize::MAX).min(tokens);
        if limit < tokens && (options.truncate == Truncate::None || limit <= layout_tokens) {
            return Err(ItemErrorKind::TooLong { tokens, limit }.into());
        }

        // `longest_first` of the tokenizers library: the shorter text keeps up to half of the room, the other the rest
        let room = limit - layout_tokens;
        let shorter_tokens = first.len().min(second.len()).min(room / 2);
        let first_tokens = if first.len() <= second.len() { shorter_tokens } else { room - shorter_tokens };
        let first = keep(first, first_tokens, options.truncate);
        let second = keep(second, room - first_tokens, options.truncate);

        let ids = [&self.before[..], first, &self.between, second, &self.after].concat();
        Ok((ids, (limit < tokens).then_some(tokens)))
    }
}

/// Returns `count` ids, without those on the side that is truncated.
fn keep(ids: &[u32], count: usize, side: Truncate) -> &[u32] {
    if side == Truncate::Left { &ids[ids.len() - count..] } else { &ids[..count] }
}
