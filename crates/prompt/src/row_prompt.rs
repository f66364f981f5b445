//! The prompt of a row, and the conversation that it forms with a response.

use serde_json::Value;

use crate::column::row_error;
use crate::rendered::{parse_rendered_prompt, strip_turn_end};
use crate::{ItemError, Message, Role};

/// The prompt of a row.
pub(crate) struct RowPrompt {
    pub(crate) messages: Vec<Message>,
    /// For a prompt that was rendered, the text with which it begins the assistant's turn, such as `<think>`.
    prefill: Option<String>,
}

// === impl RowPrompt ===

impl RowPrompt {
    /// Parses a list of messages, the text of one user message, or a text that a chat template has rendered.
    pub(crate) fn parse(column: &str, value: Value) -> Result<Self, ItemError> {
        let Value::String(text) = value else {
            return Ok(Self { messages: Message::list_from_json(column, value)?, prefill: None });
        };

        let rendered = parse_rendered_prompt(&text).map_err(|error| {
            row_error(format!(
                "{column} is already rendered by a chat template, and {error}; give it as a list of messages, or give \
                 the whole conversation as text"
            ))
        })?;
        let Some(mut messages) = rendered else {
            return Ok(Self { messages: vec![Message::new(Role::User, text)], prefill: None });
        };

        let open_turn = messages.pop_if(|last| last.role() == Role::Assistant);
        let prefill = open_turn.as_ref().map(Message::text);
        Ok(Self { messages, prefill: Some(prefill.unwrap_or_default().to_owned()) })
    }

    pub(crate) fn was_rendered(&self) -> bool {
        self.prefill.is_some()
    }

    /// Returns the content of the assistant's message for a response that is text.
    pub(crate) fn response_content(&self, response: String) -> String {
        match &self.prefill {
            Some(prefill) => [prefill, strip_turn_end(&response)].concat(),
            None => response,
        }
    }
}

/// Parses a response: a text, or messages that follow or include the prompt. Returns the whole conversation.
pub(crate) fn parse_conversation(
    path: &str,
    response: Value,
    prompt: Option<&RowPrompt>,
) -> Result<Vec<Message>, ItemError> {
    if let Value::String(text) = response {
        let prompt = prompt.ok_or_else(|| row_error(format!("{path} is text, but the row has no prompt")))?;
        let response = Message::new(Role::Assistant, prompt.response_content(text));
        return Ok([&prompt.messages[..], &[response]].concat());
    }

    let messages = Message::list_from_json(path, response)?;
    if messages.last().is_none_or(|last| last.role() != Role::Assistant) {
        return Err(row_error(format!("{path} does not end with the assistant's turn")));
    }

    match prompt.map(|prompt| prompt.messages.as_slice()) {
        None | Some([]) => Ok(messages),
        Some(prompt) if messages[0].role() == Role::Assistant => Ok([prompt, &messages].concat()),
        Some(prompt) if messages.windows(prompt.len()).any(|window| window == prompt) => Ok(messages),
        Some(_) => Err(row_error(format!("{path} is a conversation that does not contain the row's prompt"))),
    }
}

#[cfg(test)]
mod tests;
