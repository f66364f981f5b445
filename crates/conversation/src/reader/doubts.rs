//! Warns the user of a command of rows that get a score, but are probably not read as intended.
//!
//! These are no guesses: a policy may write such rows on purpose, so no option refuses them and no result names them.

use std::sync::Once;

use super::messages::decode_messages;
use super::row::Record;
use crate::{Content, Guess, Input, Message, ReadOptions, Role};

/// A sign that a row is misread.
struct Doubt {
    applies: fn(&Input) -> bool,
    is_about_prompt: bool,
    warning: &'static str,
    warned: Once,
}

static DOUBTS: [Doubt; 3] = [
    Doubt {
        applies: has_answered_prompt,
        is_about_prompt: true,
        warning: "the prompt ends with the assistant's turn, which the model reads before each response: unless \
            that turn is a prefill, remove it, or read the prompt as a finished chat beside other answers, with only \
            --column chosen=PROMPT --column rejected=RESPONSES",
        warned: Once::new(),
    },
    Doubt {
        applies: lacks_question,
        is_about_prompt: true,
        warning: "an answer is scored without any question: if another column has the question, pass \
            --column prompt=QUESTION --column response=ANSWER",
        warned: Once::new(),
    },
    Doubt {
        applies: has_messages_as_text,
        is_about_prompt: false,
        warning: "a response looks like a JSON list of messages, but the model reads it as text, with its brackets and \
            keys: unless the policy has written that, save the rows as JSON Lines, with lists in place of these strings",
        warned: Once::new(),
    },
];

/// Warns of each doubt at the first row of this process that raises it.
pub(super) fn warn_of_doubts(row: &impl Record, inputs: &[Input], options: ReadOptions) {
    for Doubt { applies, is_about_prompt, warning, warned } in &DOUBTS {
        let matters = !(*is_about_prompt && options.skips_prompt);
        if matters && !warned.is_completed() && inputs.iter().any(applies) {
            warned.call_once(|| tracing::warn!("{}", row.error((*warning).to_owned())));
        }
    }
}

fn has_answered_prompt(input: &Input) -> bool {
    // under a named format, that turn has become the start of the response
    if !input.start.prefill.is_empty() && input.guesses_of(0).contains(Guess::ResponseStart) {
        return true;
    }
    match (&input.content, input.start.messages) {
        (Content::Group { prompt, .. }, _) => prompt.last().is_some_and(is_assistant),
        (Content::Messages(messages), Some(response_len)) => {
            let (prompt, response) = messages.split_at(messages.len().saturating_sub(response_len));
            prompt.last().is_some_and(is_assistant) && response.first().is_some_and(is_assistant)
        }
        _ => false,
    }
}

fn lacks_question(input: &Input) -> bool {
    let (Content::Group { prompt: messages, .. } | Content::Messages(messages)) = &input.content else { return false };
    !messages.iter().any(|message| message.role() == Role::User && !message.text().trim().is_empty())
}

fn has_messages_as_text(input: &Input) -> bool {
    let is_messages = |text: &str| decode_messages("", text.trim()) != Ok(None);
    match &input.content {
        Content::Group { responses, .. } => responses.iter().any(|response| is_messages(response)),
        Content::Messages(messages) => messages.last().is_some_and(|last| is_messages(last.text())),
        Content::Text(_) | Content::TokenIds(_) => false,
    }
}

fn is_assistant(message: &Message) -> bool {
    message.role() == Role::Assistant
}
