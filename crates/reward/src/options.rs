//! The options that change a reward. Every entrance reads them into this one type.

use std::collections::BTreeMap;

use conversation::{MessageOptions, Truncate};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::missing::MissingReward;

/// The options that change a reward. One that is not set has the gateway's default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct RewardOptions {
    /// Maximum number of tokens of a conversation. By default it is the model's context length, or less if the replicas
    /// have too little memory. With truncation, the default is at most one forward pass, usually 8192 tokens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_length: Option<usize>,
    /// Side at which a longer conversation is cut: `left` or `right`. By default it gets no score.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub truncation: Option<Truncate>,
    /// The way in which conversations are read.
    #[serde(flatten)]
    pub messages: MessageOptions,
    /// Normalizes scores with the mean and the standard deviation in the model's config.json.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub normalize: Option<bool>,
    /// Text of a token after which scores are also read, such as the one that ends a turn. They are returned as `steps`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step_token: Option<String>,
    /// Fallback reward for a response that the model cannot score, for example because it is too long. It
    /// is a number, or `lowest`: the lowest reward of the rubric, or else of the group or the call. The result has it
    /// in `substitute`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", extend("type" = ["number", "string", "null"]))]
    pub missing: Option<MissingReward>,
}

/// An option that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{option}: {reason}")]
pub struct OptionError {
    /// The name of the option.
    pub option: String,
    /// The problem, and its remedy.
    pub reason: String,
}

// === impl RewardOptions ===

impl RewardOptions {
    /// Takes the options that are not set from `defaults`.
    #[must_use]
    pub fn or(self, defaults: &Self) -> Self {
        Self {
            max_length: self.max_length.or(defaults.max_length),
            truncation: self.truncation.or(defaults.truncation),
            messages: self.messages.or(defaults.messages),
            normalize: self.normalize.or(defaults.normalize),
            step_token: self.step_token.or_else(|| defaults.step_token.clone()),
            missing: self.missing.or(defaults.missing),
        }
    }

    /// Sets the remaining options to their built-in values, as far as those do not depend on the model.
    #[must_use]
    pub fn or_built_in(self) -> Self {
        self.or(&Self {
            max_length: None,
            truncation: Some(Truncate::None),
            messages: MessageOptions::built_in(),
            normalize: Some(false),
            step_token: None,
            missing: Some(MissingReward::Raise),
        })
    }

    /// Checks that these options of a call change none of the [entries](Self::entries) that a reward's file sets.
    ///
    /// # Errors
    /// With the first one that they would change.
    pub fn check_keeps(&self, reward: &str, fixed: &BTreeMap<String, String>) -> Result<(), OptionError> {
        for (option, wanted) in self.entries() {
            if let Some(value) = fixed.get(&option)
                && *value != wanted
            {
                let reason = format!(
                    "the reward {reward} sets it to {value}, so it cannot be {wanted}: leave it out, or edit the reward's file"
                );
                return Err(OptionError { option, reason });
            }
        }
        Ok(())
    }

    /// True if long conversations are truncated.
    pub fn truncates(&self) -> bool {
        self.truncation.unwrap_or_default() != Truncate::None
    }

    /// Returns the options that are set, by name, with their values as a URL has them.
    pub fn entries(&self) -> BTreeMap<String, String> {
        let Ok(Value::Object(fields)) = serde_json::to_value(self) else { return BTreeMap::new() };
        let to_text = |value: Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        fields.into_iter().map(|(name, value)| (name, to_text(value))).collect()
    }
}

impl From<MessageOptions> for RewardOptions {
    fn from(messages: MessageOptions) -> Self {
        Self { messages, ..Self::default() }
    }
}

// === impl OptionError ===

impl OptionError {
    /// Creates the error of the option with this name.
    pub fn new(option: &str, reason: impl ToString) -> Self {
        Self { option: option.to_owned(), reason: reason.to_string() }
    }
}
