//! The prompt of a row, and the conversation that it forms with a response.

use serde_json::Value;

use super::block::read_text;
use super::column::{RowColumns, row_error};
use super::copies::check_copies;
use super::messages::{decode_messages, is_message};
use super::names::{DOCUMENT_COLUMNS, PROMPT_END};
use super::row::Record;
use crate::rendered::{
    has_end_token, has_turn_start, parse_rendered, parse_rendered_prompt, parse_transcript, response_trimmer,
    strip_response_end, strip_turn_end, template_marker,
};
use crate::{Doubt, Input, ItemError, Message, Role, VARIABLE_FIELDS};

/// The prompt of a row.
pub(super) struct RowPrompt {
    pub(super) messages: Vec<Message>,
    form: PromptForm,
}

/// The form of a prompt, which decides how its responses are read.
enum PromptForm {
    /// Messages, or the text of one.
    Plain,
    /// The first text of a pair. No policy has written the second, so that keeps all of its tokens.
    Query,
    Rendered(RenderedPrompt),
}

/// A prompt as the policy's template has written it.
struct RenderedPrompt {
    text: String,
    /// The text with which it begins the assistant's turn, such as `<think>`.
    prefill: String,
    /// Removes the whitespace around a response that belongs to the template.
    trim: fn(&str) -> &str,
}

/// Maximum size of a prefill whose copies do not count.
const MAX_SHORT_PREFILL_BYTES: usize = 128;

// === impl RowPrompt ===

impl RowPrompt {
    /// Reads the column `prompt`.
    pub(super) fn read(columns: &RowColumns<'_, impl Record>) -> Result<Self, ItemError> {
        let mut value = columns.take("prompt")?;
        if columns.has(PROMPT_END)
            && let Value::String(text) = &mut value
        {
            let end = read_text(columns.column(PROMPT_END), &columns.take(PROMPT_END)?)?;
            let separator = if text.is_empty() || end.is_empty() { "" } else { "\n" };
            text.extend([separator, &end]);
        }

        let column = columns.column("prompt");
        let has_documents =
            columns.responses_name().is_some_and(|name| DOCUMENT_COLUMNS.contains(&columns.column(name)));
        let prompt = if has_documents { Self::parse_query(column, value)? } else { Self::parse(column, value)? };
        if prompt.rendered().is_some() && !columns.variables()?.is_empty() {
            return Err(row_error(format!(
                "{column} is already rendered, and {} would be rendered again: remove these columns, or give {column} \
                 as a list of messages",
                VARIABLE_FIELDS.join(", ")
            )));
        }
        Ok(prompt)
    }

    /// Parses a list of messages, the text of one user message, or a text that a chat template has rendered.
    pub(super) fn parse(column: &str, value: Value) -> Result<Self, ItemError> {
        let value = decode_messages(column, value)?;
        let Value::String(text) = value else {
            return Ok(Message::list_from_json(column, value)?.into());
        };

        let rendered = parse_rendered_prompt(&text).map_err(|error| {
            row_error(format!(
                "{column} is already rendered by a chat template, and {error}; give it as a list of messages"
            ))
        })?;
        let Some(mut messages) = rendered else {
            return Ok(vec![Message::new(Role::User, text)].into());
        };

        let open_turn = messages.pop_if(|last| last.role() == Role::Assistant);
        let prefill = open_turn.as_ref().map(Message::text).unwrap_or_default().to_owned();
        let trim = response_trimmer(&text);
        Ok(Self { messages, form: PromptForm::Rendered(RenderedPrompt { text, prefill, trim }) })
    }

    /// Parses the first text of a pair. Only special tokens show that it is a policy's prompt.
    fn parse_query(column: &str, value: Value) -> Result<Self, ItemError> {
        match decode_messages(column, value)? {
            Value::String(text) if template_marker(&text).is_none() => {
                Ok(Self { messages: vec![Message::new(Role::User, text)], form: PromptForm::Query })
            }
            other => Self::parse(column, other),
        }
    }

    fn rendered(&self) -> Option<&RenderedPrompt> {
        if let PromptForm::Rendered(prompt) = &self.form { Some(prompt) } else { None }
    }

    /// True for a document with an end token. It has to become a message, because a gateway reads groups as responses.
    pub(super) fn keeps_end_of(&self, document: &str) -> bool {
        matches!(self.form, PromptForm::Query) && has_end_token(document)
    }

    /// True if a response that is text needs a copy of the prompt, or of a long part of it.
    pub(super) fn is_copied_for(&self, response: &str) -> bool {
        self.may_have_turns(response)
            || self.keeps_end_of(response)
            || self.rendered().is_some_and(|prompt| prompt.prefill.len() > MAX_SHORT_PREFILL_BYTES)
    }

    /// True if a response to a rendered prompt has the markers of further turns.
    fn may_have_turns(&self, response: &str) -> bool {
        self.rendered().is_some() && has_turn_start(strip_turn_end(response))
    }

    /// Returns the whole conversation, if a response continues the rendered prompt with several turns.
    pub(super) fn episode(&self, response: &str) -> Option<Vec<Message>> {
        if !self.may_have_turns(response) {
            return None;
        }

        let prompt = &self.rendered()?.text;
        let (_, messages) = parse_rendered(&[prompt, response].concat()).ok()?;
        (messages.len() > self.messages.len() + 1).then_some(messages)
    }

    /// Returns the content of the assistant's message for a response that is text, without the policy's end tokens.
    pub(super) fn response_content(&self, mut response: String) -> String {
        match &self.form {
            PromptForm::Query => response,
            PromptForm::Plain => {
                let content = strip_response_end(&response);
                if content.len() < response.len() && content.ends_with(' ') {
                    Doubt::QuotedEndToken.warn_once();
                }
                if content.trim_start_matches('[').starts_with(r#"{"role":"#) {
                    Doubt::MessagesAsText.warn_once();
                }
                response.truncate(content.len());
                response
            }
            // the space after the role belongs to the template
            PromptForm::Rendered(prompt) if prompt.prefill.is_empty() && prompt.text.ends_with(':') => {
                strip_turn_end(response.strip_prefix(' ').unwrap_or(&response)).to_owned()
            }
            PromptForm::Rendered(prompt) => {
                (prompt.trim)(&[&prompt.prefill, strip_turn_end(&response)].concat()).to_owned()
            }
        }
    }

    /// Returns the group of responses that each have one turn.
    fn try_into_group(self, responses: Vec<String>) -> Result<Input, ItemError> {
        if let Some(prompt) = self.rendered() {
            let copies = responses.iter().filter(|response| self.is_copied_for(response)).count();
            check_copies(copies, prompt.text.len(), responses.iter().map(String::len).sum())?;
        }
        if let Some(index) = responses.iter().position(|response| self.episode(response).is_some()) {
            return Err(row_error(format!("response {index} has several turns: send its conversation as messages")));
        }
        Ok(self.into_group(responses))
    }

    fn into_conversation(mut self, response: String) -> Input {
        self.messages.push(Message::new(Role::Assistant, self.response_content(response)));
        Input::messages(self.messages)
    }

    fn into_group(self, responses: Vec<String>) -> Input {
        let responses = responses.into_iter().map(|response| self.response_content(response)).collect();
        Input::group(self.messages, responses)
    }
}

impl From<Vec<Message>> for RowPrompt {
    fn from(messages: Vec<Message>) -> Self {
        Self { messages, form: PromptForm::Plain }
    }
}

// === impl Input ===

impl Input {
    /// Reads a prompt and its response as a row's would be read. `path` is the prompt's name in errors.
    ///
    /// # Errors
    /// If the prompt is neither messages nor a text, or is rendered by an unknown template.
    pub fn from_response(path: &str, prompt: Value, response: String) -> Result<Self, ItemError> {
        Ok(RowPrompt::parse(path, prompt)?.into_conversation(response))
    }

    /// Reads a query and one document.
    ///
    /// # Errors
    /// Those of [`Self::from_response`].
    pub fn from_document(path: &str, query: String, document: String) -> Result<Self, ItemError> {
        Ok(RowPrompt::parse_query(path, query.into())?.into_conversation(document))
    }

    /// Reads a prompt and its responses as a group.
    ///
    /// # Errors
    /// If the prompt is rendered by an unknown template, or a response continues it with several turns.
    pub fn from_texts(prompt: String, responses: Vec<String>) -> Result<Self, ItemError> {
        RowPrompt::parse("the prompt", prompt.into())?.try_into_group(responses)
    }

    /// Reads a query and its documents as a group.
    ///
    /// # Errors
    /// Those of [`Self::from_texts`].
    pub fn from_documents(query: String, documents: Vec<String>) -> Result<Self, ItemError> {
        RowPrompt::parse_query("the prompt", query.into())?.try_into_group(documents)
    }

    /// Reads the responses to messages as a group.
    pub fn from_responses(prompt: Vec<Message>, responses: Vec<String>) -> Self {
        RowPrompt::from(prompt).into_group(responses)
    }
}

/// Parses a response: a text, a message, or messages that follow or include the prompt. Returns the whole conversation.
pub(super) fn parse_conversation(
    path: &str,
    response: Value,
    prompt: Option<&RowPrompt>,
) -> Result<Vec<Message>, ItemError> {
    if let Value::String(text) = response {
        if prompt.is_none()
            && let Some(messages) = parse_transcript(&text)
        {
            return Ok(messages);
        }
        let prompt = prompt.ok_or_else(|| {
            row_error(format!("{path} is text, but the row has no prompt: add one, or name its column"))
        })?;
        if let Some(episode) = prompt.episode(&text) {
            return Ok(episode);
        }
        let response = Message::new(Role::Assistant, prompt.response_content(text));
        return Ok([&prompt.messages[..], &[response]].concat());
    }

    let list = if is_message(&response) { Value::Array(vec![response]) } else { response };
    let messages = Message::list_from_json(path, list)?;
    match prompt.map(|prompt| prompt.messages.as_slice()) {
        None | Some([]) => Ok(messages),
        Some(prompt) if messages[0].role() == Role::Assistant => Ok([prompt, &messages].concat()),
        Some(prompt) if messages.windows(prompt.len()).any(|window| window == prompt) => Ok(messages),
        Some(_) => Err(row_error(format!("{path} is a conversation that does not contain the row's prompt"))),
    }
}

#[cfg(test)]
mod tests;
