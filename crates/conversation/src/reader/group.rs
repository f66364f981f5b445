//! The responses to one prompt, and the inputs that they form.

use serde_json::Value;

use super::block::read_text;
use super::comparison::plain_text;
use super::messages::{is_message, read_assistant_blocks};
use super::row_prompt::{RowPrompt, parse_conversation};
use crate::{Content, Input, ItemError, ItemErrorKind, Message};

/// A response to a prompt.
pub(super) enum GroupResponse {
    /// The content of one assistant message.
    Text(String),
    /// The whole conversation, for a response with tool calls or other fields.
    Conversation(Vec<Message>),
}

// === impl GroupResponse ===

impl GroupResponse {
    /// Parses a text, a list of blocks, a message, a list of messages, or a chat completion with one choice.
    pub(super) fn parse(
        path: &str,
        mut value: Value,
        prompt: &Result<RowPrompt, ItemError>,
    ) -> Result<Self, ItemError> {
        if value["choices"][1].is_null() && is_message(&value["choices"][0]["message"]) {
            value = value["choices"][0]["message"].take();
        }

        let prompt = prompt.as_ref().map_err(Clone::clone);
        if is_message(&value) || value.as_array().is_some_and(|list| list.iter().any(is_message)) {
            let prompt = prompt?;
            let conversation = parse_conversation(path, value, Some(prompt))?;
            let text = conversation.strip_prefix(prompt.messages.as_slice()).and_then(plain_text);
            return Ok(text.map_or(Self::Conversation(conversation), Self::Text));
        }

        let text = match value {
            Value::String(text) => text,
            Value::Array(blocks) if blocks.is_empty() => {
                return Err(ItemErrorKind::NotText("an empty list".to_owned()).at(path));
            }
            Value::Array(blocks) => {
                let turns = read_assistant_blocks(path, &blocks)?;
                let Some(text) = plain_text(&turns) else {
                    return Ok(Self::Conversation([&prompt?.messages[..], &turns].concat()));
                };
                text
            }
            other => read_text(path, &other)?,
        };

        let prompt = prompt?;
        if prompt.keeps_end_of(&text) {
            return parse_conversation(path, text.into(), Some(prompt)).map(Self::Conversation);
        }
        match prompt.episode(&text) {
            Some(episode) => Ok(Self::Conversation(episode)),
            None => Ok(Self::Text(prompt.response_content(text))),
        }
    }
}

/// Returns the inputs for the responses to a prompt, in order. Adjacent texts form a group.
pub(super) fn group_inputs(prompt: &[Message], responses: Vec<GroupResponse>) -> Vec<Input> {
    let mut inputs: Vec<Input> = Vec::new();
    for response in responses {
        match (response, inputs.last_mut().map(|input| &mut input.content)) {
            (GroupResponse::Text(text), Some(Content::Group { responses, .. })) => responses.push(text),
            (GroupResponse::Text(text), _) => {
                inputs.push(Input::group(prompt.to_vec(), vec![text]));
            }
            (GroupResponse::Conversation(messages), _) => inputs.push(Input::messages(messages)),
        }
    }
    inputs
}
