//! The option `missing`: the reward of a response that has no score.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The reward of a response that is itself the reason why it has no score.
#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize, Serialize)]
#[serde(try_from = "Value", into = "String")]
pub enum MissingReward {
    /// It gets none, so the request of a trainer fails.
    #[default]
    Raise,
    /// The lowest reward of its rubric, or else the lowest score of its group.
    Lowest,
    /// This finite number.
    Fixed(f32),
}

// the number is never NaN
impl Eq for MissingReward {}

impl FromStr for MissingReward {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match (text, text.parse::<f32>()) {
            ("raise", _) => Ok(Self::Raise),
            ("lowest", _) => Ok(Self::Lowest),
            (_, Ok(reward)) if reward.is_finite() => Ok(Self::Fixed(reward)),
            _ => Err("expected raise, lowest or a finite number"),
        }
    }
}

impl TryFrom<Value> for MissingReward {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        match value {
            Value::String(text) => text.parse(),
            other => other.to_string().parse(),
        }
    }
}

impl From<MissingReward> for String {
    fn from(missing: MissingReward) -> Self {
        match missing {
            MissingReward::Raise => "raise".to_owned(),
            MissingReward::Lowest => "lowest".to_owned(),
            MissingReward::Fixed(reward) => reward.to_string(),
        }
    }
}
