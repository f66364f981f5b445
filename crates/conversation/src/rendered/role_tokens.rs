//! Parses the templates that have one token for each role: `<|user|>2 + 2?<|assistant|>4`.

use super::{Turns, response_beyond_close, strip_separator};
use crate::Role;
use crate::policy_format::PolicyTemplate;
use crate::special_tokens::{find_marker, is_mentioned_at, strip_end_tokens, strip_known_end};

/// A template whose turns start with the token of their role.
pub(super) struct RoleTokenTemplate {
    pub(super) name: PolicyTemplate,
    /// The text before the first turn.
    start: &'static str,
    roles: &'static [(Role, &'static str)],
    /// The tokens that end a turn, in the variants of the template.
    closes: &'static [&'static str],
}

pub(super) const DEEPSEEK_USER: &str = "<｜User｜>";
const DEEPSEEK_ASSISTANT: &str = "<｜Assistant｜>";
const DEEPSEEK: RoleTokenTemplate = RoleTokenTemplate {
    name: PolicyTemplate::DeepSeek,
    start: "",
    roles: &[(Role::System, "<｜System｜>"), (Role::User, DEEPSEEK_USER), (Role::Assistant, DEEPSEEK_ASSISTANT)],
    closes: &["<｜end▁of▁sentence｜>"],
};
const GLM: RoleTokenTemplate = RoleTokenTemplate {
    name: PolicyTemplate::Glm,
    start: "[gMASK]<sop>",
    roles: &[
        (Role::System, "<|system|>"),
        (Role::User, "<|user|>"),
        (Role::Assistant, "<|assistant|>"),
        (Role::Tool, "<|observation|>"),
    ],
    closes: &[],
};
/// The templates of Phi-3, Zephyr and Tulu.
const PHI: RoleTokenTemplate = RoleTokenTemplate {
    name: PolicyTemplate::Phi3,
    start: "",
    roles: &[(Role::System, "<|system|>"), (Role::User, "<|user|>"), (Role::Assistant, "<|assistant|>")],
    closes: &["<|end|>", "</s>", "<|endoftext|>", "<|end_of_text|>"],
};
const TEMPLATES: [&RoleTokenTemplate; 3] = [&DEEPSEEK, &GLM, &PHI];

// text that these templates add to the messages
const EFFORT_PREFIX: &str = "Reasoning Effort: ";
const NO_REASONING_SUFFIX: &str = "/nothink";
pub(super) const NO_REASONING_PREFIXES: [&str; 2] = ["<think></think>", "</think>"];

// === impl RoleTokenTemplate ===

impl RoleTokenTemplate {
    /// Returns the template that has rendered a text, which is without its start tokens.
    pub(super) fn find(text: &str) -> Option<&'static Self> {
        for template in TEMPLATES {
            if text.strip_prefix(template.start).is_some_and(|rest| template.split_role(rest.trim_start()).is_some()) {
                return Some(template);
            }
        }

        // DeepSeek writes the system text first, without a token
        let (system, turns) = text.split_once(DEEPSEEK_USER)?;
        let answer_start = turns.rfind(DEEPSEEK_ASSISTANT)?;
        let is_quoted = is_mentioned_at(text, system.len()) && is_mentioned_at(turns, answer_start);
        (!is_quoted && find_marker(system).is_none()).then_some(&DEEPSEEK)
    }

    /// Returns the tokens of the roles in all templates.
    pub(super) fn all_tokens() -> impl Iterator<Item = &'static str> {
        TEMPLATES.iter().flat_map(|template| template.roles).map(|(_, token)| *token)
    }

    /// Splits a text into turns. Whitespace around them is dropped, because the variants of a template differ there.
    pub(super) fn parse<'t>(&self, text: &'t str) -> Turns<'t> {
        let text = &text[self.start.len()..];
        let text = if self.closes.is_empty() { strip_known_end(text) } else { text };
        let (system, mut rest) = text.split_at(self.turn_length(Role::System, text));

        let mut turns = vec![(Role::System, system.trim())];
        while let Some((role, turn)) = self.split_role(rest) {
            if role == Role::Assistant && turns.iter().all(|(role, _)| *role == Role::System) {
                return Err("the assistant's turn comes before the user's".to_owned());
            }

            let (content, after) = turn.split_at(self.turn_length(role, turn));
            let content = strip_separator(self.strip_close(content)?);
            // a response continues the last turn
            let content = if role == Role::Assistant && after.is_empty() { content } else { content.trim_end() };
            if role == Role::Tool {
                turns.extend(split_results(content).map(|result| (role, result)));
            } else {
                turns.push((role, strip_additions(role, content)));
            }
            rest = after;
        }
        Ok(turns)
    }

    /// Returns the role whose token starts the text, and the text after that token.
    fn split_role<'t>(&self, text: &'t str) -> Option<(Role, &'t str)> {
        self.roles.iter().find_map(|(role, token)| Some((*role, text.strip_prefix(token)?)))
    }

    /// Returns the position and the role of each token of a role.
    fn find_roles(&self, text: &str) -> impl Iterator<Item = (usize, Role)> {
        text.match_indices('<').filter_map(|(position, _)| Some((position, self.split_role(&text[position..])?.0)))
    }

    /// Returns the number of bytes before the next turn.
    fn turn_length(&self, role: Role, text: &str) -> usize {
        let mut tokens = self.find_roles(text);
        if role != Role::Assistant {
            // Phi's `What does <|assistant|> mean?` has no break. In the other templates, the token alone is one.
            let is_quoted =
                |position| self.name == PolicyTemplate::Phi3 && position > 0 && is_mentioned_at(text, position);
            return tokens.map(|(position, _)| position).find(|position| !is_quoted(*position)).unwrap_or(text.len());
        }

        // a policy can write any token, and its response still needs a score
        let Some((end, _)) = tokens.find(|(_, next)| *next != Role::Assistant) else { return text.len() };
        let content = text[..end].trim_end();
        let is_closed = self.closes.is_empty() || self.closes.iter().any(|close| content.ends_with(close));
        if is_closed || tokens.any(|(_, next)| next == Role::Assistant) { end } else { text.len() }
    }

    fn strip_close<'t>(&self, turn: &'t str) -> Result<&'t str, String> {
        match self.closes.iter().find(|close| turn.contains(**close)) {
            Some(close) => response_beyond_close(turn, close),
            None => Ok(strip_end_tokens(turn)),
        }
    }
}

/// Removes the text with which a template sets the policy's reasoning.
fn strip_additions(role: Role, content: &str) -> &str {
    match role {
        Role::System if content.starts_with(EFFORT_PREFIX) => {
            content.split_once('\n').map_or("", |(_, instructions)| instructions.trim_start())
        }
        Role::User => content.strip_suffix(NO_REASONING_SUFFIX).unwrap_or(content),
        Role::Assistant => NO_REASONING_PREFIXES
            .iter()
            .find_map(|prefix| content.strip_prefix(prefix))
            .map_or(content, strip_separator),
        _ => content,
    }
}

/// Returns the results in a tool's turn, without the tags that GLM puts around each.
fn split_results(content: &str) -> impl Iterator<Item = &str> {
    let results = content.trim_end_matches("</tool_response>").split("</tool_response>");
    results.map(|result| result.trim_start().trim_start_matches("<tool_response>").trim())
}
