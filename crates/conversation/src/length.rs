//! The length of a response, which is the same whether it arrives as a policy's text or as messages.

use serde_json::Value;

use crate::{Content, Input, Message, PolicyFormat, REASONING_FIELDS, Role};

/// The spaces and line breaks around reasoning that are a template's layout.
const MAX_LAYOUT_SPACES: usize = 8;

/// Returns the characters of each response, with its reasoning and its tool calls; None for text and for token ids.
///
/// A response is all that the assistant has written since the user's last message, or in the whole of an episode.
pub fn response_lengths(mut input: &Input, format: PolicyFormat) -> Option<Vec<usize>> {
    // a response must not become shorter by a guessed turn
    while let Some(fallback) = &input.fallback {
        input = fallback;
    }

    match &input.content {
        Content::Messages(messages) => Some(vec![turns_length(messages, format)]),
        Content::Group { prompt, responses } => {
            let earlier = turns_length(prompt, format);
            Some(responses.iter().map(|response| earlier + text_length(response, format)).collect())
        }
        Content::Text(_) | Content::TokenIds(_) => None,
    }
}

fn turns_length(messages: &[Message], format: PolicyFormat) -> usize {
    let turns = messages.iter().rev().take_while(|message| format.has_turns || message.role() != Role::User);
    turns.filter(|message| message.role() == Role::Assistant).map(|message| message_length(message, format)).sum()
}

fn message_length(message: &Message, format: PolicyFormat) -> usize {
    let fields = message.fields();
    let mut length = text_length(message.text(), format);
    length += REASONING_FIELDS.iter().find_map(|name| fields.get(*name)).map_or(0, value_length);

    for call in fields.get("tool_calls").and_then(Value::as_array).into_iter().flatten() {
        let function = call.get("function").unwrap_or(call);
        length += value_length(&function["name"]) + value_length(&function["arguments"]);
    }
    length
}

/// The delimiters of a named policy's reasoning do not count, because messages lack them. Padding around them does.
fn text_length(text: &str, format: PolicyFormat) -> usize {
    let (reasoning, answer) = format.policy().map_or((None, text), |policy| policy.response.split(text));
    let reasoning = reasoning.unwrap_or_default();
    let spaces = |text: &str| text.matches(char::is_whitespace).count();
    let padding = spaces(text).saturating_sub(spaces(reasoning) + spaces(answer) + MAX_LAYOUT_SPACES);
    reasoning.chars().count() + answer.chars().count() + padding
}

fn value_length(value: &Value) -> usize {
    match value {
        Value::Null => 0,
        Value::String(text) => text.chars().count(),
        other => other.to_string().chars().count(),
    }
}
