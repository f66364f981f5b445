//! One row of a data set: a JSON object. Its columns are parsed on demand, and its text is kept unchanged.

use std::borrow::Cow;
use std::ops::Range;

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{BadRow, RowLocation};

/// One row of a data set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    place: RowLocation,
    /// The JSON object on one line, as in the file.
    text: String,
    /// Names of the columns, and the range of each value in the text.
    columns: Vec<(String, Range<usize>)>,
}

const BOM: &[u8] = b"\xef\xbb\xbf";

// === impl Row ===

impl Row {
    /// Parses a line that contains a JSON object. The values of its columns are not checked until they are read.
    ///
    /// # Errors
    /// If the line does not contain a JSON object.
    pub fn parse(place: RowLocation, mut line: Vec<u8>) -> Result<Self, BadRow> {
        if line.starts_with(BOM) {
            line.drain(..BOM.len());
        }
        line.truncate(line.trim_ascii_end().len());

        let columns = conversation::split_columns(&line).map(|columns| {
            let start = line.as_ptr() as usize;
            let range =
                |value: &str| (value.as_ptr() as usize - start)..(value.as_ptr() as usize - start + value.len());
            columns.into_iter().map(|(name, value)| (name, range(value))).collect()
        });

        let text = String::from_utf8(line).map_err(|error| error.to_string());
        match columns.and_then(|columns| Ok((columns, text?))) {
            Ok((columns, text)) => Ok(Self { place, text, columns }),
            Err(problem) => Err(BadRow { place, problem }),
        }
    }

    /// Returns the position of the row.
    pub fn place(&self) -> &RowLocation {
        &self.place
    }

    /// Returns the text of the row, without the line end.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the names of the columns, in order.
    pub fn columns(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|(name, _)| name.as_str())
    }

    /// Returns the JSON text of a column's value; `None` if it is missing or null. A dot selects a field of an object:
    /// `chosen.answer` is the field `answer` of `chosen`, unless a column has exactly this name.
    pub fn json_text(&self, column: &str) -> Option<&str> {
        let find = |name: &str| self.columns.iter().rfind(|(known, _)| known == name);
        let value = match find(column) {
            Some((_, range)) => &self.text[range.clone()],
            None => {
                let (outer, path) = column.split_once('.')?;
                value_at_path(&self.text[find(outer)?.1.clone()], path)?
            }
        };
        (value != "null").then_some(value)
    }

    /// Works like [`json_text`](Self::json_text), but NaN is a missing value too, as in pandas.
    pub fn present_json(&self, column: &str) -> Option<&str> {
        self.json_text(column).filter(|json| *json != "NaN")
    }

    /// Returns the column with this name, or else one that differs only in letter case.
    pub fn find_column(&self, name: &str) -> Option<&str> {
        let exact = self.columns().find(|column| *column == name);
        exact.or_else(|| self.columns().find(|column| column.eq_ignore_ascii_case(name)))
    }

    /// Parses the value of a column; `None` if it is missing or null.
    ///
    /// # Errors
    /// If the value has another type.
    pub fn get<T: DeserializeOwned>(&self, column: &str) -> Result<Option<T>, BadRow> {
        let parse = |text: &str| {
            serde_json::from_str(text).map_err(|error| match text.strip_prefix("{\"") {
                Some(bytes) if bytes.starts_with(conversation::NOT_UTF8) => {
                    self.error(format!("{column} is not UTF-8"))
                }
                _ => self.error(format!("{column}: {error}")),
            })
        };
        self.json_text(column).map(parse).transpose()
    }

    /// Parses the value of a column that must exist.
    ///
    /// # Errors
    /// If the value is missing or has another type.
    pub fn require<T: DeserializeOwned>(&self, column: &str) -> Result<T, BadRow> {
        self.get(column)?.ok_or_else(|| self.missing(column))
    }

    /// Creates the error for a column without a value.
    pub fn missing(&self, column: &str) -> BadRow {
        let columns: Vec<_> = self.columns().take(20).collect();
        self.error(format!("no column {column}, it has {}", columns.join(", ")))
    }

    /// Returns the row as a line, with columns added or replaced.
    pub fn with_columns(&self, added: &[(&str, Value)]) -> String {
        let kept = self.columns.iter().filter(|(name, _)| added.iter().all(|(other, _)| name != other));
        let kept = kept.map(|(name, range)| (&**name, Cow::from(&self.text[range.clone()])));
        let added = added.iter().map(|(name, value)| (*name, Cow::from(value.to_string())));
        conversation::join_columns(kept.chain(added))
    }

    /// Creates an error for this row.
    pub fn error(&self, problem: impl Into<String>) -> BadRow {
        BadRow { place: self.place.clone(), problem: problem.into() }
    }
}

/// Returns the JSON text of the value at a path in an object.
fn value_at_path<'a>(text: &'a str, path: &str) -> Option<&'a str> {
    let columns = conversation::split_columns(text.as_bytes()).ok()?;
    let find = |name: &str| columns.iter().rfind(|(known, _)| known == name).map(|(_, value)| *value);
    find(path).or_else(|| {
        let (outer, path) = path.split_once('.')?;
        value_at_path(find(outer)?, path)
    })
}

#[cfg(test)]
mod tests;
