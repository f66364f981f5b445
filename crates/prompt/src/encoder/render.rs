//! The first stage of the encoder: renders each conversation of an input to text.

use std::borrow::Cow;

use serde_json::Value;

use super::Encoder;
use crate::template::message_value;
use crate::{Input, ItemError, ItemErrorKind, Message, Role, strict};

/// The text of one conversation, or the reason why it has none.
pub(super) type RenderedText<'a> = Result<Cow<'a, str>, ItemError>;

impl Encoder {
    /// Returns the text of each conversation, without the trainer's ending. In strict mode, the control tokens inside
    /// of messages are marked.
    pub(super) fn render_texts<'a>(
        &self,
        input: &'a Input,
        is_strict: bool,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Vec<RenderedText<'a>> {
        match input {
            Input::TokenIds(_) => Vec::new(),
            Input::Text(text) if text.is_empty() => vec![Err(ItemErrorKind::Empty("text").into())],
            Input::Text(text) => vec![Ok(Cow::Borrowed(text))],
            Input::Messages(messages) => vec![self.render_messages(messages, is_strict)],
            Input::Group { prompt, responses } => self.render_group(prompt, responses, is_strict, keep_going),
        }
    }

    /// Returns a rendered text as the model's trainer ends it.
    pub(super) fn apply_ending<'t>(&self, text: Cow<'t, str>) -> Cow<'t, str> {
        match &self.final_token {
            Some(token) => token.append_to(text),
            None => text,
        }
    }

    fn render_messages(&self, messages: &[Message], is_strict: bool) -> RenderedText<'static> {
        match messages.last().map(Message::role) {
            None => return Err(ItemErrorKind::EmptyConversation.into()),
            Some(Role::Assistant) => {}
            Some(role) => return Err(ItemErrorKind::LastTurn(role).into()),
        }

        let values: Vec<Value> = messages.iter().map(|message| self.template_value(message, is_strict)).collect();
        self.run_template(&values)
    }

    fn render_group(
        &self,
        prompt: &[Message],
        responses: &[String],
        is_strict: bool,
        keep_going: &(dyn Fn() -> bool + Sync),
    ) -> Vec<RenderedText<'static>> {
        if responses.is_empty() {
            return vec![Err(ItemErrorKind::NoResponses.into())];
        }
        if prompt.is_empty() {
            return vec![Err(ItemErrorKind::EmptyConversation.into()); responses.len()];
        }

        // the prompt is converted once, and the responses take turns at its end
        let mut values: Vec<Value> = prompt.iter().map(|message| self.template_value(message, is_strict)).collect();
        let mut texts = Vec::with_capacity(responses.len());
        for response in responses {
            if !keep_going() {
                texts.push(Err(ItemErrorKind::Cancelled.into()));
                continue;
            }
            values.push(self.template_value(&Message::new(Role::Assistant, response.as_str()), is_strict));
            texts.push(self.run_template(&values));
            values.pop();
        }
        texts
    }

    fn run_template(&self, messages: &[Value]) -> RenderedText<'static> {
        let template = self.template.as_ref().ok_or(ItemErrorKind::NoTemplate)?;
        let text = template.render(messages)?;
        if text.is_empty() {
            return Err(ItemErrorKind::Empty("the rendered conversation").into());
        }
        Ok(Cow::Owned(text))
    }

    /// Converts a message to the value that the template reads.
    fn template_value(&self, message: &Message, is_strict: bool) -> Value {
        let mut fields = message.fields().clone();

        let reads_parts = self.template.as_ref().is_some_and(|template| template.reads_parts(message.role()));
        if reads_parts && let Some(parts) = message.parts() {
            fields.insert("content".to_owned(), Value::Array(parts.to_vec()));
        }
        if is_strict && let Some(control_tokens) = &self.control_tokens {
            for value in fields.values_mut() {
                *value = strict::mark(control_tokens, value);
            }
        }

        message_value(fields)
    }
}
