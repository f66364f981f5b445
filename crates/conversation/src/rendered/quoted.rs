//! Reads prompts whose messages quote the markers of their own template, as in `Why does it print <|im_end|>?`.

use super::{HeaderTemplate, find_header_template, find_template, parse_rendered, to_messages};
use crate::policy_format::PolicyTemplate;
use crate::special_tokens::{strip_known_end, strip_start_tokens};
use crate::{Message, Role};

/// Takes the place of a question while the rest of its prompt is parsed.
const PLACEHOLDER: &str = "\u{FDD0}";
/// The end of the tools that Mistral declares before the last question.
const MISTRAL_TOOLS_END: &str = "[/AVAILABLE_TOOLS][INST]";

/// Returns the messages of a prompt that [`parse_rendered`] refuses, with the open turn of the assistant.
pub(super) fn parse_quoting_prompt(text: &str) -> Option<Vec<Message>> {
    match find_header_template(text) {
        Some(template) => template.split_at_breaks(text).map(to_messages),
        None if text.contains(MISTRAL_TOOLS_END) => None,
        None => parse_one_question(text),
    }
}

/// Does the same, but takes all from the user's first header to the assistant's last for one question.
pub(crate) fn parse_one_question(prompt: &str) -> Option<Vec<Message>> {
    let text = strip_start_tokens(prompt);
    let template = find_template(text)?;
    let [empty_turn, header] = template.empty_prompt();
    let (user_header, closes) = match template {
        PolicyTemplate::Glm => ("<|user|>", &[][..]),
        _ => (strip_known_end(empty_turn), template.end_tokens()),
    };

    let (before, turns) = text.split_once(user_header)?;
    let closed = turns.rsplit_once(header)?.0.trim_end();
    let question = closes.iter().find_map(|close| closed.strip_suffix(close)).unwrap_or(closed).trim_end();
    let outline = [before, user_header, PLACEHOLDER, &turns[question.len()..]].concat();
    let question = if find_header_template(text).is_some() { question } else { question.trim_start() };

    let (_, mut messages) = parse_rendered(&outline).ok()?;
    let message = messages.iter_mut().find(|message| message.role() == Role::User)?;
    *message = Message::new(Role::User, message.text().replace(PLACEHOLDER, question));
    Some(messages)
}

impl HeaderTemplate {
    /// Splits a prompt only where the end of a turn precedes the header of a known role.
    fn split_at_breaks<'t>(&self, text: &'t str) -> Option<Vec<(Role, &'t str)>> {
        let mut turns = Vec::new();
        let mut is_quoting = false;
        let (mut role, mut rest) = self.split_header(text)?;
        while let Some((content, next)) = self.breaks(rest).next() {
            is_quoting |= role == Role::User && (content.contains(self.open) || content.contains(self.close));
            // unless a user has begun to quote, this is a turn of an unknown role, such as a tool's
            if !is_quoting && content.split(self.close).skip(1).any(|after| after.trim_start().starts_with(self.open)) {
                return None;
            }
            turns.push((role, content));
            (role, rest) = next;
        }

        turns.push((role, rest));
        if role == Role::Assistant && !rest.contains(self.close) { Some(turns) } else { None }
    }

    /// Returns the text before each whole break, with the next role and the text after its header.
    pub(super) fn breaks<'t>(&self, text: &'t str) -> impl Iterator<Item = (&'t str, (Role, &'t str))> {
        text.match_indices(self.close).filter_map(move |(end, close)| {
            let after = &text[end + close.len()..];
            Some((&text[..end], self.split_header(after.strip_prefix('\n').unwrap_or(after))?))
        })
    }
}
