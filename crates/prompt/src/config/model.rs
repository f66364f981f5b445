//! Reads the fields of config.json that affect tokenization and the token at which a score is read.

use serde_json::Value;

use super::fields::ConfigFields;
use super::{MODEL, bad, object};
use crate::Error;
use crate::normalization::Normalization;

/// The settings of config.json for text and tokens.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ModelFields {
    pub(crate) tokenizer_class: Option<String>,
    pub(crate) model_type: Option<String>,
    /// The padding token, which is skipped when a score is read.
    pub(crate) pad_token_id: Option<u32>,
    /// The token at which a reward model of InternLM2 reads the score, if its rule has one.
    pub(crate) reward_token_id: Option<u32>,
    /// The normalization of scores that OpenRLHF has measured.
    pub(crate) normalization: Option<Normalization>,
    /// The end-of-sequence tokens.
    pub(crate) eos_token_ids: Vec<u32>,
    /// True if the model was saved by transformers before version 5.
    pub(crate) is_older: bool,
}

/// Fields of a text model in `text_config`.
const TEXT_FIELDS: [&str; 2] = ["eos_token_id", "pad_token_id"];
/// Default of `reward_token_id` in the configuration of InternLM2's reward models.
const INTERNLM2_REWARD_TOKEN: u32 = 92_527;

// === impl ModelFields ===

impl ModelFields {
    pub(super) fn new(file: Option<&[u8]>) -> Result<Self, Error> {
        let mut fields = ConfigFields::new(object(MODEL, file)?);
        let text = |value: Option<Value>| value.and_then(|value| value.as_str().map(str::to_owned));
        let model_type = text(fields.take("model_type"));
        // transformers reads these fields in the settings of the text model, if there are any
        if let Some(Value::Object(text_config)) = fields.take("text_config") {
            TEXT_FIELDS.iter().for_each(|name| drop(fields.take(name)));
            fields.extend(text_config.into_iter().filter(|(name, _)| TEXT_FIELDS.contains(&name.as_str())).collect());
        }
        // the configuration's class sets a default for a missing field, but not for null
        let is_gemma = matches!(model_type.as_deref(), Some("gemma2" | "gemma3" | "gemma3_text"));
        let usual = (is_gemma && !fields.has("pad_token_id")).then_some(0);
        let pad_token_id = match fields.take("pad_token_id") {
            None => usual,
            // some models use -1, which is no token
            Some(id) if id.is_i64() || id.is_u64() => token_id(&id),
            Some(_) => return Err(bad(MODEL, "pad_token_id is neither null nor a token id".to_owned())),
        };
        let reward_token_id = reward_token_id(&mut fields, model_type.as_deref())?;
        let mut number = |name| fields.take(name).and_then(|value| value.as_f64());
        let normalization = number("mean").zip(number("std")).and_then(|(mean, std)| Normalization::new(mean, std));
        let eos_token_ids = match fields.take("eos_token_id") {
            Some(Value::Array(ids)) => ids.iter().filter_map(token_id).collect(),
            id => id.iter().filter_map(token_id).collect(),
        };
        let version = text(fields.take("transformers_version")).unwrap_or_default();
        let major = version.split('.').next().and_then(|major| major.parse::<u32>().ok());
        Ok(Self {
            tokenizer_class: text(fields.take("tokenizer_class")),
            model_type,
            pad_token_id,
            reward_token_id,
            normalization,
            eos_token_ids,
            is_older: major.is_some_and(|major| major < 5),
        })
    }
}

/// Takes the reward token. Only InternLM2 has a default.
fn reward_token_id(fields: &mut ConfigFields, model_type: Option<&str>) -> Result<Option<u32>, Error> {
    match fields.take("reward_token_id") {
        None => Ok((model_type == Some("internlm2")).then_some(INTERNLM2_REWARD_TOKEN)),
        Some(id) => {
            let wrong = || bad(MODEL, format!("reward_token_id is {id}, which is not a token id"));
            token_id(&id).map(Some).ok_or_else(wrong)
        }
    }
}

fn token_id(value: &Value) -> Option<u32> {
    value.as_u64().and_then(|id| u32::try_from(id).ok())
}
