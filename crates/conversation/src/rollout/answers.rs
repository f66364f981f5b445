//! Reduces the assistant's messages to their answers, for [`Reasoning::Drop`](crate::Reasoning::Drop).

use super::turn::PolicyTurn;
use crate::reasoning::{EMPTY_REASONING, OMITTED_REASONING, OTHER_REASONING_FIELDS, find_tags};
use crate::{
    ALL_REASONING_TAGS, Content, Guess, Guesses, Input, ItemError, ItemErrorKind, Message, PolicyFormat,
    REASONING_FIELDS, Role,
};

/// Returns the input without reasoning. Token ids stay as they are.
///
/// # Errors
/// If a rendered text has reasoning: it is not known where its messages begin and end.
pub fn drop_reasoning(input: &Input, format: PolicyFormat) -> Result<Input, ItemError> {
    let mut dropped = Input { start: input.start.clone(), ..input.with_content(input.content.clone()) };
    let (messages, responses) = match &mut dropped.content {
        Content::Messages(messages) => (messages, &mut [][..]),
        Content::Group { prompt, responses } => (prompt, &mut responses[..]),
        Content::Text(_) if input.start.is_completed || input.start.lacks_answer => return Ok(input.clone()),
        Content::Text(text) if text.split(EMPTY_REASONING).any(has_tags) => {
            return Err(ItemErrorKind::RenderedReasoning.into());
        }
        Content::Text(_) | Content::TokenIds(_) => return Ok(input.clone()),
    };
    let first_turn = input.prompt_messages(format);
    let prefill_at = |position| if position == first_turn { input.start.prefill.as_str() } else { "" };

    // other roles keep their tags: a prompt may ask for them
    let turns = messages.iter_mut().enumerate().filter(|(_, message)| message.role() == Role::Assistant);
    let of_turns: Guesses = turns.map(|(index, message)| drop_from(message, prefill_at(index), format)).collect();

    for (index, guesses) in dropped.guesses.iter_mut().enumerate() {
        *guesses = input.guesses_of(index) | of_turns;
        if let Some(response) = responses.get_mut(index) {
            let turn = PolicyTurn::of_text(response, prefill_at(messages.len()), format);
            *guesses = *guesses | doubt(&turn, format);
            if let Some(answer) = without_block(&turn) {
                *response = answer;
            }
        }
    }
    Ok(dropped)
}

fn has_tags(text: &str) -> bool {
    find_tags(text, &ALL_REASONING_TAGS).next().is_some()
}

fn drop_from(message: &mut Message, prefill: &str, format: PolicyFormat) -> Guesses {
    let turn = PolicyTurn::of_message(message, prefill, format);
    let guesses = doubt(&turn, format);
    if let Some(answer) = without_block(&turn) {
        *message = message.clone().with_text(answer);
    }
    for name in REASONING_FIELDS.into_iter().chain(OTHER_REASONING_FIELDS).chain([OMITTED_REASONING]) {
        message.fields_mut().shift_remove(name);
    }
    guesses
}

/// Returns the content without its block and the whitespace after that; `None` if it has no block.
fn without_block(turn: &PolicyTurn<'_>) -> Option<String> {
    turn.block?;
    Some([turn.lead.trim_start(), [turn.answer, turn.call_text].concat().trim_start()].concat())
}

/// Returns a guess if the dropped text may be no reasoning, or if some reasoning may remain.
fn doubt(turn: &PolicyTurn<'_>, format: PolicyFormat) -> Guesses {
    if turn.is_unopened() || turn.starts_with_channel() || (!format.is_declared() && turn.has_later_tags()) {
        return Guess::Reasoning.into();
    }
    Guesses::default()
}
