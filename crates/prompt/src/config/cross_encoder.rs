//! Reads the settings that sentence-transformers saves with a `CrossEncoder`. Each setting of its input is used, known to
//! have no effect, or refused.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{MODEL_CONFIG_FILE, TOKENIZER_CONFIG_FILE, invalid_file, is_empty_collection, parse_object};
use crate::{Error, SavedActivation};

const MODEL_FILE: &str = "config_sentence_transformers.json";
const TRANSFORMER_FILE: &str = "sentence_bert_config.json";

/// Settings that do not change the tokens of a pair. The two lengths are for models that embed single texts.
const WITHOUT_EFFECT: [&str; 9] = [
    "document_length", "module_output_name", "pad_to_multiple_of", "padding", "query_length", "return_attention_mask",
    "return_tensors", "transformer_task", "unpad_inputs",
];
/// Arguments of `apply_chat_template` that are not variables of the template.
const TEMPLATE_ARGUMENTS: [&str; 4] = ["chat_template", "continue_final_message", "tokenizer_kwargs", "truncation"];

/// The contents of the files that sentence-transformers has saved with a cross-encoder. Old versions save neither.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CrossEncoderSources {
    /// config_sentence_transformers.json.
    pub model_settings: Option<Vec<u8>>,
    /// sentence_bert_config.json.
    pub transformer_settings: Option<Vec<u8>>,
    /// True if the user has replaced the chat template.
    pub has_other_template: bool,
}

/// The saved settings of a cross-encoder.
#[derive(Debug, Clone, Default)]
pub(crate) struct CrossEncoderSettings {
    /// The default prompt: the start of each query, or the system message for a chat template.
    pub(crate) prompt: Option<String>,
    /// The limit on the tokens of a pair, if it is below that of the model.
    pub(crate) max_length: Option<usize>,
    /// True if the model was saved for plain texts, so that a chat template among its files is not used.
    pub(crate) ignores_template: bool,
    pub(crate) has_other_template: bool,
    pub(crate) content_format: Option<ContentFormat>,
    pub(crate) template_variables: Map<String, Value>,
    /// True if truncation may remove the tokens that the template writes after the document.
    pub(crate) truncates_suffix: bool,
    pub(crate) activation: Option<SavedActivation>,
}

/// The form in which a template gets the content of messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ContentFormat {
    /// A string.
    Flat,
    /// A list with one part.
    Structured,
}

/// `processing_kwargs`, without those for images and sound.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ProcessingArguments {
    common: Map<String, Value>,
    text: Map<String, Value>,
    chat_template: Map<String, Value>,
}

// === impl CrossEncoderSettings ===

impl CrossEncoderSettings {
    /// Reads the files. `tokenizer_limit` is `model_max_length` of tokenizer_config.json.
    pub(super) fn read(
        sources: &CrossEncoderSources,
        model_config: Option<&[u8]>,
        tokenizer_limit: Option<&Value>,
        model_limit: usize,
    ) -> Result<Self, Error> {
        let mut fields = parse_object(TRANSFORMER_FILE, sources.transformer_settings.as_deref())?;
        let modalities: Value = take(&mut fields, "modality_config")?.unwrap_or_default();
        let is_for_texts = sources.transformer_settings.is_some() && modalities["message"].is_null();
        let ProcessingArguments { mut common, mut text, mut chat_template } =
            take(&mut fields, "processing_kwargs")?.unwrap_or_default();

        let common_limit = take_limit(&mut common)?;
        let text_limit = take_limit(&mut text)?;
        let template_limit = take_limit(&mut chat_template)?;
        let call_limit =
            if is_for_texts { common_limit.or(text_limit) } else { template_limit.or(text_limit).or(common_limit) };
        let limit = call_limit.or(take(&mut fields, "max_seq_length")?).or(parse_tokenizer_limit(tokenizer_limit)?);

        let truncates_suffix = take(&mut chat_template, "restore_suffix")? == Some(false);
        fields.retain(|_, value| *value != false);
        refuse_remaining(fields.iter().chain(&common).chain(&text))?;
        refuse_remaining(chat_template.iter().filter(|(name, _)| TEMPLATE_ARGUMENTS.contains(&name.as_str())))?;

        let settings = Value::Object(parse_object(MODEL_FILE, sources.model_settings.as_deref())?);
        let config = Value::Object(parse_object(MODEL_CONFIG_FILE, model_config)?);
        Ok(Self {
            activation: SavedActivation::read(&settings, &config),
            prompt: read_default_prompt(&settings)?,
            max_length: limit.filter(|limit| *limit < model_limit),
            ignores_template: is_for_texts && !sources.has_other_template,
            has_other_template: sources.has_other_template,
            // "auto" leaves it to the template
            content_format: ContentFormat::deserialize(&modalities["message"]["format"]).ok(),
            template_variables: chat_template,
            truncates_suffix,
        })
    }
}

fn read_default_prompt(settings: &Value) -> Result<Option<String>, Error> {
    let name = &settings["default_prompt_name"];
    if name.is_null() {
        return Ok(None);
    }

    match name.as_str().and_then(|name| settings["prompts"].get(name)) {
        Some(Value::String(prompt)) if !prompt.is_empty() => Ok(Some(prompt.clone())),
        Some(Value::String(_) | Value::Null) => Ok(None),
        _ => Err(invalid_file(MODEL_FILE, format!("default_prompt_name is {name}, but prompts has no such text"))),
    }
}

/// Parses `model_max_length`. transformers writes 1e30 for no limit.
fn parse_tokenizer_limit(limit: Option<&Value>) -> Result<Option<usize>, Error> {
    match limit.map(Value::as_f64) {
        None => Ok(None),
        Some(Some(limit)) if limit >= 1.0 => Ok(Some(limit as usize)),
        Some(_) => Err(invalid_file(TOKENIZER_CONFIG_FILE, "model_max_length is not a positive number")),
    }
}

/// Takes `max_length` out of the arguments of a tokenizer, and the arguments that state what is done anyway.
fn take_limit(arguments: &mut Map<String, Value>) -> Result<Option<usize>, Error> {
    arguments.retain(|name, value| match name.as_str() {
        "truncation" => !(value.is_boolean() || *value == "longest_first" || *value == "do_not_truncate"),
        "continue_final_message" => *value != false,
        _ => true,
    });
    take(arguments, "max_length")
}

fn take<T: DeserializeOwned>(fields: &mut Map<String, Value>, name: &str) -> Result<Option<T>, Error> {
    serde_json::from_value(fields.shift_remove(name).unwrap_or_default())
        .map_err(|error| invalid_file(TRANSFORMER_FILE, format!("{name}: {error}")))
}

/// Refuses the settings that were not taken, unless they are empty or have no effect.
fn refuse_remaining<'a>(settings: impl Iterator<Item = (&'a String, &'a Value)>) -> Result<(), Error> {
    for (name, value) in settings {
        if !(value.is_null() || is_empty_collection(value) || WITHOUT_EFFECT.contains(&name.as_str())) {
            let message = format!(
                "{name} is {value}, which is not implemented, so scores could differ from those of \
                 sentence-transformers: remove it to score without it"
            );
            return Err(invalid_file(TRANSFORMER_FILE, message));
        }
    }
    Ok(())
}
