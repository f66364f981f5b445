//! Placeholders such as `{{ reference }}` in the texts of a rubric.

use std::ops::Range;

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
