//! Separates the answer in a turn of the assistant from its reasoning, and from the template's own text.

use serde::{Deserialize, Serialize};

use crate::reasoning::{MAX_LAYOUT_SPACES, split_at_tag};
use crate::{Message, Role};

/// The text that a template writes inside a turn of the assistant.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct ResponseForm {
    /// The text before the reasoning.
    pub reasoning_open: String,
    /// The text after it.
    pub reasoning_close: String,
    /// The texts before an answer, such as the name of a channel or an empty block of reasoning.
    pub answer_starts: Vec<String>,
    /// The texts with which a finished response ends.
    pub ends: Vec<String>,
    /// The tokens that may follow them.
    pub padding: Vec<String>,
}

impl ResponseForm {
    /// True if the reasoning stays in the content. The templates of reward models find it there only in these tags.
    pub fn has_inline_reasoning(&self) -> bool {
        self.reasoning_open == "<think>" && self.reasoning_close == "</think>"
    }

    /// True if a turn starts with reasoning that it does not close.
    pub fn is_open(&self, turn: &str) -> bool {
        self.starts_reasoning(turn) && !turn.contains(&self.reasoning_close)
    }

    pub(super) fn starts_reasoning(&self, turn: &str) -> bool {
        turn.trim_start().starts_with(&self.reasoning_open)
    }

    /// Returns the reasoning at the start of a turn, and the answer. Later delimiters are part of the answer.
    pub(crate) fn split<'t>(&self, turn: &'t str) -> (Option<&'t str>, &'t str) {
        let start = self.answer_start(turn);
        let block = turn.trim_start().strip_prefix(&self.reasoning_open);
        let Some(block) = block.filter(|_| start.trim().is_empty()) else { return (None, &turn[start.len()..]) };
        let Some((reasoning, rest)) = split_at_tag(block, &self.reasoning_close) else {
            return (Some(block.trim_matches('\n')), "");
        };

        let mut answer = rest.trim_start_matches('\n');
        let start = self.answer_start(answer);
        if !start.contains(&self.reasoning_close) {
            answer = &answer[start.len()..];
        }
        if self.is_cut_in_markup(answer) {
            answer = "";
        }
        let is_empty = reasoning.trim().is_empty() && reasoning.len() <= MAX_LAYOUT_SPACES;
        (if is_empty { None } else { Some(reasoning.trim_matches('\n')) }, answer)
    }

    /// True if a text stops between the tokens before reasoning or an answer, as `<|channel|>final` does.
    pub(crate) fn is_cut_in_markup(&self, text: &str) -> bool {
        let mut starts = self.answer_starts.iter().chain([&self.reasoning_open]);
        starts.any(|start| start.starts_with(text)) && text.contains('>')
    }

    /// Returns a turn as one text, with its reasoning as the policy wrote it.
    pub(crate) fn content<'t>(&self, turn: &'t str) -> &'t str {
        match self.split(turn) {
            (Some(_), _) => turn.trim_start(),
            (None, answer) => answer,
        }
    }

    pub(super) fn message(&self, turn: &str) -> Message {
        match self.split(turn) {
            (Some(reasoning), answer) if !self.has_inline_reasoning() => {
                Message::new(Role::Assistant, answer).with_reasoning(reasoning)
            }
            _ => Message::new(Role::Assistant, self.content(turn)),
        }
    }

    /// True if an answer has the delimiters of reasoning, or starts with the words of markup without its tokens.
    ///
    /// Decoded without special tokens, `<|channel|>final<|message|>4` is `final4`. An answer can start like that too.
    pub(crate) fn has_markup(&self, answer: &str) -> bool {
        let mut remains = self.answer_starts.iter().chain([&self.reasoning_open]).filter_map(|start| first_word(start));
        answer.contains(&self.reasoning_open)
            || answer.contains(&self.reasoning_close)
            || remains.any(|word| answer.trim_start().starts_with(word))
    }

    /// Returns the template's own text at the start of an answer.
    ///
    /// Some templates write a space there, which a trainer's decoder may have removed. Indentation is even, so ` 4` has
    /// that space, and `    x = 4` does not.
    fn answer_start(&self, text: &str) -> &str {
        let starts = self.answer_starts.iter().filter(|start| text.starts_with(*start));
        let start = starts.max_by_key(|start| start.len()).map_or("", String::as_str);
        let spaces = text.bytes().take_while(|byte| *byte == b' ').count();
        if start == " " && spaces.is_multiple_of(2) { "" } else { start }
    }
}

/// Returns the first text of some markup that is outside of its tokens.
fn first_word(markup: &str) -> Option<&str> {
    markup.split(['<', '>', '[', ']']).step_by(2).map(str::trim).find(|word| !word.is_empty())
}
