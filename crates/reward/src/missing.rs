//! The option `missing`: the reward of a response that has no score.

use std::str::FromStr;

use conversation::Named;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The reward of a response that has no score for a [`FallbackReason`].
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

/// All reasons for which a response gets that reward. Their comments are the table in the manual.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FallbackReason {
    /// The prompt fits the accepted length, but the policy's own text after it does not, and `truncation` is not set.
    TooLong,
    /// The policy's last turn ends with reasoning, or it is empty and no tool call precedes it.
    NoAnswer,
    /// The reward model's template fails on a turn of the policy, such as a malformed tool call. It accepts a
    /// well-formed turn in the same place.
    BrokenTurn,
    /// An answer has an unmatched tag such as `</think>`, which hides text from the reward model. Only with `unread =
    /// "refuse"`.
    StrayTags,
    /// The response contains a special token that the options refuse, or that the tokenizer cannot encode as text.
    SpecialToken,
    /// The response marks no step for a process reward model.
    NoStep,
    /// After reading the response, a judge gives its labels too little probability.
    LowMass,
    /// After reading the response, a judge writes a critique without a verdict.
    NoVerdict,
    /// The prompt alone exceeds the accepted length, and `truncation` is not set. Under a reward file, a first question
    /// that does not fit is an error instead, except in a rendered text or an episode that ends with its environment.
    LongPrompt,
    /// An episode exceeds the accepted length only because of the environment's text, such as a tool's result, and
    /// `truncation` is not set.
    LongEnvironment,
    /// The reward model's template drops text of a well-formed turn, such as the text before a second `<think>` block.
    /// Only with `unread = "refuse"`.
    HiddenText,
    /// The reward model's template accepts one plain tool call in a turn, but not this conversation's calls, such as
    /// parallel ones, and the reward does not name its policy.
    UnsupportedCalls,
}

impl MissingReward {
    /// Returns the reward, if it is the same for all responses.
    pub fn number(self) -> Option<f32> {
        if let Self::Fixed(reward) = self { Some(reward) } else { None }
    }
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

impl FallbackReason {
    /// Returns the cause and the remedy of a failure that the policy cannot avoid; `None` if the response is at fault.
    pub fn advice(self) -> Option<&'static str> {
        Some(match self {
            Self::LongPrompt => "no response fits after this prompt: raise max_length, or set truncation to left",
            Self::LongEnvironment => {
                "the environment's text has caused that: raise max_length, or set truncation to left"
            }
            Self::HiddenText => "well-formed responses fail in this way too: do not train with unread=refuse",
            Self::UnsupportedCalls => {
                "the template accepts only one plain tool call in a turn: name the policy, or switch off parallel \
                 tool calls in the trainer"
            }
            _ => return None,
        })
    }
}

impl Named for FallbackReason {
    const NAMES: &[(Self, &str)] = &[
        (Self::TooLong, "too_long"),
        (Self::NoAnswer, "no_answer"),
        (Self::BrokenTurn, "broken_turn"),
        (Self::StrayTags, "stray_tags"),
        (Self::SpecialToken, "special_token"),
        (Self::NoStep, "no_step"),
        (Self::LowMass, "low_mass"),
        (Self::NoVerdict, "no_verdict"),
        (Self::LongPrompt, "long_prompt"),
        (Self::LongEnvironment, "long_environment"),
        (Self::HiddenText, "hidden_text"),
        (Self::UnsupportedCalls, "unsupported_calls"),
    ];
}
