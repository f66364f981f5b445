//! Parses the prompts of base models, whose turns have words as labels: `User: 2 + 2?\nAssistant:`.

use super::marker::strip_response_end;
use crate::{Doubt, ItemErrorKind, Message, Role};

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

/// Returns the messages of a prompt whose last turn is the assistant's, and open; `None` for any other text. Text before
/// the first turn is the system message.
pub(super) fn parse_labelled_prompt(text: &str) -> Option<Result<Vec<Message>, ItemErrorKind>> {
    // the assistant's last label is near the end of a policy's prompt
    let end = &text[text.floor_char_boundary(text.len().saturating_sub(MAX_LAST_TURN_BYTES))..];
    if !end.contains(':') {
        return None;
    }
    FORMATS.iter().filter(|labels| end.contains(labels.assistant)).find_map(|labels| labels.parse(text))
}

/// Returns the messages of a whole conversation as HH-RLHF stores it.
pub(crate) fn parse_transcript(text: &str) -> Option<Vec<Message>> {
    // its turns are paragraphs
    let labels = TurnLabels { user: "\nHuman:", assistant: "\nAssistant:" };
    Some(labels.split_lines(text.trim_start().strip_prefix("Human:")?))
}

/// True if the text after the assistant's label cannot be a whole turn.
pub(super) fn is_open_turn(prefill: &str) -> bool {
    prefill.trim().is_empty() || ["<think>", "</think>"].iter().any(|tag| prefill.trim_end().ends_with(tag))
}

impl TurnLabels {
    fn parse(&self, text: &str) -> Option<Result<Vec<Message>, ItemErrorKind>> {
        let (before, prefill) = text.rsplit_once(self.assistant)?;
        if !before.ends_with(char::is_whitespace) {
            return None;
        }

        let (preamble, turns) = before.split_once(self.user)?;
        // within a sentence, the label is only mentioned
        if preamble.trim_end_matches(' ').ends_with(|last| !".!?>\n".contains(last)) {
            return None;
        }

        if !is_open_turn(prefill) {
            Doubt::PromptAsMessage.warn_once();
            return None;
        }

        let mut messages = Vec::new();
        if !preamble.trim().is_empty() {
            Doubt::PromptAsTurns.warn_once();
            let system = ["System:", "SYSTEM:", "### System:"].iter().find_map(|label| preamble.strip_prefix(label));
            messages.push(Message::new(Role::System, system.unwrap_or(preamble).trim()));
        }

        let turns = if turns.ends_with('\n') { Some(self.split_lines(turns)) } else { self.split_inline(turns) };
        match turns {
            Some(turns) if !preamble.contains(self.assistant) && !prefill.contains(self.user) => messages.extend(turns),
            _ => {
                let problem = format!("{:?} or {:?} may begin a turn or be part of one", self.user, self.assistant);
                return Some(Err(ItemErrorKind::Rendered(problem)));
            }
        }
        messages.push(Message::new(Role::Assistant, prefill.trim_start()));
        Some(Ok(messages))
    }

    /// Splits the text after the user's first label at the labels that start a line.
    fn split_lines(&self, turns: &str) -> Vec<Message> {
        let mut messages = Vec::new();
        for exchange in turns.split(&format!("\n{}", self.user)) {
            for (index, turn) in exchange.split(&format!("\n{}", self.assistant)).enumerate() {
                let role = if index == 0 { Role::User } else { Role::Assistant };
                let content = turn.strip_prefix(' ').unwrap_or(turn);
                let content = if role == Role::Assistant { strip_response_end(content) } else { content };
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
