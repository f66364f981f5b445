//! Reads the files beside tokenizer.json. They determine the chat template, the named special tokens, the tokens that
//! Hugging Face adds to those of tokenizer.json, and other settings that affect token ids ([`fields`]).
//! generation_config.json and the files of processors affect none and are not read.

mod class;
mod cross_encoder;
mod fields;
mod model;
mod template;
mod tokens;

use std::collections::BTreeMap;

use architecture::{ReadRule, TrainerTemplate};
use jinja::Date;
use serde_json::{Map, Value};

pub(crate) use self::class::{ClassNames, ClassSettings, is_internlm2};
pub(crate) use self::cross_encoder::ContentFormat;
use self::cross_encoder::CrossEncoderSettings;
pub use self::cross_encoder::CrossEncoderSources;
use self::fields::ConfigFields;
use self::model::ModelFields;
pub use self::template::TemplateSource;
pub(crate) use self::template::TemplateText;
pub(crate) use self::tokens::ConfiguredTokens;
use self::tokens::SpecialTokens;
use crate::{EncoderInput, Error, Layout};

const TOKENIZER_CONFIG_FILE: &str = "tokenizer_config.json";
const CHAT_TEMPLATE_FILE: &str = "chat_template.jinja";
const SPECIAL_TOKENS_FILE: &str = "special_tokens_map.json";
const ADDED_TOKENS_FILE: &str = "added_tokens.json";
const MODEL_CONFIG_FILE: &str = "config.json";

/// The contents of a model's files, from which an encoder is created.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sources {
    /// tokenizer.json.
    pub tokenizer: Vec<u8>,
    /// True if that was converted from tokenizer.model. No class of transformers then replaces its pipeline.
    pub is_sentencepiece: bool,
    /// tokenizer_config.json, if it exists.
    pub tokenizer_config: Option<Vec<u8>>,
    /// chat_template.jinja, if it exists. It takes precedence over the template in tokenizer_config.json.
    pub chat_template: Option<Vec<u8>>,
    /// The template with which the model was trained, if its files have another. It takes precedence over them.
    pub trained_template: Option<&'static str>,
    /// `additional_chat_templates/tool_use.jinja`, if it exists. It is read only beside `chat_template`.
    pub tool_template: Option<Vec<u8>>,
    /// special_tokens_map.json, if it exists. It is read only if tokenizer_config.json has no `added_tokens_decoder`.
    pub special_tokens_map: Option<Vec<u8>>,
    /// added_tokens.json, if it exists. It is read only if tokenizer_config.json has no `added_tokens_decoder`.
    pub added_tokens: Option<Vec<u8>>,
    /// config.json, if it exists. It provides the names of the architecture and of the tokenizer's class, and the
    /// padding token.
    pub model_config: Option<Vec<u8>>,
    /// The files of sentence-transformers, if that has saved the model as a cross-encoder.
    pub cross_encoder: Option<CrossEncoderSources>,
    /// True if a template that is written for the roles `query` and `document` gets them. That of a judge does not.
    pub may_be_reranker: bool,
    /// The rule of the trainer that made the model.
    pub rule: ReadRule,
    /// True if the tokenizer's pad token takes precedence over that of config.json. It does for an adapter that brings
    /// a tokenizer, because config.json is that of its base.
    pub pads_by_tokenizer: bool,
    /// The tokens that start a response, if the reward head also reads the prompt; otherwise empty.
    pub response_start: Vec<u32>,
    /// Number of rows of the model's embedding. Higher ids are refused. `None` allows every id.
    pub vocab_size: Option<u32>,
    /// Number of tokens that the model reads. The saved limit of a cross-encoder counts only if it is lower.
    pub max_positions: usize,
    /// True if the model has embeddings for the types of tokens.
    pub reads_token_types: bool,
    /// The texts that an encoder model reads, if the user has chosen them.
    pub encoder_input: Option<EncoderInput>,
    /// True if TRL's `RewardTrainer` has saved the model.
    pub is_from_trl: bool,
    /// True if the model is an encoder model with several labels.
    pub has_several_labels: bool,
    /// The date that templates get as today's date.
    pub date: Date,
}

/// The settings of all files, merged.
pub(crate) struct Config {
    pub(crate) template: Option<TemplateText>,
    /// The template for conversations with tools, if that is another one.
    pub(crate) tool_template: Option<Result<TemplateText, Error>>,

    pub(crate) special_tokens: SpecialTokens,
    pub(crate) added_tokens: ConfiguredTokens,
    /// Tokens that strict mode treats like special tokens; `None` takes them from the template.
    pub(crate) control_tokens: Option<Vec<String>>,

    pub(crate) add_bos_token: Option<bool>,
    /// True if texts end with the EOS token. It counts only for a SentencePiece model, which has no post-processor.
    pub(crate) add_eos_token: bool,
    /// True if the text of special tokens is plain text everywhere, including the template.
    pub(crate) split_special_tokens: bool,
    /// True if special tokens inside messages are always plain text.
    pub(crate) sanitize_control_tokens: bool,

    pub(crate) class_names: ClassNames,
    pub(crate) class_settings: ClassSettings,

    pub(crate) model: ModelFields,
    pub(crate) cross_encoder: Option<CrossEncoderSettings>,
    pub(crate) may_be_reranker: bool,
    pub(crate) layout: Layout,
    pub(crate) rule: ReadRule,
    pads_by_tokenizer: bool,

    /// Warnings about unknown fields.
    pub(crate) warnings: Vec<String>,
}

/// The chat template of a model that is not served, with the tokens around it. Its tokenizer may be of any kind.
#[derive(Debug, Clone, Default)]
pub struct ChatFiles {
    /// The text of the template, if there is one.
    pub template: Option<String>,
    /// The text of the one that renders conversations with tools, if that is another.
    pub tool_template: Option<String>,
    /// The special tokens with a name, such as `eos_token`.
    pub named_tokens: BTreeMap<String, String>,
    /// The added tokens, by their ids.
    pub added_tokens: BTreeMap<u32, String>,
}

impl ChatFiles {
    /// Reads the files. tokenizer.json may be empty.
    ///
    /// # Errors
    /// If a file is damaged.
    pub fn read(sources: &Sources) -> Result<Self, Error> {
        #[derive(serde::Deserialize)]
        struct TokenizerFields {
            #[serde(default)]
            added_tokens: Vec<TokenEntry>,
        }
        #[derive(serde::Deserialize)]
        struct TokenEntry {
            id: u32,
            content: String,
        }

        let mut fields = ConfigFields::new(parse_object(TOKENIZER_CONFIG_FILE, sources.tokenizer_config.as_deref())?);
        let (special, ConfiguredTokens::Complete(added) | ConfiguredTokens::Legacy(added)) =
            take_tokens(&mut fields, sources)?;
        let template_field = fields.take("chat_template");
        let tool_template = TemplateText::for_tools(sources, template_field.as_ref()).transpose()?;
        let template = TemplateText::from_files(sources.chat_template.as_deref(), template_field)?;

        let mut added_tokens: BTreeMap<_, _> = added.into_iter().map(|(id, token)| (id, token.content)).collect();
        if !sources.tokenizer.is_empty() {
            let file: TokenizerFields = serde_json::from_slice(&sources.tokenizer)
                .map_err(|error| invalid_file("tokenizer.json", error.to_string()))?;
            added_tokens.extend(file.added_tokens.into_iter().map(|entry| (entry.id, entry.content)));
        }
        Ok(Self {
            template: template.map(|template| template.text),
            tool_template: tool_template.map(|template| template.text),
            named_tokens: special.named.into_iter().map(|(name, token)| (name, token.content)).collect(),
            added_tokens,
        })
    }
}

/// Returns the text of a model's chat template; `None` if it has none.
///
/// # Errors
/// If a file cannot be read.
pub fn chat_template(sources: &Sources) -> Result<Option<String>, Error> {
    Ok(Config::new(sources)?.template.map(|template| template.text))
}

/// Returns the limit on tokens that was saved with a cross-encoder, if it is below that of the model.
///
/// # Errors
/// If a file cannot be read, or has a setting that is not implemented.
pub fn saved_max_length(sources: &Sources) -> Result<Option<usize>, Error> {
    if sources.cross_encoder.is_none() {
        return Ok(None);
    }
    Ok(Config::new(sources)?.cross_encoder.and_then(|settings| settings.max_length))
}

// === impl Config ===

impl Config {
    pub(crate) fn new(sources: &Sources) -> Result<Self, Error> {
        let mut fields = ConfigFields::new(parse_object(TOKENIZER_CONFIG_FILE, sources.tokenizer_config.as_deref())?);
        fields.refuse_unsupported()?;

        let model = ModelFields::new(sources.model_config.as_deref())?;
        let class_names = ClassNames {
            tokenizer_class: fields.take_string("tokenizer_class")?,
            config_class: model.tokenizer_class.clone(),
            model_type: model.model_type.clone(),
        };
        let (special_tokens, added_tokens) = take_tokens(&mut fields, sources)?;

        let cross_encoder = match &sources.cross_encoder {
            Some(files) => Some(CrossEncoderSettings::read(
                files,
                sources.model_config.as_deref(),
                fields.take("model_max_length").as_ref(),
                sources.max_positions,
            )?),
            None => None,
        };
        let ignores_template = cross_encoder.as_ref().is_some_and(|settings| settings.ignores_template);

        let template_field = fields.take("chat_template");
        let tool_template = TemplateText::for_tools(sources, template_field.as_ref());
        let (layout, template) = match Layout::instead_of_template(sources.encoder_input) {
            Some(layout) => (layout, None),
            None if !ignores_template && let Some(own) = select_template(template_field, sources, &special_tokens)? => {
                (Layout::Template, Some(own))
            }
            None => (layout_without_template(sources, model.family.is_some()), None),
        };
        let template = template.or_else(|| TemplateText::of_layout(layout));
        let is_from_trainer = template.as_ref().is_some_and(|template| template.source.is_from_trainer());
        let is_replaced = is_from_trainer || layout.is_plain_text();

        Ok(Self {
            control_tokens: fields.take_strings("chat_control_tokens")?,
            add_bos_token: fields.take_bool("add_bos_token")?,
            add_eos_token: fields.take("add_eos_token").is_some_and(|flag| flag == true),
            split_special_tokens: fields.take_bool("split_special_tokens")?.unwrap_or(false),
            sanitize_control_tokens: fields.take_bool("sanitize_control_tokens")?.unwrap_or(false),
            class_settings: ClassSettings {
                add_prefix_space: fields.take_bool("add_prefix_space")?,
                legacy: fields.take_bool("legacy")?,
                pair: model.family.map(|_| fields.take_pair_settings()).transpose()?.unwrap_or_default(),
            },
            template,
            tool_template: if is_replaced { None } else { tool_template },
            special_tokens,
            added_tokens,
            class_names,
            model,
            cross_encoder,
            may_be_reranker: sources.may_be_reranker,
            layout,
            rule: sources.rule,
            pads_by_tokenizer: sources.pads_by_tokenizer,
            // last, because it reports the fields that were not taken
            warnings: fields.into_warnings(),
        })
    }

    /// Returns the text of the chat template; empty if there is none.
    pub(crate) fn template_text(&self) -> &str {
        self.template.as_ref().map_or("", |template| &template.text)
    }

    /// Returns the pad token of an adapter's tokenizer, which takes precedence over that of config.json.
    pub(crate) fn adapter_pad_token(&self) -> Option<&str> {
        self.special_tokens.get("pad_token").filter(|_| self.pads_by_tokenizer)
    }
}

/// Takes the special and the added tokens out of the fields. Without `added_tokens_decoder`, the two legacy files are
/// read too.
fn take_tokens(fields: &mut ConfigFields, sources: &Sources) -> Result<(SpecialTokens, ConfiguredTokens), Error> {
    let decoder = fields.take("added_tokens_decoder").as_ref().map(ConfiguredTokens::from_decoder).transpose()?;
    let extra_tokens = fields.take("extra_special_tokens").filter(|tokens| !is_empty_collection(tokens));
    let extra_tokens = extra_tokens.or(fields.take("additional_special_tokens"));
    if let Some(added_tokens) = decoder {
        return Ok((SpecialTokens::take_from(fields, extra_tokens.unwrap_or_default())?, added_tokens));
    }

    // special_tokens_map.json takes precedence over tokenizer_config.json, as in transformers
    let mut legacy_fields = parse_object(SPECIAL_TOKENS_FILE, sources.special_tokens_map.as_deref())?;
    let legacy_additional = legacy_fields.shift_remove("additional_special_tokens").filter(|_| extra_tokens.is_none());
    let legacy_extra = legacy_fields.shift_remove("extra_special_tokens").or(legacy_additional);
    let extra_tokens = merge_extra_tokens(extra_tokens, legacy_extra);
    fields.extend(legacy_fields);

    let special_tokens = SpecialTokens::take_from(fields, extra_tokens.unwrap_or_default())?;
    let added_tokens = ConfiguredTokens::from_legacy_file(sources.added_tokens.as_deref(), &special_tokens)?;
    Ok((special_tokens, added_tokens))
}

/// Returns the layout of a model whose files have no chat template.
fn layout_without_template(sources: &Sources, is_encoder_model: bool) -> Layout {
    let is_cross_encoder = sources.cross_encoder.is_some();
    if !is_encoder_model {
        return if is_cross_encoder { Layout::Pair } else { Layout::Template };
    }

    match sources.encoder_input {
        None if sources.is_from_trl => Layout::JoinedWithEos,
        None if sources.has_several_labels && !is_cross_encoder => Layout::ExplicitPair,
        _ => Layout::Pair,
    }
}

/// Returns the trainer's own template if the special tokens show which one it has used, and otherwise that of the
/// files.
fn select_template(
    field: Option<Value>,
    sources: &Sources,
    special_tokens: &SpecialTokens,
) -> Result<Option<TemplateText>, Error> {
    let from_files = TemplateText::from_files(sources.chat_template.as_deref(), field)?;

    let was_used = |template: &&TrainerTemplate| {
        let is_extra_token = |word| special_tokens.extra.iter().any(|token| token.content == word);
        special_tokens.get("eos_token") == Some(template.eos) && template.stop_word.is_none_or(is_extra_token)
    };
    let from_trainer = sources.rule.templates.iter().find(was_used).map(TemplateText::from_trainer);
    Ok(sources.trained_template.map(TemplateText::of_training).or(from_trainer).or(from_files))
}

fn is_empty_collection(value: &Value) -> bool {
    match value {
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
        _ => false,
    }
}

/// Merges the extra tokens of two files: lists are joined, otherwise the second file takes precedence.
fn merge_extra_tokens(first: Option<Value>, second: Option<Value>) -> Option<Value> {
    match (first, second) {
        (Some(Value::Array(mut first)), Some(Value::Array(second))) => {
            let new_tokens: Vec<_> = second.into_iter().filter(|token| !first.contains(token)).collect();
            first.extend(new_tokens);
            Some(Value::Array(first))
        }
        (first, second) => second.or(first),
    }
}

/// Parses a file with a JSON object; empty if the file is missing.
fn parse_object(file: &'static str, bytes: Option<&[u8]>) -> Result<Map<String, Value>, Error> {
    let Some(bytes) = bytes else { return Ok(Map::new()) };
    match serde_json::from_slice(bytes) {
        Ok(Value::Object(fields)) => Ok(fields),
        Ok(_) => Err(invalid_file(file, "not a JSON object")),
        Err(error) => Err(invalid_file(file, error.to_string())),
    }
}

fn parse_token_id(value: &Value) -> Option<u32> {
    value.as_u64().and_then(|id| u32::try_from(id).ok())
}

fn invalid_file(file: &'static str, message: impl Into<String>) -> Error {
    Error::File { file, message: message.into() }
}

/// Creates an error of tokenizer_config.json.
fn invalid_config(message: impl Into<String>) -> Error {
    invalid_file(TOKENIZER_CONFIG_FILE, message)
}

#[cfg(test)]
mod tests;
