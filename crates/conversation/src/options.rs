//! The options that change a conversation before a model reads it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{ItemError, ItemErrorKind, Part, Unread};

/// The treatment of system messages, reasoning and unread parts. An option that is not set has its default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MessageOptions {
    /// Treatment of a system message that the chat template refuses: refuse (the default), join or drop.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = SystemMessage::Join)]
    pub system_message: Option<SystemMessage>,
    /// Treatment of the assistant's reasoning: keep (the default) or drop.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = Reasoning::Drop)]
    pub reasoning: Option<Reasoning>,
    /// Treatment of a conversation with parts that do not reach the model: warn (the default) or refuse.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = UnreadAction::Refuse)]
    pub unread: Option<UnreadAction>,
}

/// The treatment of a system message that the chat template refuses. One that it shows is never changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum SystemMessage {
    /// The conversation is an error.
    #[default]
    Refuse,
    /// Its text and an empty line go before the text of the first user message.
    Join,
    /// It is removed.
    Drop,
}

/// The treatment of the assistant's reasoning, in `<think>` blocks and in `reasoning_content`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Reasoning {
    /// The template gets it, and decides what the model reads.
    #[default]
    Keep,
    /// It is removed from all messages of the assistant.
    Drop,
}

/// The treatment of a conversation with parts that do not reach the model.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum UnreadAction {
    /// It is scored, and its result names the parts.
    #[default]
    Warn,
    /// It is an error.
    Refuse,
}

/// The side of a conversation that is truncated if it is too long.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Truncate {
    /// None: a conversation that is too long is an error.
    #[default]
    None,
    /// Removes the oldest tokens but keeps the BOS token.
    Left,
    /// Removes the newest tokens.
    Right,
}

// === impl MessageOptions ===

impl MessageOptions {
    /// Takes the options that are not set from `defaults`.
    #[must_use]
    pub fn or(self, defaults: Self) -> Self {
        Self {
            system_message: self.system_message.or(defaults.system_message),
            reasoning: self.reasoning.or(defaults.reasoning),
            unread: self.unread.or(defaults.unread),
        }
    }

    /// Returns the unread parts that a result names: all but those that these options ask to drop.
    ///
    /// # Errors
    /// If there are any, and these options refuse them.
    pub fn check_unread(self, mut unread: Unread) -> Result<Unread, ItemError> {
        if self.system_message == Some(SystemMessage::Drop) {
            unread = unread - Part::System.into();
        }
        if self.reasoning == Some(Reasoning::Drop) {
            unread = unread - Unread::from_iter([Part::Reasoning, Part::EarlierReasoning]);
        }

        if !unread.is_empty() && self.unread == Some(UnreadAction::Refuse) {
            return Err(ItemErrorKind::Unread(unread).into());
        }
        Ok(unread)
    }
}
