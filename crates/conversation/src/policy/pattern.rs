//! The text that a template writes at one place, with gaps for what differs between prompts.

use serde::{Deserialize, Serialize};
use serde_json::{Deserializer, Value};

/// A text with gaps. A gap ends where the text after it first occurs, so matching never goes back.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct Pattern(pub Vec<Piece>);

/// A part of a [`Pattern`].
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Piece {
    /// The template's own text.
    Text(String),
    /// A part of a line that is no part of the conversation, such as a date or an effort of reasoning.
    Value,
    /// The system message.
    System,
    /// The tools, as JSON.
    Tools,
    /// The tools, in a notation of the template.
    ToolNotation,
}

/// The contents of the gaps of a pattern.
#[derive(Debug, Default)]
pub struct PatternMatch<'t> {
    /// The system message, if the pattern has a gap for one.
    pub system: Option<&'t str>,
    /// The tools.
    pub tools: PromptTools,
    /// The text after the match.
    pub rest: &'t str,
}

/// The tools that a rendered prompt declares.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum PromptTools {
    /// It has none.
    #[default]
    None,
    /// Their schemas.
    Json(Vec<Value>),
    /// Their schemas cannot be recovered.
    Notation,
}

const MAX_VALUE_BYTES: usize = 256;

impl Pattern {
    /// Matches the start of a text.
    pub fn match_start<'t>(&self, text: &'t str) -> Option<PatternMatch<'t>> {
        let mut found = PatternMatch { rest: text, ..PatternMatch::default() };
        for (index, piece) in self.0.iter().enumerate() {
            let rest = found.rest;
            let length = match piece {
                Piece::Text(text) if rest.starts_with(text) => text.len(),
                Piece::Text(_) => return None,
                Piece::Value => value_length(rest, self.text_at(index + 1)?)?,
                Piece::System => found.system.insert(rest.split_once(self.text_at(index + 1)?)?.0).len(),
                Piece::Tools => {
                    let (tools, length) = parse_tools(rest)?;
                    found.tools = PromptTools::Json(tools);
                    length
                }
                Piece::ToolNotation => {
                    found.tools = PromptTools::Notation;
                    rest.find(self.text_at(index + 1)?)?
                }
            };
            found.rest = &rest[length..];
        }
        Some(found)
    }

    /// Returns the text before the first gap.
    pub fn first_text(&self) -> &str {
        self.text_at(0).unwrap_or_default()
    }

    /// True if the text after it is the inside of a JSON string.
    pub(super) fn opens_string(&self) -> bool {
        matches!(self.0.last(), Some(Piece::Text(text)) if text.ends_with('"'))
    }

    fn text_at(&self, index: usize) -> Option<&str> {
        if let Piece::Text(text) = self.0.get(index)? { Some(text) } else { None }
    }
}

/// Ends a value at the first two bytes of the next text. A search for all of that could skip a sentence of the user.
fn value_length(text: &str, next: &str) -> Option<usize> {
    let delimiter = &next[..next.ceil_char_boundary(2)];
    let (value, _) = text[..text.floor_char_boundary(MAX_VALUE_BYTES)].split_once(delimiter)?;
    if value.is_empty() || value.contains('\n') { None } else { Some(value.len()) }
}

/// Parses the objects at the start of a text, between which there may be commas. Returns them and their length.
fn parse_tools(text: &str) -> Option<(Vec<Value>, usize)> {
    let mut tools = Vec::new();
    let mut rest = text;
    loop {
        let next = rest.trim_start_matches([',', ' ', '\n']);
        let mut values = Deserializer::from_str(next).into_iter::<Value>();
        match values.next() {
            // a question in JSON may follow them
            Some(Ok(tool)) if is_tool(&tool) => tools.push(tool),
            _ => break,
        }
        rest = &next[values.byte_offset()..];
    }
    if tools.is_empty() { None } else { Some((tools, text.len() - rest.len())) }
}

fn is_tool(value: &Value) -> bool {
    value["function"].is_object() || (value["name"].is_string() && value["parameters"].is_object())
}
