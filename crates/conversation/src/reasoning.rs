//! Removes the reasoning from the assistant's messages, for [`Reasoning::Drop`](crate::Reasoning::Drop).

use crate::policy_format::PolicyTemplate;
use crate::{Content, Guess, Guesses, Input, ItemError, ItemErrorKind, Message, PolicyFormat, Role};

/// The fields that contain a message's reasoning, in order of precedence. Templates read the first.
pub const REASONING_FIELDS: [&str; 3] = ["reasoning_content", "thinking", "reasoning"];
/// Fields in which some servers repeat the reasoning of [`REASONING_FIELDS`], or return it instead.
pub(crate) const OTHER_REASONING_FIELDS: [&str; 4] = ["reasoningContent", "reasoning_text", "thought", "thoughts"];
/// The field that the reader sets if a message came with reasoning that it cannot hold, such as encrypted reasoning.
pub(crate) const OMITTED_REASONING: &str = "omitted_reasoning";
/// Text that Qwen's templates add before an answer without reasoning.
pub(crate) const EMPTY_REASONING: &str = "<think>\n\n</think>\n\n";
/// The tags with which templates open a block of reasoning, and those that close it.
pub const REASONING_TAGS: [[&str; 2]; 4] = [THINK_TAGS, MISTRAL_TAGS, SEED_TAGS, THOUGHT_TAGS];
/// These tags, and the channels in which other templates reason.
pub const ALL_REASONING_TAGS: [[&str; 2]; 6] =
    [THINK_TAGS, MISTRAL_TAGS, SEED_TAGS, THOUGHT_TAGS, GEMMA_TAGS, ANALYSIS_TAGS];

const THINK_TAGS: [&str; 2] = ["<think>", "</think>"];
const MISTRAL_TAGS: [&str; 2] = ["[THINK]", "[/THINK]"];
const SEED_TAGS: [&str; 2] = ["<seed:think>", "</seed:think>"];
const THOUGHT_TAGS: [&str; 2] = ["<thought>", "</thought>"];
const GEMMA_TAGS: [&str; 2] = ["<|channel>thought", "<channel|>"];

/// The channel in which gpt-oss reasons, and the text around its messages.
const ANALYSIS_CHANNEL: &str = "analysis";
const ANALYSIS_TAGS: [&str; 2] =
    ["<|channel|>analysis<|message|>", "<|end|><|start|>assistant<|channel|>final<|message|>"];

/// Returns the input without reasoning. Token ids stay as they are.
///
/// # Errors
/// If a rendered text has reasoning: it is not known where its messages begin and end.
pub fn drop_reasoning(input: &Input, format: PolicyFormat) -> Result<Input, ItemError> {
    let mut dropped = input.with_content(input.content.clone());
    let (messages, responses) = match &mut dropped.content {
        Content::Messages(messages) => (messages, &mut [][..]),
        Content::Group { prompt, responses } => (prompt, &mut responses[..]),
        Content::Text(text) if text.split(EMPTY_REASONING).any(has_tags) => {
            return Err(ItemErrorKind::RenderedReasoning.into());
        }
        Content::Text(_) | Content::TokenIds(_) => return Ok(input.clone()),
    };

    // other roles keep their tags: a prompt may ask for them
    let turns = messages.iter_mut().filter(|message| message.role() == Role::Assistant);
    let of_turns: Guesses = turns.map(|message| drop_from_message(message, format)).collect();
    for (index, guesses) in dropped.guesses.iter_mut().enumerate() {
        let of_response = responses.get_mut(index).map(|text| drop_from_text(text, format)).unwrap_or_default();
        *guesses = input.guesses_of(index) | of_turns | of_response;
    }
    Ok(dropped)
}

fn has_tags(text: &str) -> bool {
    ALL_REASONING_TAGS.as_flattened().iter().any(|tag| text.contains(tag))
}

fn drop_from_message(message: &mut Message, format: PolicyFormat) -> Guesses {
    for name in REASONING_FIELDS.into_iter().chain(OTHER_REASONING_FIELDS).chain([OMITTED_REASONING]) {
        message.fields_mut().shift_remove(name);
    }

    let is_analysis = message.fields().get("channel").is_some_and(|channel| channel == ANALYSIS_CHANNEL);
    let mut answer = if is_analysis { String::new() } else { message.text().to_owned() };
    let guesses = drop_from_text(&mut answer, format);
    if answer.len() < message.text().len() {
        *message = message.clone().with_text(answer);
    }
    guesses
}

/// Removes the leading block, and the whitespace after it. Later tags stay, so that they hide nothing of the answer.
fn drop_from_text(text: &mut String, format: PolicyFormat) -> Guesses {
    if let Some(policy) = format.policy()
        && let (Some(_), answer) = policy.response.split(text)
    {
        *text = answer.trim_start().to_owned();
        return Guesses::default();
    }

    let tags = match format.template {
        None | Some(PolicyTemplate::Literal) => &ALL_REASONING_TAGS[..],
        Some(PolicyTemplate::Mistral) => &[THINK_TAGS, MISTRAL_TAGS],
        Some(_) => &[THINK_TAGS],
    };

    let mut is_guess = false;
    let answer = if let Some([_, close]) = tags.iter().find(|[open, _]| text.trim_start().starts_with(open)) {
        // a response that was truncated while it reasoned has no closing tag
        text.split_once(close).map_or("", |(_, answer)| answer.trim_start())
    } else if let Some(answer) = after_unopened_block(text, if format.is_declared() { &[THINK_TAGS] } else { tags }) {
        is_guess = true;
        answer.trim_start()
    } else {
        is_guess = starts_with_channel(text);
        text.as_str()
    };

    *text = answer.to_owned();
    if is_guess || (!format.is_declared() && has_tags(text)) { Guess::Reasoning.into() } else { Guesses::default() }
}

/// True if a text starts with the reasoning of gpt-oss or Gemma, or with what remains of it without special tokens.
fn starts_with_channel(text: &str) -> bool {
    let is_analysis = text.strip_prefix(ANALYSIS_CHANNEL).is_some_and(|rest| rest.starts_with(char::is_alphanumeric));
    is_analysis || [ANALYSIS_TAGS[0], GEMMA_TAGS[0], "thought\n"].iter().any(|start| text.starts_with(start))
}

/// Returns the text after the first tag, if that closes a block: the policy's template has opened it in the prompt.
fn after_unopened_block<'t>(text: &'t str, tags: &[[&str; 2]]) -> Option<&'t str> {
    let first_tag = tags.as_flattened().iter().filter_map(|tag| text.find(tag)).min()?;
    tags.iter().find_map(|[_, close]| text[first_tag..].strip_prefix(close))
}

#[cfg(test)]
mod tests;
