//! The input types of the encoder. The reader makes them from JSON.

use serde_json::{Map, Value};

use crate::shape::shape_error;
use crate::{Guess, Guesses, ItemError, ItemErrorKind, Role, TemplateVariables, TextKind, Unread, has_end_token};

/// The field of a message with its tool calls.
pub(crate) const TOOL_CALLS: &str = "tool_calls";
/// Maximum number of characters of an unknown role that an error repeats.
const MAX_QUOTED_ROLE_CHARS: usize = 80;

/// One message of a conversation. Fields other than role and content (`name`, `tool_calls`, `reasoning_content`) are
/// kept for the template.
#[derive(Debug, Clone, PartialEq)]
pub struct Message {
    role: Role,
    /// The fields as the template sees them, without null fields. Content is a string.
    fields: Map<String, Value>,
    /// The content as a list of text parts, if the client sent a list.
    parts: Option<Vec<Value>>,
}

/// One input: a conversation, or a group of conversations that share a prompt.
#[derive(Debug, Clone, PartialEq)]
pub struct Input {
    /// The conversations.
    pub content: Content,
    /// The values that the template reads beside the messages.
    pub variables: TemplateVariables,
    /// The reader's guesses for each conversation.
    pub guesses: Vec<Guesses>,
    /// The same conversations with fewer guessed turns, for a template that refuses these.
    pub fallback: Option<Box<Self>>,
    /// The place at which the policy has begun to write.
    pub start: ResponseStart,
}

/// The end of a prompt, as far as the caller has stated it. Messages alone do not show it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResponseStart {
    /// The number of messages after the prompt. The response of a group counts as one.
    pub messages: Option<usize>,
    /// The caller's own text at the start of the first of these, such as `Let me solve this.`
    pub prefill: String,
    /// The size of the prompt at the start of a text that is scored as it is.
    pub prompt_bytes: Option<usize>,
    /// True if the responses have come as generated text in a declared format, and not as messages.
    pub is_generated: bool,
    /// True if the caller has sent a query and its documents, which are no conversation and no policy's.
    pub is_pair: bool,
    /// True if the prompt has come as a string without the special tokens of a template.
    pub has_plain_prompt: bool,
    /// True for a text that Assay has ended as the model's template does, and whose reasoning it has treated.
    pub is_completed: bool,
    /// True for a text that deserves the fallback reward: its policy has given up, or was never asked.
    pub lacks_answer: bool,
}

/// The conversations of an input.
#[derive(Debug, Clone, PartialEq)]
pub enum Content {
    /// A conversation that ends with an assistant message.
    Messages(Vec<Message>),
    /// One prompt with N responses: N conversations, each the prompt followed by one assistant message.
    Group {
        /// The messages before the response.
        prompt: Vec<Message>,
        /// The assistant's responses, one conversation each.
        responses: Vec<String>,
    },
    /// A conversation that is already rendered. Special tokens in it are encoded as special tokens.
    Text(String),
    /// A conversation that is already tokenized. The ids are used unchanged.
    TokenIds(Vec<u32>),
}

// === impl Role ===

impl Role {
    /// Returns the role with this name.
    ///
    /// # Errors
    /// [`ItemErrorKind::UnknownRole`], with the first 80 characters of the name.
    pub fn from_name(name: &str) -> Result<Self, ItemErrorKind> {
        let role = Self::ALL.into_iter().find(|role| role.as_str() == name);
        role.ok_or_else(|| ItemErrorKind::UnknownRole(name.chars().take(MAX_QUOTED_ROLE_CHARS).collect()))
    }
}

// === impl Message ===

impl Message {
    /// Creates a message with plain text as content.
    pub fn new(role: Role, content: impl Into<String>) -> Self {
        let mut fields = Map::with_capacity(2);
        fields.insert("role".to_owned(), role.as_str().into());
        fields.insert("content".to_owned(), Value::String(content.into()));
        Self { role, fields, parts: None }
    }

    /// Creates a message from fields that have this role, and text as content.
    pub(crate) fn from_fields(role: Role, fields: Map<String, Value>) -> Self {
        Self { role, fields, parts: None }
    }

    /// Sets the text parts that the content was joined from.
    pub(crate) fn with_parts(self, parts: Vec<Value>) -> Self {
        Self { parts: Some(parts), ..self }
    }

    pub(crate) fn fields_mut(&mut self) -> &mut Map<String, Value> {
        &mut self.fields
    }

    /// Changes the value of each field, and each part of the content. Texts must stay texts.
    pub fn edit_values(&mut self, edit: impl FnMut(&mut Value)) {
        self.fields.values_mut().chain(self.parts.iter_mut().flatten()).for_each(edit);
    }

    /// Returns the role of the author.
    pub fn role(&self) -> Role {
        self.role
    }

    /// True for a system or a developer message.
    pub fn is_system(&self) -> bool {
        matches!(self.role, Role::System | Role::Developer)
    }

    /// Returns the content as one text; empty if there are only tool calls.
    pub fn text(&self) -> &str {
        self.fields.get("content").and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns the field `tool_calls`.
    pub fn calls(&self) -> &[Value] {
        self.fields.get(TOOL_CALLS).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    /// Replaces the content.
    #[must_use]
    pub fn with_text(mut self, text: String) -> Self {
        self.fields.insert("content".to_owned(), Value::String(text));
        Self { parts: None, ..self }
    }

    /// Replaces the role.
    #[must_use]
    pub fn with_role(mut self, role: Role) -> Self {
        self.fields.insert("role".to_owned(), role.as_str().into());
        Self { role, ..self }
    }

    /// Replaces the tool calls. Some templates take an empty list for a call, so that is left out.
    #[must_use]
    pub fn with_calls(mut self, calls: Vec<Value>) -> Self {
        if calls.is_empty() {
            self.fields.shift_remove(TOOL_CALLS);
        } else {
            self.fields.insert(TOOL_CALLS.to_owned(), Value::Array(calls));
        }
        self
    }

    /// Appends the content of another message, and each of its other texts to the field of the same name.
    pub fn append(&mut self, separator: &str, other: Self) {
        self.parts = None;
        for (name, value) in other.fields.into_iter().filter(|(name, value)| name != "role" && value != "") {
            match (self.fields.entry(name).or_insert(Value::Null), value) {
                (Value::String(text), Value::String(more)) if !text.is_empty() => text.extend([separator, &more]),
                (Value::Array(list), Value::Array(more)) => list.extend(more),
                (field, value) => *field = value,
            }
        }
    }

    /// Sets the field `reasoning_content`.
    #[must_use]
    pub fn with_reasoning(mut self, reasoning: &str) -> Self {
        self.fields.insert("reasoning_content".to_owned(), reasoning.into());
        self
    }

    /// Returns the size in bytes of the content and of the other fields that the template can read.
    pub fn bytes(&self) -> usize {
        let content_bytes = self.text().len();
        let other_fields = self.fields.iter().filter(|(key, _)| !matches!(key.as_str(), "role" | "content"));
        other_fields.fold(content_bytes, |bytes, (key, value)| bytes + key.len() + value.to_string().len())
    }

    /// Returns the fields as the template sees them: role, content, and all others from the client.
    pub fn fields(&self) -> &Map<String, Value> {
        &self.fields
    }

    /// Returns the fields as the client sent them: content may be a list of text parts.
    pub fn into_fields(self) -> Map<String, Value> {
        let mut fields = self.fields;
        if let Some(parts) = self.parts {
            fields.insert("content".to_owned(), Value::Array(parts));
        }
        fields
    }

    /// Returns the content as a list of text parts, for a template that reads parts; `None` if it was sent as one
    /// string.
    pub fn parts(&self) -> Option<&[Value]> {
        self.parts.as_deref()
    }
}

// === impl Content ===

impl Content {
    fn conversation_count(&self) -> usize {
        if let Self::Group { responses, .. } = self { responses.len() } else { 1 }
    }
}

// === impl Input ===

impl Input {
    /// Creates the input of one conversation.
    pub fn messages(messages: Vec<Message>) -> Self {
        Content::Messages(messages).into()
    }

    /// Creates the input of a prompt with its responses.
    pub fn group(prompt: Vec<Message>, responses: Vec<String>) -> Self {
        Content::Group { prompt, responses }.into()
    }

    /// Creates the input of a text that no template is applied to.
    pub fn text(text: String) -> Self {
        Content::Text(text).into()
    }

    /// Creates the input of token ids.
    pub fn token_ids(ids: Vec<u32>) -> Self {
        Content::TokenIds(ids).into()
    }

    /// Returns the number of conversations.
    pub fn conversation_count(&self) -> usize {
        self.content.conversation_count()
    }

    /// True unless it is a text or token ids.
    pub fn has_messages(&self) -> bool {
        matches!(self.content, Content::Messages(_) | Content::Group { .. })
    }

    /// Returns a group with only the responses at these indices. Any other input stays as it is.
    #[must_use]
    pub fn select(&self, indices: &[usize]) -> Self {
        let Content::Group { prompt, responses } = &self.content else { return self.clone() };
        let responses = indices.iter().filter_map(|index| responses.get(*index)).cloned().collect();
        Self {
            content: Content::Group { prompt: prompt.clone(), responses },
            variables: self.variables.clone(),
            guesses: indices.iter().map(|index| self.guesses_of(*index)).collect(),
            fallback: self.fallback.as_ref().map(|fallback| fallback.select(indices).into()),
            start: self.start.clone(),
        }
    }

    /// Returns the messages of one conversation; none for a text and for token ids.
    pub fn conversation(&self, index: usize) -> Vec<Message> {
        let indices = [index];
        let Some((messages, response)) = self.messages_and_responses(&indices) else { return Vec::new() };
        messages.iter().cloned().chain(response.map(|text| Message::new(Role::Assistant, text))).collect()
    }

    /// Returns the reader's guesses for one conversation.
    pub fn guesses_of(&self, index: usize) -> Guesses {
        self.guesses.get(index).copied().unwrap_or_default()
    }

    /// Adds guesses to each conversation.
    pub fn add_guesses(&mut self, added: Guesses) {
        self.guesses = (0..self.conversation_count()).map(|index| self.guesses_of(index) | added).collect();
    }

    /// Returns [`TextKind::EndToken`] if a text of the assistant ends with one, in the conversations with these indices.
    pub fn kept_end_token(&self, indices: &[usize]) -> Unread {
        let Some((messages, responses)) = self.messages_and_responses(indices) else { return Unread::default() };
        let turns = messages.iter().filter(|message| message.role() == Role::Assistant).map(Message::text);
        if turns.chain(responses).any(has_end_token) { TextKind::EndToken.into() } else { Unread::default() }
    }

    /// Returns the messages, and the responses of a group with these indices; `None` for a text and for token ids.
    pub(crate) fn messages_and_responses(&self, indices: &[usize]) -> Option<(&[Message], impl Iterator<Item = &str>)> {
        let (messages, responses) = match &self.content {
            Content::Messages(messages) => (&messages[..], &[][..]),
            Content::Group { prompt, responses } => (&prompt[..], &responses[..]),
            Content::Text(_) | Content::TokenIds(_) => return None,
        };
        Some((messages, indices.iter().filter_map(|index| responses.get(*index)).map(String::as_str)))
    }

    /// Changes the messages that all conversations have, also in the fallbacks.
    pub(crate) fn edit_messages(&mut self, edit: &dyn Fn(&mut Vec<Message>)) {
        if let Content::Messages(messages) | Content::Group { prompt: messages, .. } = &mut self.content {
            edit(messages);
        }
        if let Some(fallback) = &mut self.fallback {
            fallback.edit_messages(edit);
        }
    }

    /// Returns other conversations with the same variables.
    #[must_use]
    pub fn with_content(&self, content: Content) -> Self {
        let mut input = Self::from(content).with_variables(self.variables.clone());
        input.start.is_pair = self.start.is_pair;
        input.start.has_plain_prompt = self.start.has_plain_prompt;
        input
    }

    /// Sets the variables of the template, if there are any. A fallback for a template without tools gets none.
    #[must_use]
    pub fn with_variables(self, variables: TemplateVariables) -> Self {
        if variables.is_empty() {
            return self;
        }
        let fallback = match self.fallback {
            Some(fallback) if !fallback.guesses_of(0).contains(Guess::PromptTools) => {
                Some(fallback.with_variables(variables.clone()).into())
            }
            without_tools => without_tools,
        };
        Self { variables, fallback, ..self }
    }

    /// Returns the variables of the template, if there are any.
    pub fn variables(&self) -> Option<&TemplateVariables> {
        if self.variables.is_empty() { None } else { Some(&self.variables) }
    }
}

impl From<Content> for Input {
    fn from(content: Content) -> Self {
        let guesses = vec![Guesses::default(); content.conversation_count()];
        let messages = if matches!(content, Content::Group { .. }) { Some(1) } else { None };
        let start = ResponseStart { messages, ..ResponseStart::default() };
        Self { content, variables: TemplateVariables::default(), guesses, fallback: None, start }
    }
}

/// Parses a list of numbers, such as token ids. Errors use the two descriptions for the list and for an element.
pub(crate) fn numbers_from_json(
    path: &str,
    value: &Value,
    expected_list: &'static str,
    expected_element: &'static str,
) -> Result<Vec<u32>, ItemError> {
    let list = value.as_array().ok_or_else(|| shape_error(path, expected_list, value))?;

    let mut numbers = Vec::with_capacity(list.len());
    for (index, element) in list.iter().enumerate() {
        let number = element.as_u64().and_then(|number| u32::try_from(number).ok());
        numbers.push(number.ok_or_else(|| shape_error(&format!("{path}[{index}]"), expected_element, element))?);
    }
    Ok(numbers)
}

#[cfg(test)]
mod tests;
