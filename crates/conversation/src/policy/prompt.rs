//! Splits a rendered prompt, or an episode, into its turns.

use std::borrow::Cow;
use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::pattern::{Pattern, PatternMatch, PromptTools};
use crate::Role;

/// The text that a template writes around turns.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct PromptForm {
    /// The BOS token, which a trainer may leave out or repeat.
    pub start_token: Option<String>,
    /// The texts between that token and the first question.
    pub heads: Vec<Pattern>,
    /// The text between a question and the assistant's turn.
    pub header: String,
    /// The texts between turns, including the header.
    pub separators: Vec<Separator>,
    /// Further heads and separators. [`Policy::register`](super::Policy::register) derives them from the others.
    #[serde(skip)]
    pub derived: DerivedLayouts,
    /// The ways in which a prompt ends. The first is the default.
    pub switches: Vec<Switch>,
    /// The special tokens between questions and answers.
    pub markers: Vec<String>,
}

/// The layouts that follow from the learned ones, so that a digest need not cover them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DerivedLayouts {
    /// The heads of a prompt in which the assistant speaks first.
    pub(super) greeting_heads: Vec<Pattern>,
    pub(super) separators: Vec<Separator>,
}

/// The text between two turns.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct Separator {
    /// The role before it.
    pub from: Role,
    /// The role after it.
    pub to: Role,
    /// Its text.
    pub pattern: Pattern,
}

/// The text around the last header, with which a template switches reasoning on or off.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct Switch {
    /// The text after a question, such as `/nothink`.
    pub suffix: String,
    /// The start of the assistant's turn, such as `<think>`.
    pub prefill: String,
    /// True if the template also writes that before earlier answers.
    pub prefills_history: bool,
}

/// A prompt that awaits a response.
#[derive(Debug, PartialEq, Eq)]
pub struct ParsedPrompt<'t> {
    /// The complete turns.
    pub turns: Vec<(Role, Cow<'t, str>)>,
    /// The tools that its head declares.
    pub tools: PromptTools,
    /// The start of the assistant's turn, by the template or by the caller.
    pub prefill: Cow<'t, str>,
}

impl PromptForm {
    /// Parses a prompt; `None` if the template has not rendered it.
    pub fn parse<'t>(&self, prompt: &'t str) -> Option<ParsedPrompt<'t>> {
        let (first_role, PatternMatch { system, tools, rest }) = match self.match_head(&self.heads, prompt) {
            Some(head) => (Role::User, head),
            None => (Role::Assistant, self.match_head(&self.derived.greeting_heads, prompt)?),
        };
        let mut turns = system.map_or_else(Vec::new, |text| self.split_turns(Role::System, text));
        turns.extend(self.split_turns(first_role, rest));
        let (_, mut prefill) = turns.pop_if(|(role, _)| *role == Role::Assistant)?;

        // a question can quote a header that is plain text
        if let Some((quoted, rest)) = prefill.rsplit_once(&self.header)
            && !self.has_marker(&prefill)
        {
            turns.last_mut()?.1.to_mut().extend([&self.header, quoted]);
            prefill = rest.to_owned().into();
        }

        // any text can be a system message that has no token before it, so then only the end shows a prompt
        let is_of_template = self.prefills().any(|known| known == prefill);
        if !is_of_template && (self.has_marker(&prefill) || !self.starts_prompt(prompt)) {
            return None;
        }

        for switch in self.switches.iter().filter(|switch| switch.prefill == prefill && !switch.suffix.is_empty()) {
            for (_, text) in turns.iter_mut().filter(|(role, _)| *role == Role::User) {
                if let Some(question) = text.strip_suffix(&switch.suffix) {
                    *text = question.to_owned().into();
                }
            }
        }
        Some(ParsedPrompt { turns, tools, prefill })
    }

    /// Returns the texts with which the template begins the assistant's turn, the default first.
    pub fn prefills(&self) -> impl Iterator<Item = &str> {
        self.switches.iter().map(|switch| switch.prefill.as_str())
    }

    /// Removes the BOS tokens and the whitespace at the start of a text.
    pub fn strip_start<'t>(&self, text: &'t str) -> &'t str {
        let text = text.trim_start();
        self.start_token.as_deref().map_or(text, |token| text.trim_start_matches(token).trim_start())
    }

    /// True if a text starts as the template's prompts do, and goes on with its markup.
    pub(crate) fn starts_prompt(&self, prompt: &str) -> bool {
        let text = self.strip_start(prompt);
        let has_head =
            self.heads.iter().map(Pattern::first_text).any(|head| !head.is_empty() && text.starts_with(head));
        let has_token = text.len() < prompt.trim_start().len() || self.starts_with_marker(text);
        (has_head || has_token) && text.contains(&self.header)
    }

    /// Returns the length of the first prompt in a text of prompt and response.
    pub(crate) fn prompt_length(&self, text: &str) -> Option<usize> {
        let (_, turn) = text.split_once(&self.header)?;
        let prefill = self.prefills().filter(|prefill| turn.starts_with(prefill)).map(str::len).max();
        Some(text.len() - turn.len() + prefill.unwrap_or_default())
    }

    /// True if the template itself writes this token after a turn of the assistant.
    pub(crate) fn follows_answers(&self, token: &str) -> bool {
        let mut separators = self.separators.iter().filter(|separator| separator.from == Role::Assistant);
        separators.any(|separator| separator.pattern.first_text().trim_start().starts_with(token))
    }

    /// True if a text has any token of the separators.
    pub(crate) fn has_marker(&self, text: &str) -> bool {
        self.markers.iter().any(|marker| text.contains(marker))
    }

    /// True if a text has two such tokens in a row, as before a turn with an unknown role.
    pub(crate) fn has_turn_break(&self, text: &str) -> bool {
        self.markers.iter().any(|marker| {
            text.match_indices(marker).any(|(start, _)| self.starts_with_marker(&text[start + marker.len()..]))
        })
    }

    fn starts_with_marker(&self, text: &str) -> bool {
        let text = text.trim_start_matches('\n');
        self.markers.iter().any(|marker| text.starts_with(marker))
    }

    /// Returns the match that leaves the least to the messages: a default system prompt is the template's own.
    fn match_head<'t>(&self, heads: &[Pattern], prompt: &'t str) -> Option<PatternMatch<'t>> {
        let text = self.strip_start(prompt);
        let matches = heads.iter().filter_map(|head| head.match_start(text));
        matches
            .filter(|found| found.system.is_none_or(|text| !text.contains(&self.header)))
            .min_by_key(|found| (found.system.map_or(0, str::len) + found.rest.len(), found.system.is_some()))
    }

    /// Splits a text that starts inside a turn of this role.
    pub(crate) fn split_turns<'t>(&self, mut role: Role, text: &'t str) -> Vec<(Role, Cow<'t, str>)> {
        let mut starts_separator = [false; 256];
        for byte in self.all_separators().filter_map(|separator| separator.pattern.first_text().bytes().next()) {
            starts_separator[usize::from(byte)] = true;
        }

        let mut turns = Vec::new();
        let mut turn_start = 0;
        let mut is_json = false;
        for (position, byte) in text.bytes().enumerate() {
            if starts_separator[usize::from(byte)]
                && position >= turn_start
                && let Some((separator, length)) = self.match_separator(role, &text[position..])
            {
                let turn = &text[turn_start..position];
                turns.push((role, if is_json { unescape(turn) } else { turn.into() }));
                role = separator.to;
                turn_start = position + length;
                is_json = separator.pattern.opens_string();
            }
        }
        turns.push((role, text[turn_start..].into()));
        turns
    }

    fn all_separators(&self) -> impl Iterator<Item = &Separator> {
        self.separators.iter().chain(&self.derived.separators)
    }

    /// Returns the longest separator at the start of a text, with its length. That of a tool may extend the user's.
    fn match_separator(&self, role: Role, text: &str) -> Option<(&Separator, usize)> {
        let candidates = self.all_separators().filter(|separator| separator.from == role);
        let matches = candidates
            .filter_map(|separator| Some((separator, text.len() - separator.pattern.match_start(text)?.rest.len())));
        matches.min_by_key(|(_, length)| Reverse(*length))
    }
}

/// Decodes the inside of a JSON string, as which some templates write the result of a tool.
fn unescape(text: &str) -> Cow<'_, str> {
    serde_json::from_str::<String>(&format!("\"{text}\"")).map_or(text.into(), Cow::Owned)
}
