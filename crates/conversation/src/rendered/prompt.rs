//! Recognises a prompt that a chat template has already rendered, so that it is not rendered a second time.
//!
//! Trainers log such prompts with the special tokens, or decode them without. In the second case only the names of the
//! roles remain: `user\n2 + 2?\nassistant\n`.

use super::labelled::{is_open_turn, parse_labelled_prompt};
use super::marker::{find_marker, strip_known_end, strip_start_tokens};
use super::role_tokens::RoleTokenTemplate;
use super::{Turns, find_header_template, is_mistral, parse_rendered, to_message};
use crate::{Doubt, ItemErrorKind, Message, Role};

/// A template as it looks without its special tokens.
struct StrippedTemplate {
    /// The text between the content of a message and the next role.
    before_role: &'static str,
    after_role: &'static str,
    /// Name of the assistant in this template.
    assistant: &'static str,
}

/// The templates of Llama 3, ChatML and Gemma.
const STRIPPED_TEMPLATES: [StrippedTemplate; 3] = [
    StrippedTemplate { before_role: "", after_role: "\n\n", assistant: "assistant" },
    StrippedTemplate { before_role: "\n", after_role: "\n", assistant: "assistant" },
    StrippedTemplate { before_role: "\n", after_role: "\n", assistant: "model" },
];

/// Returns the messages of a rendered prompt; `None` if the text is not one. If the last message is the assistant's, the
/// response continues it.
pub(crate) fn parse_rendered_prompt(prompt: &str) -> Result<Option<Vec<Message>>, ItemErrorKind> {
    let text = strip_start_tokens(prompt);
    if find_header_template(text).is_some() || is_mistral(text) || RoleTokenTemplate::find(text).is_some() {
        let (_, messages) = parse_rendered(text)?;
        let is_answered = messages.last().is_some_and(|last| last.role() == Role::Assistant);
        if is_answered && strip_known_end(text) != text {
            return Err(ItemErrorKind::Rendered("it ends with a complete turn of the assistant".to_owned()));
        }
        return Ok(Some(messages));
    }

    if let Some(marker) = find_marker(prompt) {
        return Err(ItemErrorKind::Rendered(format!("it has {marker}, but does not start like any known template")));
    }

    if let Some(template) = STRIPPED_TEMPLATES.iter().find(|template| template.matches(text)) {
        let turns = template.parse(text).map_err(ItemErrorKind::Rendered)?;
        if turns.last().is_some_and(|(_, prefill)| !is_open_turn(prefill)) {
            Doubt::PromptAsTurns.warn_once();
        }
        return Ok(Some(turns.into_iter().filter_map(|(role, content)| to_message(role, content)).collect()));
    }
    if has_joined_roles(text) {
        return Err(ItemErrorKind::Rendered("without its special tokens, its turns cannot be separated".to_owned()));
    }
    parse_labelled_prompt(text).transpose()
}

/// True for what remains of a template that has only special tokens around its roles: `user2 + 2?assistant`.
fn has_joined_roles(text: &str) -> bool {
    let Some(turns) = text.strip_suffix("assistant") else { return false };
    (turns.starts_with("system") || turns.starts_with("user")) && !turns.ends_with(' ')
}

// === impl StrippedTemplate ===

impl StrippedTemplate {
    /// True if the text starts with a role, and the assistant has a turn in it.
    fn matches(&self, text: &str) -> bool {
        self.split_first_role(text).is_some() && text.contains(&self.marker(self.assistant))
    }

    /// Returns the text that starts any turn but the first.
    fn marker(&self, role: &str) -> String {
        [self.before_role, role, self.after_role].concat()
    }

    /// Returns the role of the first turn, and the text after it.
    fn split_first_role<'t>(&self, text: &'t str) -> Option<(Role, &'t str)> {
        let after = |role: Role| text.strip_prefix(role.as_str())?.strip_prefix(self.after_role);
        [Role::System, Role::User].into_iter().find_map(|role| Some((role, after(role)?)))
    }

    /// Splits the text into turns. Content can look like a marker, so the roles must come in the usual order.
    fn parse<'t>(&self, text: &'t str) -> Turns<'t> {
        let ambiguous = || "its special tokens were removed, and the remaining roles do not alternate".to_owned();
        let markers = [(Role::User, self.marker("user")), (Role::Assistant, self.marker(self.assistant))];
        let next_turn = |text: &str| {
            let found = markers.iter().filter_map(|(role, marker)| Some((*role, text.find(marker)?, marker.len())));
            found.min_by_key(|(_, position, _)| *position)
        };

        let mut turns = Vec::new();
        let (mut role, mut rest) = self.split_first_role(text).ok_or_else(ambiguous)?;
        while let Some((next_role, position, marker_bytes)) = next_turn(rest) {
            let expected_role = if role == Role::User { Role::Assistant } else { Role::User };
            if next_role != expected_role {
                return Err(ambiguous());
            }
            turns.push((role, &rest[..position]));
            role = next_role;
            rest = &rest[position + marker_bytes..];
        }

        turns.push((role, rest));
        if role == Role::Assistant { Ok(turns) } else { Err(ambiguous()) }
    }
}
