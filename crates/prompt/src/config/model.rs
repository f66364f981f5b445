//! Reads the fields of config.json that affect tokenization and the token at which a score is read.

use architecture::Family;
use serde_json::Value;

use super::fields::ConfigFields;
use super::{MODEL_CONFIG_FILE, invalid_file, parse_object, parse_token_id};
use crate::Error;
use crate::normalization::Normalization;

/// The settings of config.json for text and tokens.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ModelFields {
    pub(crate) tokenizer_class: Option<String>,
    pub(crate) model_type: Option<String>,
    /// The family of an encoder model.
    pub(crate) family: Option<Family>,
    /// The padding token, which is skipped when a score is read.
    pub(crate) pad_token_id: Option<u32>,
    /// The token at which a reward model of InternLM2 reads the score, if its rule has one.
    pub(crate) reward_token_id: Option<u32>,
    /// The normalization of scores that OpenRLHF has measured.
    pub(crate) normalization: Option<Normalization>,
    /// The end-of-sequence tokens.
    pub(crate) eos_token_ids: Vec<u32>,
    /// True if the model was saved by transformers before version 5.
    pub(crate) is_before_transformers_5: bool,
}

/// The fields that are read from `text_config`, if the model has one.
const TEXT_CONFIG_FIELDS: [&str; 2] = ["eos_token_id", "pad_token_id"];
/// Default of `reward_token_id` in the configuration of InternLM2's reward models.
const INTERNLM2_REWARD_TOKEN: u32 = 92_527;

// === impl ModelFields ===

impl ModelFields {
    pub(super) fn new(file: Option<&[u8]>) -> Result<Self, Error> {
        let mut fields = ConfigFields::new(parse_object(MODEL_CONFIG_FILE, file)?);
        apply_text_config(&mut fields);
        let model_type = take_if_string(&mut fields, "model_type");

        Ok(Self {
            tokenizer_class: take_if_string(&mut fields, "tokenizer_class"),
            pad_token_id: take_pad_token_id(&mut fields, model_type.as_deref())?,
            reward_token_id: take_reward_token_id(&mut fields, model_type.as_deref())?,
            normalization: take_normalization(&mut fields),
            eos_token_ids: take_eos_token_ids(&mut fields),
            is_before_transformers_5: take_major_version(&mut fields).is_some_and(|major| major < 5),
            family: model_type.as_deref().and_then(Family::from_model_type),
            model_type,
        })
    }
}

/// Replaces the fields that transformers reads from the settings of the text model, if there are such settings.
fn apply_text_config(fields: &mut ConfigFields) {
    let Some(Value::Object(mut text_config)) = fields.take("text_config") else { return };

    for name in TEXT_CONFIG_FIELDS {
        fields.take(name);
    }
    text_config.retain(|name, _| TEXT_CONFIG_FIELDS.contains(&name.as_str()));
    fields.extend(text_config);
}

fn take_pad_token_id(fields: &mut ConfigFields, model_type: Option<&str>) -> Result<Option<u32>, Error> {
    // Gemma's configuration class sets a default for a missing field, but not for null
    let is_gemma = matches!(model_type, Some("gemma" | "gemma2" | "gemma3" | "gemma3_text"));
    if is_gemma && !fields.has("pad_token_id") {
        return Ok(Some(0));
    }

    match fields.take("pad_token_id") {
        None => Ok(None),
        // some models use -1, which is no token
        Some(id) if id.is_i64() || id.is_u64() => Ok(parse_token_id(&id)),
        Some(_) => Err(invalid_file(MODEL_CONFIG_FILE, "pad_token_id is neither null nor a token id")),
    }
}

/// Takes the reward token. Only InternLM2 has a default.
fn take_reward_token_id(fields: &mut ConfigFields, model_type: Option<&str>) -> Result<Option<u32>, Error> {
    let Some(id) = fields.take("reward_token_id") else {
        return Ok((model_type == Some("internlm2")).then_some(INTERNLM2_REWARD_TOKEN));
    };
    let invalid = || invalid_file(MODEL_CONFIG_FILE, format!("reward_token_id is {id}, which is not a token id"));
    parse_token_id(&id).map(Some).ok_or_else(invalid)
}

fn take_normalization(fields: &mut ConfigFields) -> Option<Normalization> {
    let mean = fields.take("mean")?.as_f64()?;
    let deviation = fields.take("std")?.as_f64()?;
    Normalization::new(mean, deviation)
}

/// Takes `eos_token_id`, which is one id or a list.
fn take_eos_token_ids(fields: &mut ConfigFields) -> Vec<u32> {
    match fields.take("eos_token_id") {
        Some(Value::Array(ids)) => ids.iter().filter_map(parse_token_id).collect(),
        id => id.iter().filter_map(parse_token_id).collect(),
    }
}

/// Takes the major version of the transformers that saved the model.
fn take_major_version(fields: &mut ConfigFields) -> Option<u32> {
    take_if_string(fields, "transformers_version")?.split('.').next()?.parse().ok()
}

/// Takes a field, and ignores its value unless it is a string.
fn take_if_string(fields: &mut ConfigFields, name: &str) -> Option<String> {
    fields.take(name)?.as_str().map(str::to_owned)
}
