//! Converts conversations to items of the protocol, and failures back to the field names that a row uses.

use std::mem;

use client::ScoreFailure;
use conversation::{Content, ErrorPath, Guesses, Input, Message};
use proto::v1::group::Prompt;
use proto::v1::item::Input as WireInput;
use proto::{Message as _, v1};
use serde_json::Value;

// Limits of one item. Tokenizing or receiving an item needs a few times its size in memory.
const MAX_RESPONSES: usize = 8 << 10;
const MAX_ENCODED_BYTES: usize = 4 << 20;
/// Maximum bytes of text in an item, with the prompt repeated for each response.
const MAX_EXPANDED_BYTES: usize = 32 << 20;

/// Converts an input to one item, or to several if it is a group that exceeds the limits of an item. They are created
/// lazily, because each has a copy of the prompt.
pub fn to_items(mut input: Input) -> impl ExactSizeIterator<Item = v1::Item> {
    let part_sizes = match &input.content {
        Content::Group { prompt, responses } => {
            let prompt_bytes = to_wire_messages(prompt.clone()).encoded_len() + input.variables.bytes();
            split_group(prompt_bytes, responses, if input.fallback.is_some() { 2 } else { 1 })
        }
        _ => vec![1],
    };

    let is_whole = part_sizes.len() == 1;
    let mut indices = 0..;
    part_sizes.into_iter().map(move |size| {
        if is_whole {
            return to_item(mem::replace(&mut input, Input::messages(Vec::new())));
        }
        to_item(input.select(&Vec::from_iter(indices.by_ref().take(size))))
    })
}

fn to_item(input: Input) -> v1::Item {
    let Input { content, variables, guesses, mut fallback, start } = input;
    let [tools, documents, chat_template_kwargs] = variables.to_fields();

    let mut fallbacks = Vec::new();
    while let Some(reading) = fallback {
        let input = match to_wire_input(reading.content) {
            WireInput::Messages(messages) => Some(v1::fallback::Input::Messages(messages)),
            WireInput::Group(group) => Some(v1::fallback::Input::Group(group)),
            WireInput::Text(_) | WireInput::TokenIds(_) => None,
        };
        fallbacks.push(v1::Fallback { input, guesses: to_wire_guesses(&reading.guesses) });
        fallback = reading.fallback;
    }

    v1::Item {
        tools,
        documents,
        chat_template_kwargs,
        has_message_responses: true,
        guesses: to_wire_guesses(&guesses),
        fallbacks,
        response_messages: start.messages.and_then(|count| count.try_into().ok()).unwrap_or_default(),
        prefill: start.prefill,
        is_generated: start.is_generated,
        is_pair: start.is_pair,
        has_plain_prompt: start.has_plain_prompt,
        ..to_wire_input(content).into()
    }
}

fn to_wire_input(content: Content) -> WireInput {
    match content {
        Content::Messages(messages) => WireInput::Messages(to_wire_messages(messages)),
        Content::Text(text) => WireInput::Text(text),
        Content::TokenIds(ids) => WireInput::TokenIds(v1::TokenIds { ids }),
        Content::Group { prompt, responses } => {
            WireInput::Group(v1::Group { prompt: Some(Prompt::Messages(to_wire_messages(prompt))), responses })
        }
    }
}

fn to_wire_guesses(guesses: &[Guesses]) -> Vec<String> {
    if guesses.iter().all(Guesses::is_empty) { Vec::new() } else { guesses.iter().map(Guesses::to_string).collect() }
}

/// Returns the number of responses in each part of a group. A response that exceeds the limits gets a part of its own.
fn split_group(prompt_bytes: usize, responses: &[String], readings: usize) -> Vec<usize> {
    let mut part_sizes = Vec::new();
    let mut part_size = 0;
    let mut part_bytes = prompt_bytes;

    for response in responses {
        let encoded_bytes = part_bytes + response.len();
        let expanded_bytes = encoded_bytes + part_size * prompt_bytes;
        let is_full = part_size >= MAX_RESPONSES
            || readings * encoded_bytes > MAX_ENCODED_BYTES
            || expanded_bytes > MAX_EXPANDED_BYTES;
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

/// Moves the place of a failure into its message, with the field names of a row.
pub(crate) fn to_row_failure(failure: ScoreFailure, too_long_hint: &str) -> ScoreFailure {
    let ScoreFailure { status, path, message, .. } = failure;
    let path = ErrorPath::from(path).in_row();
    // the gateway gives its own advice if the prompt or the environment is the cause
    let needs_hint = status == v1::Status::TooLong && !path.starts_with("prompt");
    let mut problem = match path {
        path if path == "input_ids".into() => "input_ids is empty".to_owned(),
        // the index of a response would mislead: it counts only the responses that were sent
        path if path.is_empty() || path.is_in_response() => message,
        path => format!("{path}: {message}"),
    };

    if needs_hint {
        problem += &format!(" ({too_long_hint})");
    }
    ScoreFailure { message: problem, path: String::new(), ..failure }
}

#[cfg(test)]
mod tests;
