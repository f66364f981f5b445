//! The columns of a row that wordings and criteria read, such as `{{ reference }}`.

use std::borrow::Cow;

use conversation::{ItemErrorKind, Placeholder, placeholders};
use prompt::remove_markers;
use serde_json::{Map, Value};

use crate::error::{check_limit, invalid};
use crate::limits::{MAX_COLUMNS, MAX_RUBRIC_BYTES};

/// The values of columns, by name.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ColumnValues {
    pub(crate) values: Map<String, Value>,
    /// The size of all values as text.
    pub(crate) bytes: usize,
}

impl ColumnValues {
    /// Reads columns of a row. Each must have a value.
    pub(crate) fn read(names: &[&str], column: impl Fn(&str) -> Option<Value>) -> Result<Self, ItemErrorKind> {
        check_limit(names.len(), MAX_COLUMNS, "columns in placeholders")?;

        let mut columns = Self::default();
        for &name in names {
            let json = remove_markers(&column(name).ok_or_else(|| unfilled(name))?.to_string());
            columns.bytes += json.len();
            check_limit(columns.bytes, MAX_RUBRIC_BYTES, "bytes of columns in placeholders")?;
            columns.values.insert(name.to_owned(), serde_json::from_str(&json).map_err(|_| unfilled(name))?);
        }
        Ok(columns)
    }

    /// Returns values with which a judge is tried.
    pub(crate) fn sample(names: &[String]) -> Self {
        Self { values: names.iter().map(|name| (name.clone(), Value::from("1"))).collect(), bytes: names.len() }
    }

    /// Replaces the placeholders in the text of a criterion. A value is never searched for further ones.
    pub(crate) fn fill(&self, text: &str) -> String {
        let mut filled = String::new();
        let mut end = 0;
        for Placeholder { name, range, is_escaped } in placeholders(text) {
            if is_escaped {
                filled.push_str(&text[end..range.start - 1]);
                end = range.start;
            } else if let Some(value) = self.values.get(name) {
                filled.extend([&text[end..range.start], &as_text(value)]);
                end = range.end;
            }
        }
        remove_markers(&(filled + &text[end..]))
    }
}

fn as_text(value: &Value) -> Cow<'_, str> {
    match value {
        Value::String(text) => text.into(),
        other => other.to_string().into(),
    }
}

/// Returns the error for a placeholder without a value.
pub(crate) fn unfilled(name: &str) -> ItemErrorKind {
    invalid(format!(
        "nothing fills the placeholder {{{{ {name} }}}}: give the row, or its metadata, a column {name} with a value; \
         in a criterion, a backslash before the braces makes them plain text"
    ))
}

/// Returns the error for the name of a column in single braces.
pub(crate) fn single_braces(name: &str) -> ItemErrorKind {
    invalid(format!("nothing fills {{{name}}}: write {{{{ {name} }}}} for the column, or {{ {name} }} for plain text"))
}
