//! Converts options to and from gRPC, where zero, false and an empty text mean that an option is not set.

use std::str::FromStr;

use conversation::{MessageOptions, Policy, Reasoning, RubricLines, SystemMessage, Truncate, UnreadAction};
use proto::v1;
use serde_json::json;

use crate::options::{OptionError, RewardOptions};
use crate::request::RequestOptions;

/// The values of an option in the order of their numbers in the protocol, from 1.
struct WireEnum<T: 'static>(&'static [T]);

const SIDES: WireEnum<Truncate> = WireEnum(&[Truncate::None, Truncate::Left, Truncate::Right]);
const SYSTEM_MESSAGES: WireEnum<SystemMessage> =
    WireEnum(&[SystemMessage::Refuse, SystemMessage::Join, SystemMessage::Drop, SystemMessage::Omit]);
const REASONINGS: WireEnum<Reasoning> = WireEnum(&[Reasoning::Keep, Reasoning::Drop]);
const ACTIONS: WireEnum<UnreadAction> = WireEnum(&[UnreadAction::Warn, UnreadAction::Refuse]);
const RUBRIC_LINES: WireEnum<RubricLines> = WireEnum(&[RubricLines::Criteria, RubricLines::Text]);

impl RewardOptions {
    /// Returns `others` with these options in place of its own.
    pub fn to_wire(&self, others: v1::Options) -> v1::Options {
        let messages = self.messages;
        v1::Options {
            max_length: u32::try_from(self.max_length.unwrap_or_default()).unwrap_or(u32::MAX),
            truncation: SIDES.encode(self.truncation),
            system_message: SYSTEM_MESSAGES.encode(messages.system_message),
            reasoning: REASONINGS.encode(messages.reasoning),
            unread: ACTIONS.encode(messages.unread),
            policy_format: messages.policy_format.map(String::from).unwrap_or_default(),
            strict_special_tokens: messages.is_strict(),
            guesses: ACTIONS.encode(messages.guesses),
            rubric_lines: RUBRIC_LINES.encode(messages.rubric_lines),
            normalize: self.normalize.unwrap_or_default(),
            step_token: self.step_token.clone().unwrap_or_default(),
            missing: self.missing.map(String::from).unwrap_or_default(),
            ..others
        }
    }

    /// Reads the options of a request.
    ///
    /// # Errors
    /// If a value is unknown.
    pub fn from_wire(wire: &v1::Options) -> Result<Self, OptionError> {
        Ok(Self {
            max_length: if_set(wire.max_length as usize),
            truncation: SIDES.decode("truncation", wire.truncation)?,
            messages: MessageOptions {
                system_message: SYSTEM_MESSAGES.decode("system_message", wire.system_message)?,
                reasoning: REASONINGS.decode("reasoning", wire.reasoning)?,
                unread: ACTIONS.decode("unread", wire.unread)?,
                policy_format: parse("policy_format", &wire.policy_format)?,
                strict_special_tokens: if_set(wire.strict_special_tokens),
                guesses: ACTIONS.decode("guesses", wire.guesses)?,
                rubric_lines: RUBRIC_LINES.decode("rubric_lines", wire.rubric_lines)?,
            },
            normalize: if_set(wire.normalize),
            step_token: if_set(wire.step_token.clone()),
            missing: parse("missing", &wire.missing)?,
        })
    }

    /// Returns the description of a model that has only these defaults.
    pub fn to_model(&self) -> v1::Model {
        let wire = self.to_wire(v1::Options::default());
        v1::Model {
            defaults: Some(wire.clone()),
            policy: self.messages.reading().format.policy().map(|policy| json!(policy).to_string()).unwrap_or_default(),
            // the API has these fields beside `defaults`, and a new option needs none
            system_message: wire.system_message,
            reasoning: wire.reasoning,
            unread: wire.unread,
            policy_format: wire.policy_format,
            strict_special_tokens: wire.strict_special_tokens,
            guesses: wire.guesses,
            rubric_lines: wire.rubric_lines,
            ..v1::Model::default()
        }
    }

    /// Reads the defaults in the description of a model, and registers their policy.
    ///
    /// # Errors
    /// If a value is unknown.
    pub fn from_model(model: &v1::Model) -> Result<Self, OptionError> {
        if !model.policy.is_empty() {
            serde_json::from_str::<Policy>(&model.policy)
                .map_err(|error| OptionError::new("policy", error))?
                .register();
        }
        Self::from_wire(&model.defaults.clone().unwrap_or_default())
    }
}

impl RequestOptions {
    /// Reads the options of a request.
    ///
    /// # Errors
    /// If a value is unknown.
    pub fn from_wire(wire: &v1::Options) -> Result<Self, OptionError> {
        Ok(Self {
            model: if_set(wire.model.clone()),
            reward: RewardOptions::from_wire(wire)?,
            step_positions: if_set(wire.step_positions.clone()),
            min_generation: if_set(wire.min_generation),
            generation: if_set(wire.generation),
            run: if_set(wire.run.clone()),
            token_texts: None,
        })
    }
}

impl<T: Copy + PartialEq> WireEnum<T> {
    fn encode(&self, option: Option<T>) -> i32 {
        (1..).zip(self.0).find(|(_, value)| Some(**value) == option).map_or(0, |(number, _)| number)
    }

    fn decode(&self, option: &str, number: i32) -> Result<Option<T>, OptionError> {
        match (1..).zip(self.0).find(|(known, _)| *known == number) {
            Some((_, value)) => Ok(Some(*value)),
            None if number == 0 => Ok(None),
            None => Err(OptionError::new(option, format!("unknown value {number}"))),
        }
    }
}

fn if_set<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

fn parse<T: FromStr<Err: ToString>>(option: &str, text: &str) -> Result<Option<T>, OptionError> {
    if_set(text).map(T::from_str).transpose().map_err(|error| OptionError::new(option, error))
}
