//! The input types of the encoder. The reader makes them from JSON.

use serde_json::{Map, Value};

use crate::shape::shape_error;
use crate::{ItemError, ItemErrorKind, Role, TemplateVariables};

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
pub enum Input {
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
    /// Messages or a group, with values that the template also reads. [`Input::with_variables`] creates it.
    WithVariables {
        /// The conversations. They have no variables of their own.
        input: Box<Self>,
        /// The variables of all conversations; never empty.
        variables: TemplateVariables,
    },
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

    /// Replaces the content.
    #[must_use]
    pub fn with_text(mut self, text: String) -> Self {
        self.fields.insert("content".to_owned(), Value::String(text));
        Self { parts: None, ..self }
    }

    /// Removes the fields with these names.
    pub(crate) fn without_fields(mut self, names: &[&str]) -> Self {
        self.fields.retain(|name, _| !names.contains(&name.as_str()));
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

// === impl Input ===

impl Input {
    /// Returns the number of conversations.
    pub fn conversation_count(&self) -> usize {
        if let Self::Group { responses, .. } = self.without_variables() { responses.len() } else { 1 }
    }

    /// Returns a group with only the responses at these indices. Any other input stays as it is.
    #[must_use]
    pub fn select(&self, indices: &[usize]) -> Self {
        match self {
            Self::Group { prompt, responses } => {
                let responses = indices.iter().filter_map(|index| responses.get(*index)).cloned().collect();
                Self::Group { prompt: prompt.clone(), responses }
            }
            Self::WithVariables { input, variables } => input.select(indices).with_variables(variables.clone()),
            other => other.clone(),
        }
    }

    /// Returns the messages, and the responses of a group with these indices; `None` for a text and for token ids.
    pub(crate) fn messages_and_responses(&self, indices: &[usize]) -> Option<(&[Message], impl Iterator<Item = &str>)> {
        let (messages, responses) = match self.without_variables() {
            Self::Messages(messages) => (&messages[..], &[][..]),
            Self::Group { prompt, responses } => (&prompt[..], &responses[..]),
            _ => return None,
        };
        Some((messages, indices.iter().filter_map(|index| responses.get(*index)).map(String::as_str)))
    }

    /// Sets the variables of the template.
    #[must_use]
    pub fn with_variables(self, variables: TemplateVariables) -> Self {
        match self {
            Self::WithVariables { input, .. } => input.with_variables(variables),
            input if variables.is_empty() => input,
            input => Self::WithVariables { input: Box::new(input), variables },
        }
    }

    /// Returns the variables of the template, if there are any.
    pub fn variables(&self) -> Option<&TemplateVariables> {
        if let Self::WithVariables { variables, .. } = self { Some(variables) } else { None }
    }

    /// Returns the conversations alone.
    pub fn without_variables(&self) -> &Self {
        if let Self::WithVariables { input, .. } = self { input } else { self }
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
