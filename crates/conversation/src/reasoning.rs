//! Removes the reasoning from the assistant's messages, for [`Reasoning::Drop`](crate::Reasoning::Drop).

use crate::{Content, Input, ItemError, ItemErrorKind, Message, Role};

/// The fields that contain a message's reasoning, in order of precedence. Templates read the first.
pub const REASONING_FIELDS: [&str; 3] = ["reasoning_content", "thinking", "reasoning"];
/// The field that the reader sets if a message came with reasoning that it cannot hold, such as encrypted reasoning.
pub(crate) const OMITTED_REASONING: &str = "omitted_reasoning";
/// Text that Qwen's templates add before an answer without reasoning.
pub(crate) const EMPTY_REASONING: &str = "<think>\n\n</think>\n\n";
/// The tags with which templates open a block of reasoning, and those that close it.
pub const REASONING_TAGS: [[&str; 2]; 4] =
    [["<think>", "</think>"], ["[THINK]", "[/THINK]"], ["<seed:think>", "</seed:think>"], ["<thought>", "</thought>"]];

/// The channel in which gpt-oss reasons, and the text around its messages.
const ANALYSIS_CHANNEL: &str = "analysis";
const ANALYSIS_TAGS: [&str; 2] =
    ["<|channel|>analysis<|message|>", "<|end|><|start|>assistant<|channel|>final<|message|>"];

/// Returns the input without reasoning. Token ids stay as they are.
///
/// # Errors
/// If a rendered text has reasoning: it is not known where its messages begin and end.
pub fn drop_reasoning(input: &Input) -> Result<Input, ItemError> {
    Ok(input.with_content(match &input.content {
        Content::Messages(messages) => Content::Messages(messages.iter().map(drop_from_message).collect()),
        Content::Group { prompt, responses } => Content::Group {
            prompt: prompt.iter().map(drop_from_message).collect(),
            responses: responses.iter().map(|response| drop_from_text(response)).collect(),
        },
        Content::Text(text) if text.split(EMPTY_REASONING).any(has_tags) => {
            return Err(ItemErrorKind::RenderedReasoning.into());
        }
        Content::Text(_) | Content::TokenIds(_) => input.content.clone(),
    }))
}

fn has_tags(text: &str) -> bool {
    REASONING_TAGS.as_flattened().iter().chain(&ANALYSIS_TAGS).any(|tag| text.contains(tag))
}

/// Returns a message without reasoning. Other roles keep their tags: a prompt may ask for them.
fn drop_from_message(message: &Message) -> Message {
    if message.role() != Role::Assistant {
        return message.clone();
    }

    let message = message.clone().without_fields(&REASONING_FIELDS).without_fields(&[OMITTED_REASONING]);
    if message.fields().get("channel").is_some_and(|channel| channel == ANALYSIS_CHANNEL) {
        return message.with_text(String::new());
    }
    if !has_tags(message.text()) {
        return message;
    }
    let answer = drop_from_text(message.text());
    message.with_text(answer)
}

fn drop_from_text(text: &str) -> String {
    REASONING_TAGS
        .iter()
        .chain([&ANALYSIS_TAGS])
        .fold(text.to_owned(), |text, [open, close]| drop_blocks(&text, open, close))
}

/// Removes the blocks between two tags, and the whitespace between them and the start of the answer.
fn drop_blocks(text: &str, open: &str, close: &str) -> String {
    let mut answer = String::new();
    let mut rest = text;

    while let Some((before, after)) = rest.split_once(close) {
        match before.split_once(open) {
            Some((kept, _)) => answer.push_str(kept),
            // the policy's template has opened the block as part of the prompt
            None => answer.clear(),
        }

        rest = after;
        if answer.trim_start().is_empty() {
            answer.clear();
            rest = rest.trim_start();
        }
    }

    // a response that was truncated while it reasoned has no closing tag
    answer.push_str(rest.split_once(open).map_or(rest, |(kept, _)| kept));
    answer
}

#[cfg(test)]
mod tests;
