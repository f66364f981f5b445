//! Tool calls as text: a name and its arguments in JSON, between fixed texts.
//!
//! ```text
//! open  name  middle  arguments  next  name  middle  arguments  close
//! ```

use memchr::memmem;
use serde_json::{Deserializer, Map, Value, json};

/// The tag of [the standard notation](CallNotation::standard).
pub(crate) const CALL_TAG: &str = "<tool_call>";

/// Number of bytes by which calls may be longer than the template would write them. Parsing loses padding and repeated
/// keys, in which a policy could hide text.
const MAX_LAYOUT_BYTES: usize = 64;

/// The texts around the tool calls of one turn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallNotation {
    /// The text before the first name.
    pub open: String,
    /// The text between a name and its arguments.
    pub middle: String,
    /// The text between arguments and the next name.
    pub next: String,
    /// The text after the last arguments.
    pub close: String,
}

impl CallNotation {
    /// Returns the notation of Hermes and Qwen, for a reward model whose template has none.
    pub fn standard() -> Self {
        let open = format!("{CALL_TAG}\n{{\"name\": \"");
        let close = "}\n</tool_call>".to_owned();
        Self { next: format!("{close}\n{open}"), middle: "\", \"arguments\": ".to_owned(), open, close }
    }

    /// Writes one or more calls.
    pub fn write(&self, calls: &[Value]) -> String {
        let calls: Vec<_> = calls.iter().map(|call| self.write_call(call.get("function").unwrap_or(call))).collect();
        format!("{}{}{}", self.open, calls.join(&self.next), self.close)
    }

    fn write_call(&self, function: &Value) -> String {
        let has_known_fields =
            function.as_object().is_some_and(|fields| fields.keys().all(|key| key == "name" || key == "arguments"));
        let arguments = match &function["arguments"] {
            _ if !has_known_fields => spaced_json(function),
            Value::Null => "{}".to_owned(),
            Value::String(malformed) => malformed.clone(),
            arguments => spaced_json(arguments),
        };
        [function["name"].as_str().unwrap_or_default(), &self.middle, &arguments].concat()
    }

    /// Returns the position at which the first call of a text seems to start.
    pub fn find(&self, text: &str) -> Option<usize> {
        memmem::find(text.as_bytes(), self.open.split_whitespace().next()?.as_bytes())
    }

    /// Parses a text that consists of calls; `None` if one is malformed, or if other text follows.
    pub(crate) fn parse(&self, text: &str) -> Option<Vec<Value>> {
        let name_end = self.middle.trim_start().chars().next().unwrap_or('{');

        let mut calls = Vec::new();
        let mut rest = text;
        while let Some(call) = skip_markup(rest, if calls.is_empty() { &self.open } else { &self.next }) {
            let (name, after_name) = call.split_at(call.find(name_end)?);
            let json = skip_markup(after_name, &self.middle)?;
            let mut objects = Deserializer::from_str(json).into_iter::<Map<String, Value>>();
            let arguments = objects.next()?.ok()?;
            calls.push(json!({"type": "function", "function": {"name": name.trim(), "arguments": arguments}}));
            rest = &json[objects.byte_offset()..];
        }

        let is_complete = !calls.is_empty() && skip_markup(rest, &self.close)?.trim().is_empty();
        if is_complete && text.len() <= self.write(&calls).len() + MAX_LAYOUT_BYTES { Some(calls) } else { None }
    }
}

/// Returns the text after some markup at its start. Their whitespace may differ.
fn skip_markup<'t>(text: &'t str, markup: &str) -> Option<&'t str> {
    let mut characters = markup.chars().filter(|character| !character.is_whitespace());
    characters.try_fold(text, |rest, character| rest.trim_start().strip_prefix(character))
}

/// Writes JSON with a space after each comma and colon, as chat templates do.
fn spaced_json(value: &Value) -> String {
    match value {
        Value::Array(list) => format!("[{}]", Vec::from_iter(list.iter().map(spaced_json)).join(", ")),
        Value::Object(fields) => {
            let fields = fields.iter().map(|(key, field)| format!("{}: {}", json!(key), spaced_json(field)));
            format!("{{{}}}", Vec::from_iter(fields).join(", "))
        }
        scalar => scalar.to_string(),
    }
}
