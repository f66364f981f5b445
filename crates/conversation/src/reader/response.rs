//! The forms in which a row gives a response.

use serde_json::Value;

use super::block::read_text;
use super::column::row_error;
use super::messages::{is_message, read_assistant_blocks};
use crate::{ItemError, ItemErrorKind, Message, Role};

/// A response to a prompt.
#[derive(Clone)]
pub(super) enum Response {
    /// One message without other fields, so that it can be part of a group.
    Plain(PlainResponse),
    /// The whole conversation, for a response with tool calls, other fields or several messages.
    Conversation(Vec<Message>),
}

/// A response that has only text.
#[derive(Clone)]
pub(super) enum PlainResponse {
    /// The text as the policy has generated it.
    Generated(String),
    /// The content of a message. It has no end token to remove, and is never split into turns.
    Content(String),
}

impl Response {
    pub(super) fn generated(text: String) -> Self {
        Self::Plain(PlainResponse::Generated(text))
    }

    /// Parses a text, a list of blocks, a message, a list of messages, or a chat completion with one choice.
    pub(super) fn parse(path: &str, mut value: Value, prompt: &[Message]) -> Result<Self, ItemError> {
        if value["choices"][1].is_null() && is_message(&value["choices"][0]["message"]) {
            value = value["choices"][0]["message"].take();
        }
        if is_message(&value) || value.as_array().is_some_and(|list| list.iter().any(is_message)) {
            return Self::from_messages(path, value, prompt);
        }

        match value {
            Value::String(text) => Ok(Self::generated(text)),
            Value::Array(blocks) if blocks.is_empty() => {
                Err(ItemErrorKind::NotText("an empty list".to_owned()).at(path))
            }
            Value::Array(texts) if texts.iter().all(Value::is_string) => {
                let found = "a list of texts: pass several as `responses`, each as one text";
                Err(ItemErrorKind::NotText(found.to_owned()).at(path))
            }
            Value::Array(blocks) => Ok(Self::from_turns(prompt, &read_assistant_blocks(path, &blocks)?)),
            other => read_text(path, &other).map(Self::generated),
        }
    }

    /// Parses a message, or messages that follow or include the prompt.
    pub(super) fn from_messages(path: &str, value: Value, prompt: &[Message]) -> Result<Self, ItemError> {
        let list = if is_message(&value) { Value::Array(vec![value]) } else { value };
        let messages = Message::list_from_json(path, list)?;

        if messages[0].role() == Role::Assistant {
            return Ok(Self::from_turns(prompt, &messages));
        }
        if let Some(turns) = messages.strip_prefix(prompt) {
            return Ok(Self::from_turns(prompt, turns));
        }
        if messages.windows(prompt.len()).any(|window| window == prompt) {
            return Ok(Self::Conversation(messages));
        }
        Err(row_error(format!("{path} is a conversation that does not contain the row's prompt")))
    }

    fn from_turns(prompt: &[Message], turns: &[Message]) -> Self {
        match plain_text(turns) {
            Some(text) => Self::Plain(PlainResponse::Content(text)),
            None => Self::Conversation([prompt, turns].concat()),
        }
    }
}

/// Returns the text of a response that is one assistant message without other fields.
pub(super) fn plain_text(response: &[Message]) -> Option<String> {
    let [message] = response else { return None };
    let is_plain = message.role() == Role::Assistant && message.parts().is_none() && message.fields().len() == 2;
    is_plain.then(|| message.text().to_owned())
}
