//! Placeholders such as `{{ reference }}` in the texts of a rubric, and the columns of a row that fill them.

use std::ops::Range;

use serde_json::Value;

use super::names::RUBRIC_HOLDERS;
use super::row::{JsonRow, Record as _};

/// The name of a column in double braces.
#[derive(Debug, PartialEq, Eq)]
pub struct Placeholder<'a> {
    /// The name of the column.
    pub name: &'a str,
    /// The place in the text, with the braces.
    pub range: Range<usize>,
    /// True if it follows a backslash, and so is plain text.
    pub is_escaped: bool,
}

/// Returns the placeholders of a text. Other double braces, as in formulas and JSON, are plain text.
pub fn placeholders(text: &str) -> impl Iterator<Item = Placeholder<'_>> {
    text.match_indices("{{").filter_map(|(start, _)| {
        let inner = &text[start + 2..];
        // a filter or a field counts as a part of the name, so that it is refused and not shown to the judge
        let len = inner.find(|letter: char| !letter.is_alphanumeric() && !"_ .|-".contains(letter))?;
        let name = inner[..len].trim();
        if len < 2 || !inner[len..].starts_with("}}") || !name.starts_with(char::is_alphabetic) {
            return None;
        }
        Some(Placeholder { name, range: start..start + len + 4, is_escaped: text[..start].ends_with('\\') })
    })
}

/// Returns the names in single braces, as Python's `format` has them. Arguments such as `\boxed{answer}` are none.
pub fn format_fields(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices('{').filter_map(|(start, _)| {
        let inner = &text[start + 1..];
        let (name, rest) = inner.split_at(inner.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_')?);
        let is_name = name.len() > 1 && name.starts_with(char::is_alphabetic) && rest.starts_with('}');
        let is_argument =
            text[..start].ends_with(|letter: char| letter.is_ascii_alphanumeric() || "{}\\_^".contains(letter));
        (is_name && !is_argument).then_some(name)
    })
}

/// Returns the value of a column in the JSON of a row, or else in an object such as its `metadata`.
pub fn find_column(row: &[u8], name: &str) -> Option<Value> {
    let row = JsonRow::parse(row).ok()?;
    value_of(&row, name).or_else(|| {
        RUBRIC_HOLDERS.iter().find_map(|holder| {
            let json = row.json_text(holder)?;
            let nested = serde_json::from_str::<String>(json);
            value_of(&JsonRow::parse(nested.as_deref().unwrap_or(json).as_bytes()).ok()?, name)
        })
    })
}

/// Null, NaN and an empty cell are no values.
fn value_of(row: &JsonRow<'_>, name: &str) -> Option<Value> {
    match serde_json::from_str(row.json_text(name)?).ok()? {
        Value::String(text) if text.trim().is_empty() => None,
        value => Some(value),
    }
}
