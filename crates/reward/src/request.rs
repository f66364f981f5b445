//! The options of a call, as a body, a URL and gRPC have them.

use std::sync::LazyLock;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::options::{OptionError, RewardOptions};

/// The options of a call.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(deny_unknown_fields)]
pub struct RequestOptions {
    /// Name of the model or the reward. Not required if only one is served.
    pub model: Option<String>,
    /// The options that change the reward.
    #[serde(flatten)]
    pub reward: RewardOptions,
    /// Numbers of tokens after which scores are also read.
    pub step_positions: Option<Vec<u32>>,
    /// Waits until the served weights have this generation or a later one.
    pub min_generation: Option<u64>,
    /// Scores with the weights of this generation, whether or not they are served. With API keys, this needs the
    /// permission `manages_models`.
    pub generation: Option<u64>,
    /// Name of a training run within the caller's tenant. Curves, warnings and samples follow it.
    pub run: Option<String>,
    /// Makes `tokenize` also return the text of each token.
    pub token_texts: Option<bool>,
}

impl RequestOptions {
    /// Returns the names of all options.
    pub fn names() -> &'static [String] {
        static NAMES: LazyLock<Vec<String>> = LazyLock::new(|| {
            let schema = schemars::schema_for!(RequestOptions).to_value();
            schema["properties"].as_object().into_iter().flat_map(Map::keys).cloned().collect()
        });
        &NAMES
    }

    /// Reads one option. In a flattened struct, serde neither names an invalid field nor refuses an unknown one.
    ///
    /// # Errors
    /// If the name is unknown, or the value invalid.
    pub fn parse(name: &str, value: Value) -> Result<Self, OptionError> {
        if !Self::names().iter().any(|known| known == name) {
            let expected = Self::names().join("`, `");
            return Err(OptionError::new(name, format!("unknown field `{name}`, expected one of `{expected}`")));
        }
        Self::deserialize(Value::from_iter([(name, value)])).map_err(|error| OptionError::new(name, error))
    }

    /// Reads one option of a URL. Its value is a text, or else JSON such as `true`, `7` or `[4,9]`.
    ///
    /// # Errors
    /// Those of [`Self::parse`].
    pub fn parse_text(name: &str, text: &str) -> Result<Self, OptionError> {
        Self::parse(name, text.into()).or_else(|error| match serde_json::from_str(text) {
            Ok(Value::Null) | Err(_) => Err(error),
            Ok(value) => Self::parse(name, value).or(Err(error)),
        })
    }

    /// Takes the options that are not set from `others`.
    #[must_use]
    pub fn or(self, others: Self) -> Self {
        Self {
            model: self.model.or(others.model),
            reward: self.reward.or(&others.reward),
            step_positions: self.step_positions.or(others.step_positions),
            min_generation: self.min_generation.or(others.min_generation),
            generation: self.generation.or(others.generation),
            run: self.run.or(others.run),
            token_texts: self.token_texts.or(others.token_texts),
        }
    }
}
