//! Reads tokenizer.json part by part. The tokenizers library would read the vocabulary several times, and would add the
//! added tokens before the others are known. The vocabulary is read last, and only if it is needed.

use std::fmt::Display;

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use tokenizers::models::bpe::BPE;
use tokenizers::{
    AddedToken, DecoderWrapper, Encoding, ModelWrapper, NormalizerWrapper, PostProcessor, PostProcessorWrapper,
    PreTokenizerWrapper, Token,
};

use super::pattern;
use crate::Error;

const TOKENIZER_FILE: &str = "tokenizer.json";

/// The contents of a tokenizer.json, except truncation and padding.
pub(crate) struct TokenizerFile<'a> {
    pub(super) normalizer: Option<NormalizerWrapper>,
    pub(super) pre_tokenizer: Option<PreTokenizerWrapper>,
    post_processor: Option<PostProcessorWrapper>,
    /// `None` also if it is invalid: only a judge that is given token ids needs it.
    pub(super) decoder: Option<DecoderWrapper>,
    model: &'a RawValue,
    /// The added tokens with their ids, in the order of the file.
    pub(crate) added_tokens: Vec<(u32, AddedToken)>,
    /// True if a part of the pipeline is byte-level.
    pub(crate) is_byte_level: bool,
    /// The first construct in its patterns that Hugging Face's regex engine interprets differently.
    pub(super) incompatible_regex: Option<String>,
}

/// The tokens that a post-processor adds to a text, with their ids.
#[derive(Default)]
pub(crate) struct PostProcessorTokens {
    pub(crate) prepended: Vec<(u32, String)>,
    pub(crate) appended: Vec<(u32, String)>,
}

/// The fields of tokenizer.json, before their contents are parsed.
#[derive(Deserialize)]
#[serde(expecting = "struct Parts")] // the name in errors
struct FileFields<'a> {
    version: Option<String>,
    #[serde(default)]
    added_tokens: Vec<AddedTokenEntry>,
    normalizer: Option<Value>,
    pre_tokenizer: Option<Value>,
    post_processor: Option<Value>,
    decoder: Option<Value>,
    #[serde(borrow)]
    model: &'a RawValue,
}

/// An entry of `added_tokens`.
#[derive(Deserialize)]
#[serde(expecting = "struct Listed")] // the name in errors
struct AddedTokenEntry {
    id: u32,
    #[serde(flatten)]
    token: AddedToken,
}

// === impl TokenizerFile ===

impl<'a> TokenizerFile<'a> {
    pub(crate) fn read(bytes: &'a [u8]) -> Result<Self, Error> {
        let fields: FileFields<'_> = serde_json::from_slice(bytes).map_err(invalid_file)?;
        if let Some(version) = fields.version.filter(|version| version != "1.0") {
            return Err(invalid_file(format!("unknown version {version:?}")));
        }
        if let Some(token) = fields.post_processor.as_ref().and_then(find_unlisted_token) {
            return Err(invalid_file(format!("the post-processor uses {token}, which its special_tokens do not list")));
        }

        let is_byte_level = [&fields.pre_tokenizer, &fields.post_processor, &fields.decoder]
            .into_iter()
            .flatten()
            .any(|part| part.to_string().contains("\"ByteLevel\""));
        let incompatible_regex =
            [&fields.normalizer, &fields.pre_tokenizer].into_iter().flatten().find_map(pattern::find_incompatibility);

        Ok(Self {
            normalizer: fields.normalizer.map(serde_json::from_value).transpose().map_err(invalid_file)?,
            pre_tokenizer: fields.pre_tokenizer.map(serde_json::from_value).transpose().map_err(invalid_file)?,
            post_processor: fields.post_processor.map(serde_json::from_value).transpose().map_err(invalid_file)?,
            decoder: fields.decoder.and_then(|decoder| serde_json::from_value(decoder).ok()),
            model: fields.model,
            added_tokens: fields.added_tokens.into_iter().map(|entry| (entry.id, entry.token)).collect(),
            is_byte_level,
            incompatible_regex,
        })
    }

    /// Parses the model with its vocabulary, which is nearly all of the file.
    pub(super) fn parse_model(&self) -> Result<ModelWrapper, Error> {
        let json = self.model.get();

        // the library's enum copies the whole vocabulary before it determines the type, so BPE is parsed directly
        let first_field: String = json.chars().take_while(|c| *c != ',').filter(|c| !c.is_whitespace()).collect();
        if first_field == r#"{"type":"BPE""# {
            serde_json::from_str::<BPE>(json).map(ModelWrapper::BPE).map_err(invalid_file)
        } else {
            serde_json::from_str(json).map_err(invalid_file)
        }
    }

    /// Returns the tokens that the post-processor adds to a text. It runs the post-processor on a sample instead of
    /// reading its definition, because there are five kinds.
    pub(crate) fn post_processor_tokens(&self) -> Result<PostProcessorTokens, Error> {
        let Some(post_processor) = &self.post_processor else { return Ok(PostProcessorTokens::default()) };
        let sample = Encoding::from_tokens(vec![Token::new(0, "a".to_owned(), (0, 1))], 0);
        let processed = post_processor.process(sample, None, true).map_err(invalid_file)?;

        let mask = processed.get_special_tokens_mask();
        let prepended = mask.iter().take_while(|flag| **flag == 1).count();
        let appended = mask.iter().rev().take_while(|flag| **flag == 1).count();

        let tokens: Vec<_> = processed.get_ids().iter().copied().zip(processed.get_tokens().iter().cloned()).collect();
        Ok(PostProcessorTokens {
            prepended: tokens[..prepended].to_vec(),
            appended: tokens[tokens.len() - appended..].to_vec(),
        })
    }

    /// Returns the ids and the types that the post-processor makes of a pair of texts, each of which is this one id.
    pub(crate) fn process_pair(&self, id: u32) -> Result<(Vec<u32>, Vec<u32>), Error> {
        let Some(post_processor) = &self.post_processor else { return Ok(Default::default()) };
        let text = |type_id| Encoding::from_tokens(vec![Token::new(id, "a".to_owned(), (0, 1))], type_id);
        let pair = post_processor.process(text(0), Some(text(1)), true).map_err(invalid_file)?;
        Ok((pair.get_ids().to_vec(), pair.get_type_ids().to_vec()))
    }
}

/// Creates an error of tokenizer.json.
pub(super) fn invalid_file(problem: impl Display) -> Error {
    Error::File { file: TOKENIZER_FILE, message: problem.to_string() }
}

/// Returns a special token that the template of a post-processor uses but does not list. The library would panic on it.
fn find_unlisted_token(post_processor: &Value) -> Option<&Value> {
    if let Some(special_tokens) = post_processor.get("special_tokens") {
        let pieces = ["single", "pair"].into_iter().filter_map(|name| post_processor.get(name)?.as_array()).flatten();
        let mut ids = pieces.filter_map(|piece| piece.get("SpecialToken")?.get("id"));
        return ids.find(|id| id.as_str().is_none_or(|id| special_tokens.get(id).is_none()));
    }
    post_processor.get("processors")?.as_array()?.iter().find_map(find_unlisted_token)
}
