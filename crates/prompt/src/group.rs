//! The responses to one prompt, and the inputs that they form.

use serde_json::Value;

use crate::comparison::plain_text;
use crate::input::join_text_parts;
use crate::row_prompt::{RowPrompt, parse_conversation};
use crate::{Input, ItemError, Message};

/// A response to a prompt.
pub(crate) enum GroupResponse {
    /// The content of one assistant message.
    Text(String),
    /// The whole conversation, for a response with tool calls or other fields.
    Conversation(Vec<Message>),
}

// === impl GroupResponse ===

impl GroupResponse {
    /// Parses a text, a list of text parts, or a list of messages.
    pub(crate) fn parse(path: &str, value: Value, prompt: &Result<RowPrompt, ItemError>) -> Result<Self, ItemError> {
        let is_messages = value.get(0).is_some_and(|first| first.get("role").is_some());
        let text = match value {
            Value::String(text) => text,
            parts if !is_messages => join_text_parts(path, &parts)?,
            messages => {
                let prompt = prompt.as_ref().map_err(Clone::clone)?;
                let conversation = parse_conversation(path, messages, Some(prompt))?;
                let text = conversation.strip_prefix(prompt.messages.as_slice()).and_then(plain_text);
                return Ok(text.map_or(Self::Conversation(conversation), Self::Text));
            }
        };
        Ok(Self::Text(prompt.as_ref().map_err(Clone::clone)?.response_content(text)))
    }
}

/// Returns the inputs for the responses to a prompt, in order. Adjacent texts form a group.
pub(crate) fn group_inputs(prompt: &[Message], responses: Vec<GroupResponse>) -> Vec<Input> {
    let mut inputs = Vec::new();
    for response in responses {
        match (response, inputs.last_mut()) {
            (GroupResponse::Text(text), Some(Input::Group { responses, .. })) => responses.push(text),
            (GroupResponse::Text(text), _) => {
                inputs.push(Input::Group { prompt: prompt.to_vec(), responses: vec![text] });
            }
            (GroupResponse::Conversation(messages), _) => inputs.push(Input::Messages(messages)),
        }
    }
    inputs
}
