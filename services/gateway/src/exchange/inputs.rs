//! The conversations of a request body, and the forms in which bodies hold them.

use std::fmt;

use conversation::{Input, Message, ReadOptions, TemplateVariables};
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::fields::Strings;
use crate::problem::Problem;

/// Conversations, with the field of the body that holds them.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Inputs {
    pub(crate) list: Vec<Input>,
    /// Name of the field.
    pub(crate) field: &'static str,
    /// True if the field holds a list, so that errors name the index of the conversation.
    pub(crate) is_list: bool,
}

/// The field `input` of servers that are compatible with OpenAI's: a text, its token ids, or a list of either.
#[derive(Debug)]
pub(crate) enum TextInput {
    Id(u32),
    Text(String),
    List(Vec<Self>),
}

/// The fields of a body with messages that the chat template also reads. Add it with `#[serde(flatten)]`, before
/// [`OtherFields`](super::OtherFields).
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct TemplateFields {
    tools: Value,
    documents: Value,
    chat_template_kwargs: Value,
}

struct TextInputVisitor;

// === impl Inputs ===

impl Inputs {
    /// Creates the inputs of a field that holds one conversation.
    pub(crate) fn single(field: &'static str, input: Input) -> Self {
        Self { list: vec![input], field, is_list: false }
    }

    /// Creates conversations from rendered texts.
    pub(crate) fn from_texts(field: &'static str, texts: Strings) -> Self {
        match texts {
            Strings::One(text) => Self::single(field, Input::text(text)),
            Strings::Many(texts) => Self { list: texts.into_iter().map(Input::text).collect(), field, is_list: true },
        }
    }

    /// Creates conversations from the texts or token ids of a field such as `input`.
    pub(crate) fn from_text_input(field: &'static str, input: TextInput) -> Result<Self, Problem> {
        // a list that starts with an id is one conversation
        let is_list = matches!(&input, TextInput::List(list) if !matches!(list.first(), Some(TextInput::Id(_))));
        let list: Option<Vec<_>> = match input {
            TextInput::List(list) if is_list => list.into_iter().map(TextInput::into_conversation).collect(),
            input => input.into_conversation().map(|conversation| vec![conversation]),
        };

        match list {
            Some(list) if !list.is_empty() => Ok(Self { list, field, is_list }),
            _ => Err(Problem::bad_request(field, "expected a text, a list of token ids, or a list of either")),
        }
    }

    /// Creates a conversation from a list of messages.
    pub(crate) fn from_messages(field: &'static str, messages: Value) -> Result<Self, Problem> {
        let messages = Message::list_from_json(field, messages).map_err(|error| Problem::from(&error))?;
        Ok(Self::single(field, Input::messages(messages)))
    }

    /// Creates conversations from a question and its answers: a user message, followed by an assistant message for each
    /// answer.
    pub(crate) fn from_answers(
        field: &'static str,
        question: String,
        responses: Vec<String>,
        reading: ReadOptions,
    ) -> Result<Self, Problem> {
        let group = Input::from_documents(question, responses, reading).map_err(|error| Problem::from(&error))?;
        let list = if group.conversation_count() == 0 { Vec::new() } else { vec![group] };
        Ok(Self { list, field, is_list: true })
    }

    /// Moves the variables of the template from the body to each conversation.
    pub(crate) fn with_variables(self, fields: &mut TemplateFields) -> Result<Self, Problem> {
        let variables = TemplateVariables::from_fields(|field| {
            Ok(match field {
                "tools" => fields.tools.take(),
                "documents" => fields.documents.take(),
                _ => fields.chat_template_kwargs.take(),
            })
        });
        let variables = variables.map_err(|error| Problem::from(&error))?;

        let list = self.list.into_iter().map(|input| input.with_variables(variables.clone())).collect();
        Ok(Self { list, ..self })
    }

    /// Rejects an empty list.
    pub(crate) fn non_empty(self) -> Result<Self, Problem> {
        if self.list.is_empty() { Err(Problem::bad_request(self.field, "the list is empty")) } else { Ok(self) }
    }
}

// === impl TextInput ===

impl TextInput {
    /// Converts a text or a list of token ids; None for anything else.
    fn into_conversation(self) -> Option<Input> {
        match self {
            Self::Text(text) => Some(Input::text(text)),
            Self::Id(_) => None,
            Self::List(elements) => {
                let token_id = |element| if let Self::Id(id) = element { Some(id) } else { None };
                elements.into_iter().map(token_id).collect::<Option<_>>().map(Input::token_ids)
            }
        }
    }
}

impl<'de> Deserialize<'de> for TextInput {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TextInputVisitor)
    }
}

impl<'de> Visitor<'de> for TextInputVisitor {
    type Value = TextInput;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text, a list of token ids, or a list of either")
    }

    fn visit_u64<E: de::Error>(self, id: u64) -> Result<TextInput, E> {
        u32::try_from(id).map(TextInput::Id).map_err(|_| E::custom(format_args!("{id} is not a token id")))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<TextInput, E> {
        Ok(TextInput::Text(text.to_owned()))
    }

    fn visit_string<E: de::Error>(self, text: String) -> Result<TextInput, E> {
        Ok(TextInput::Text(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<TextInput, A::Error> {
        let mut elements = Vec::new();
        while let Some(element) = list.next_element()? {
            elements.push(element);
        }
        Ok(TextInput::List(elements))
    }
}
