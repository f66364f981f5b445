//! Parses the prompts of base models, whose turns have words as labels: `User: 2 + 2?\nAssistant:`.

use crate::special_tokens::strip_response_end;
use crate::{Message, Role};

/// The labels of the turns in one format.
struct TurnLabels {
    user: &'static str,
    assistant: &'static str,
}

/// The formats of Alpaca, Guanaco, SOLAR, DeepSeek-R1-Zero, HH-RLHF and Vicuna. A label precedes those that it contains.
const FORMATS: [TurnLabels; 6] = [
    TurnLabels { user: "### Instruction:", assistant: "### Response:" },
    TurnLabels { user: "### Human:", assistant: "### Assistant:" },
    TurnLabels { user: "### User:", assistant: "### Assistant:" },
    TurnLabels { user: "User:", assistant: "Assistant:" },
    TurnLabels { user: "Human:", assistant: "Assistant:" },
    TurnLabels { user: "USER:", assistant: "ASSISTANT:" },
];

/// Maximum size of the assistant's last label with the text that begins its turn.
const MAX_LAST_TURN_BYTES: usize = 512;

/// Returns the messages of a prompt whose last turn is the assistant's. Text before the first turn is the system
/// message. If the caller has not declared this format, such text and a begun answer mean that the turns are quoted.
pub(super) fn parse_labelled_prompt(text: &str, is_declared: bool) -> Option<Vec<Message>> {
    formats_of_prompt(text).find_map(|labels| labels.parse(text, is_declared))
}

/// True if a text has the user's label, and the assistant's near its end.
pub(super) fn has_labels(text: &str) -> bool {
    formats_of_prompt(text).next().is_some()
}

fn formats_of_prompt(text: &str) -> impl Iterator<Item = &'static TurnLabels> {
    let end = &text[text.floor_char_boundary(text.len().saturating_sub(MAX_LAST_TURN_BYTES))..];
    FORMATS.iter().filter(move |labels| end.contains(labels.assistant) && text.contains(labels.user))
}

/// Returns the labels with the user's label that comes first in a text.
fn first_labels(text: &str) -> Option<&'static TurnLabels> {
    let found = FORMATS.iter().filter_map(|labels| Some((text.find(labels.user)?, labels)));
    Some(found.min_by_key(|(position, _)| *position)?.1)
}

/// Returns the assistant's label in a text of several turns.
pub(super) fn assistant_label(text: &str) -> Option<&'static str> {
    Some(first_labels(text)?.assistant)
}

/// Returns an empty message of the user, and the turns of a response to it.
pub(super) fn parse_episode(response: &str) -> Option<Vec<Message>> {
    let labels = first_labels(response)?;
    Some(labels.split_lines(&["\n", labels.assistant, response].concat()))
}

/// Returns the messages of a whole conversation as HH-RLHF stores it.
pub(crate) fn parse_transcript(text: &str) -> Option<Vec<Message>> {
    // its turns are paragraphs
    let labels = TurnLabels { user: "\nHuman:", assistant: "\nAssistant:" };
    Some(labels.split_lines(text.trim_start().strip_prefix("Human:")?))
}

/// True if the text after the assistant's label cannot be a whole turn.
fn is_open_turn(prefill: &str) -> bool {
    prefill.trim().is_empty() || ["<think>", "</think>"].iter().any(|tag| prefill.trim_end().ends_with(tag))
}

impl TurnLabels {
    fn parse(&self, text: &str, is_declared: bool) -> Option<Vec<Message>> {
        let (before, prefill) = text.rsplit_once(self.assistant)?;
        if !before.ends_with(char::is_whitespace) {
            return None;
        }

        let (preamble, turns) = before.split_once(self.user)?;
        if preamble.contains(self.assistant) || prefill.contains(self.user) {
            return None;
        }

        let system = ["System:", "SYSTEM:", "### System:"].iter().find_map(|label| preamble.strip_prefix(label));
        let has_preamble = !preamble.trim().is_empty();
        let is_quoted = (has_preamble && system.is_none()) || !is_open_turn(prefill);
        if is_quoted && !is_declared {
            return None;
        }

        let mut messages = Vec::new();
        if has_preamble {
            messages.push(Message::new(Role::System, strip_response_end(system.unwrap_or(preamble)).trim()));
        }
        messages.extend(if turns.ends_with('\n') { self.split_lines(turns) } else { self.split_inline(turns)? });
        messages.push(Message::new(Role::Assistant, prefill.trim_start()));
        Some(messages)
    }

    /// Splits the text after the user's first label at the labels that start a line.
    fn split_lines(&self, turns: &str) -> Vec<Message> {
        let mut messages = Vec::new();
        for exchange in turns.split(&format!("\n{}", self.user)) {
            for (index, turn) in exchange.split(&format!("\n{}", self.assistant)).enumerate() {
                let role = if index == 0 { Role::User } else { Role::Assistant };
                // LLaMA-Factory's `default` ends every turn with the policy's EOS
                let content = strip_response_end(turn.strip_prefix(' ').unwrap_or(turn));
                messages.push(Message::new(role, content.trim_matches(['\r', '\n'])));
            }
        }
        messages
    }

    /// Splits turns without line breaks at the assistant's end tokens. Returns `None` if there are further labels.
    fn split_inline(&self, turns: &str) -> Option<Vec<Message>> {
        let mut messages = Vec::new();
        let mut rest = turns;
        while let Some((exchange, later)) = rest.split_once("</s>")
            && let Some(later) = later.trim_start().strip_prefix(self.user)
        {
            let (question, answer) = exchange.split_once(self.assistant)?;
            messages.extend([Message::new(Role::User, question.trim()), Message::new(Role::Assistant, answer.trim())]);
            rest = later;
        }
        messages.push(Message::new(Role::User, rest.trim()));

        let has_label =
            messages.iter().any(|turn| turn.text().contains(self.user) || turn.text().contains(self.assistant));
        if has_label { None } else { Some(messages) }
    }
}
