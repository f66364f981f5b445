//! Converts conversations to items of the protocol, and failures back to the field names that a row uses.

use std::collections::BTreeSet;
use std::{mem, vec};

use client::ScoreFailure;
use conversation::{Content, Input, Message, TemplateVariables, find_column, format_fields, placeholders};
use proto::v1::group::Prompt;
use proto::v1::item::Input as WireInput;
use proto::{Message as _, v1};
use records::Row;
use serde_json::{Map, Value};

use crate::row::ConversationFailure;

// Limits of one item. Tokenizing or receiving an item needs a few times its size in memory.
const MAX_RESPONSES: usize = 8 << 10;
const MAX_ENCODED_BYTES: usize = 4 << 20;
/// Maximum bytes of text in an item, with the prompt repeated for each response.
const MAX_EXPANDED_BYTES: usize = 32 << 20;

/// The items of an input.
enum InputItems {
    /// A single conversation; `None` once it has been returned.
    Single(Option<WireInput>),
    /// A group, in parts that fit the limits. The parts are created lazily, because each has a copy of the prompt.
    Group {
        prompt: v1::Messages,
        responses: vec::IntoIter<String>,
        /// Number of responses in each remaining part.
        part_sizes: vec::IntoIter<usize>,
    },
}

/// Converts an input to one item, or to several if it is a group that exceeds the limits of an item.
pub fn to_items(input: Input) -> impl ExactSizeIterator<Item = v1::Item> {
    let [tools, documents, chat_template_kwargs] =
        input.variables().map(TemplateVariables::to_fields).unwrap_or_default();
    let variables = v1::Item { tools, documents, chat_template_kwargs, ..v1::Item::default() };

    split_input(input, variables.encoded_len()).map(move |item| v1::Item { input: item.input, ..variables.clone() })
}

/// Returns the field `columns` of a row's items: the columns that a judge or the row's rubric names.
pub fn judge_columns(row: Option<&Row>, rubric: &str, model: &v1::Model) -> String {
    let mut names: BTreeSet<&str> = placeholders(rubric).map(|placeholder| placeholder.name).collect();
    // the JSON of a line break ends with a letter, like a command before its argument
    names.extend(rubric.split("\\n").flat_map(format_fields));
    names.extend(model.columns.iter().map(String::as_str));

    let value_of = |name: &str| Some((name.to_owned(), find_column(row?.text().as_bytes(), name)?));
    let columns: Map<_, _> = names.into_iter().filter_map(value_of).collect();
    if columns.is_empty() { String::new() } else { Value::Object(columns).to_string() }
}

/// Returns the items of an input, without its variables. These add `variables_bytes` to each item.
fn split_input(input: Input, variables_bytes: usize) -> InputItems {
    match input.content {
        Content::Messages(messages) => InputItems::Single(Some(WireInput::Messages(to_wire_messages(messages)))),
        Content::Text(text) => InputItems::Single(Some(WireInput::Text(text))),
        Content::TokenIds(ids) => InputItems::Single(Some(WireInput::TokenIds(v1::TokenIds { ids }))),
        Content::Group { prompt, responses } => {
            let prompt = to_wire_messages(prompt);
            let part_sizes = split_group(prompt.encoded_len() + variables_bytes, &responses).into_iter();
            InputItems::Group { prompt, responses: responses.into_iter(), part_sizes }
        }
    }
}

/// Returns the number of responses in each part of a group. A response that exceeds the limits gets a part of its own.
fn split_group(prompt_bytes: usize, responses: &[String]) -> Vec<usize> {
    let mut part_sizes = Vec::new();
    let mut part_size = 0;
    let mut part_bytes = prompt_bytes;

    for response in responses {
        let encoded_bytes = part_bytes + response.len();
        let expanded_bytes = encoded_bytes + part_size * prompt_bytes;
        let is_full =
            part_size >= MAX_RESPONSES || encoded_bytes > MAX_ENCODED_BYTES || expanded_bytes > MAX_EXPANDED_BYTES;
        if part_size > 0 && is_full {
            part_sizes.push(part_size);
            part_size = 0;
            part_bytes = prompt_bytes;
        }

        part_size += 1;
        part_bytes += response.len();
    }

    part_sizes.push(part_size);
    part_sizes
}

fn to_wire_messages(messages: Vec<Message>) -> v1::Messages {
    v1::Messages { messages: messages.into_iter().map(to_wire_message).collect() }
}

/// Converts a message. One with only role and content uses the fields of the protocol. Any other is sent as JSON for
/// the template, with its keys in order.
fn to_wire_message(message: Message) -> v1::Message {
    let role = message.role().as_str().to_owned();
    let mut fields = message.into_fields();
    if fields.len() == 2
        && let Some(Value::String(content)) = fields.get_mut("content")
    {
        return v1::Message { role, content: mem::take(content), ..v1::Message::default() };
    }

    v1::Message { extra: Value::Object(fields).to_string(), ..v1::Message::default() }
}

/// Converts a failure of the protocol to one with the field names of a row.
pub(crate) fn to_row_failure(failure: ScoreFailure, too_long_hint: &str) -> ConversationFailure {
    let ScoreFailure { status, path, message, tokens, criteria, .. } = failure;
    let mut problem = match path.strip_prefix("token_ids") {
        Some("") => "input_ids is empty".to_owned(),
        Some(index) => format!("input_ids{index}: {message}"),
        // the index of a response would mislead: it counts only the responses that were sent
        None if path.is_empty() || path.starts_with("responses[") => message,
        None => format!("{path}: {message}"),
    };

    if status == v1::Status::TooLong {
        problem += &format!(" ({too_long_hint})");
    }
    ConversationFailure { problem, status, tokens, criteria }
}

// === impl InputItems ===

impl Iterator for InputItems {
    type Item = v1::Item;

    fn next(&mut self) -> Option<v1::Item> {
        match self {
            Self::Single(input) => input.take().map(v1::Item::from),
            Self::Group { prompt, responses, part_sizes } => {
                let responses = responses.by_ref().take(part_sizes.next()?).collect();
                let is_last = part_sizes.len() == 0;
                let prompt = if is_last { mem::take(prompt) } else { prompt.clone() };
                Some(WireInput::Group(v1::Group { prompt: Some(Prompt::Messages(prompt)), responses }).into())
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let remaining = match self {
            Self::Single(input) => usize::from(input.is_some()),
            Self::Group { part_sizes, .. } => part_sizes.len(),
        };
        (remaining, Some(remaining))
    }
}

impl ExactSizeIterator for InputItems {}

#[cfg(test)]
mod tests;
