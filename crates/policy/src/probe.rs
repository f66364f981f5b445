//! Renders conversations of placeholders.
//!
//! Each probe is rendered twice, with other dates, names and values. The words that differ become gaps.

use std::cell::Cell;
use std::iter;

use conversation::{Pattern, Piece, Role};
use jinja::{CompileOptions, Template};
use prompt::ChatFiles;
use serde_json::{Map, Value, json};

use crate::error::Error;
use crate::markup::Markup;

// the texts of messages
pub(crate) const SYSTEM: &str = "Qzsystem";
pub(crate) const QUESTION: &str = "Qzquestion";
pub(crate) const REASONING: &str = "Qzreasoning";
pub(crate) const ANSWER: &str = "Qzanswer";
pub(crate) const FOLLOW_UP: &str = "Qzfollowup";

// private-use characters, which stand for the gaps of a pattern
pub(crate) const VALUE_GAP: &str = "\u{f0010}";
pub(crate) const SYSTEM_GAP: &str = "\u{f0011}";
pub(crate) const TOOLS_GAP: &str = "\u{f0012}";
pub(crate) const NOTATION_GAP: &str = "\u{f0013}";

/// Two dates that differ in each field, as do the days before them.
const DATES: [&str; 2] = ["2031-03-17", "2042-11-28"];

/// Maximum number of steps in all renderings of a template: a few seconds of work. The heaviest template of TRL needs
/// about a third of it.
const MAX_STEPS: u64 = 50_000_000;

/// The variables of a template, for each of the two renderings.
#[derive(Clone, Default)]
pub(crate) struct Probe([Map<String, Value>; 2]);

/// The template of a policy.
pub(crate) struct Prober<'a> {
    pub(crate) files: &'a ChatFiles,
    pub(crate) markup: Markup,
    /// One for each date.
    templates: [Template; 2],
    /// The steps that all further renderings may take.
    budget: Cell<u64>,
}

// === impl Probe ===

impl Probe {
    /// Creates a probe with the default variables.
    pub(crate) fn of(turns: &[(Role, &str)]) -> Self {
        Self::default().with_turns(turns)
    }

    pub(crate) fn with_turns(&self, turns: &[(Role, &str)]) -> Self {
        let messages: Value = turns.iter().map(|(role, text)| message(*role, text)).collect();
        self.with_messages([messages.clone(), messages])
    }

    /// Sets the messages. Unless the assistant has the last one, they are a prompt.
    pub(crate) fn with_messages(&self, messages: [Value; 2]) -> Self {
        let last = messages[0].as_array().and_then(|list| list.last());
        let is_prompt = last.is_some_and(|last| last["role"] != Role::Assistant.as_str());
        self.with_pair("messages", messages).with("add_generation_prompt", is_prompt.into())
    }

    pub(crate) fn with(&self, name: &str, value: Value) -> Self {
        self.with_pair(name, [value.clone(), value])
    }

    pub(crate) fn with_pair(&self, name: &str, values: [Value; 2]) -> Self {
        let mut probe = self.clone();
        for (variables, value) in iter::zip(&mut probe.0, values) {
            variables.insert(name.to_owned(), value);
        }
        probe
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0[0].contains_key(name)
    }
}

pub(crate) fn message(role: Role, text: &str) -> Value {
    json!({"role": role, "content": text})
}

/// Returns a question, and an answer with reasoning under each name that templates read.
pub(crate) fn reasoning_probe(question: &str, reasoning: &str, answer: &str) -> Probe {
    let mut answer = message(Role::Assistant, answer);
    for field in conversation::REASONING_FIELDS {
        answer[field] = reasoning.into();
    }
    let messages = json!([message(Role::User, question), answer]);
    Probe::default().with_messages([messages.clone(), messages])
}

// === impl Prober ===

impl<'a> Prober<'a> {
    pub(crate) fn new(files: &'a ChatFiles) -> Result<Self, Error> {
        let Some(source) = &files.template else {
            return Err(Error::NoTemplate(
                files.named_tokens.get("eos_token").map_or("TOKEN", String::as_str).to_owned(),
            ));
        };
        Self::with_source(files, source)
    }

    /// Creates the prober of one of the policy's templates.
    pub(crate) fn with_source(files: &'a ChatFiles, source: &str) -> Result<Self, Error> {
        let mut globals: Map<_, _> =
            files.named_tokens.iter().map(|(name, token)| (name.clone(), json!(token))).collect();
        globals.extend(["tools", "documents", "add_generation_prompt"].map(|name| (name.to_owned(), Value::Null)));
        let [first, second] = DATES.map(|date| {
            let date = date.parse().map_err(Error::Template)?;
            let options =
                CompileOptions { globals: globals.clone(), variable_names: vec!["messages".to_owned()], date };
            Template::compile(source, &options).map_err(|error| Error::Template(error.to_string()))
        });

        let templates = [first?, second?];
        Ok(Self { files, markup: Markup::new(files, templates[0].literals()), templates, budget: Cell::new(MAX_STEPS) })
    }

    pub(crate) fn template(&self) -> &Template {
        &self.templates[0]
    }

    /// Fails if the steps have run out. Failed renderings are often skipped, so the format would be incomplete.
    pub(crate) fn check_budget(&self) -> Result<(), Error> {
        if self.budget.get() == 0 { Err(Error::TooMuchWork) } else { Ok(()) }
    }

    /// Returns a special token, such as `eos_token`.
    pub(crate) fn token(&self, name: &str) -> Option<&'a str> {
        self.files.named_tokens.get(name).map(String::as_str).filter(|token| !token.trim().is_empty())
    }

    /// Returns the first rendering, as a trainer would send it.
    pub(crate) fn render(&self, probe: &Probe) -> Result<String, Error> {
        self.template().render_within(&probe.0[0], &self.budget).map_err(|error| Error::Template(error.to_string()))
    }

    /// Returns the text with a [`VALUE_GAP`] for each word in which the renderings differ; `None` if they differ in more.
    pub(crate) fn render_with_gaps(&self, probe: &Probe) -> Option<String> {
        let first = self.render(probe).ok()?;
        let second = self.templates[1].render_within(&probe.0[1], &self.budget).ok()?;
        if first == second {
            return Some(first);
        }

        let [units, others] = [&first, &second].map(|text| self.markup.units(text));
        if units.len() != others.len() {
            return None;
        }
        Some(
            iter::zip(units, others)
                .map(|((_, unit), (_, other))| if unit == other { unit } else { VALUE_GAP })
                .collect(),
        )
    }

    /// Returns what the template writes after a placeholder.
    pub(crate) fn after(&self, probe: &Probe, placeholder: &str) -> Option<String> {
        Some(self.render_with_gaps(probe)?.split_once(placeholder)?.1.to_owned())
    }

    /// Returns what the template writes between two placeholders.
    pub(crate) fn between(&self, probe: &Probe, first: &str, second: &str) -> Option<String> {
        Some(self.after(probe, first)?.split_once(second)?.0.to_owned())
    }
}

/// Converts a text with gaps.
pub(crate) fn to_pattern(text: &str) -> Pattern {
    let mut pieces = Vec::new();
    for character in text.split_inclusive(|_| true) {
        match (character, pieces.last_mut()) {
            (VALUE_GAP, _) => pieces.push(Piece::Value),
            (SYSTEM_GAP, _) => pieces.push(Piece::System),
            (TOOLS_GAP, _) => pieces.push(Piece::Tools),
            (NOTATION_GAP, _) => pieces.push(Piece::ToolNotation),
            (_, Some(Piece::Text(text))) => text.push_str(character),
            _ => pieces.push(Piece::Text(character.to_owned())),
        }
    }
    Pattern(pieces)
}

/// Returns the first of all equal elements, in their order.
pub(crate) fn distinct<T: PartialEq>(elements: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut list = Vec::new();
    for element in elements {
        if !list.contains(&element) {
            list.push(element);
        }
    }
    list
}
