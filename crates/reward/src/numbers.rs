//! Reads the numbers of responses from a cell of a row: the results of a verifier, and stored scores.

use std::str::FromStr;
use std::sync::Arc;

use serde_json::{Value, json};

/// The number that a column has for one response.
#[derive(Debug, Clone, PartialEq)]
pub enum ResponseNumber {
    /// A finite number.
    Valid(f32),
    /// The row lacks the column, or the entry is empty.
    Absent,
    /// The start of a cell that cannot be read.
    Unreadable(Arc<str>),
}

/// The spellings of a missing entry.
pub const MISSING_ENTRIES: [&str; 5] = ["", "null", "None", "NaN", "nan"];
/// The field in which a client passes on a cell that it cannot read, so that the gateway's error can quote it.
const UNREADABLE_FIELD: &str = "unreadable";
const QUOTES: [char; 2] = ['\'', '"'];
const MAX_QUOTED_CHARS: usize = 60;

impl ResponseNumber {
    /// Returns the number, if there is one.
    pub fn get(&self) -> Option<f32> {
        if let Self::Valid(number) = self { Some(*number) } else { None }
    }

    /// Returns the entry of a list from which [`read_numbers`] reads it again.
    pub fn to_entry(&self) -> Value {
        if let Self::Unreadable(cell) = self { json!({ UNREADABLE_FIELD: **cell }) } else { self.get().into() }
    }

    /// Returns the number, or the reason why this column gives none.
    ///
    /// # Errors
    /// With a message that quotes the cell.
    pub fn require(&self, column: &str) -> Result<f32, String> {
        let need = format_args!("the row needs the column {column}, with one finite number for each response");
        match self {
            Self::Valid(number) => Ok(*number),
            Self::Absent => Err(need.to_string()),
            Self::Unreadable(cell) => Err(format!("{need}, but it has `{cell}`")),
        }
    }

    fn unreadable(cell: &str) -> Self {
        Self::Unreadable(format!("{cell:.MAX_QUOTED_CHARS$}").into())
    }

    fn parse(text: &str) -> Self {
        match parse_number(text).filter(|number: &f32| number.is_finite()) {
            Some(number) => Self::Valid(number),
            None if MISSING_ENTRIES.contains(&text.trim()) => Self::Absent,
            None => Self::unreadable(text),
        }
    }
}

/// Returns the number of each response from the value of a column. A single response needs no list.
///
/// A list of another length gives no numbers, because it is unknown to which responses they belong.
pub fn read_numbers(cell: Option<&Value>, responses: usize) -> Vec<ResponseNumber> {
    let Some(cell) = cell.filter(|cell| !cell.is_null()) else { return vec![ResponseNumber::Absent; responses] };
    let numbers = match cell {
        Value::Array(entries) => entries.iter().map(read_entry).collect(),
        _ => match cell.as_str().and_then(split_numbers) {
            Some(entries) => entries.into_iter().map(ResponseNumber::parse).collect(),
            None => vec![read_entry(cell)],
        },
    };
    if numbers.len() == responses { numbers } else { vec![ResponseNumber::unreadable(&text_of(cell)); responses] }
}

/// Does the same, and keeps the numbers of the conversations that are scored.
pub fn read_scored_numbers(
    cell: Option<&Value>,
    is_scored: impl ExactSizeIterator<Item = bool>,
) -> Vec<ResponseNumber> {
    let all = read_numbers(cell, is_scored.len()).into_iter().zip(is_scored);
    all.filter(|(_, is_scored)| *is_scored).map(|(number, _)| number).collect()
}

/// Checks that the numbers of a column are valid or absent.
///
/// # Errors
/// With a message that quotes the cell.
pub fn check_readable(numbers: &[ResponseNumber], column: &str) -> Result<(), String> {
    numbers
        .iter()
        .filter(|number| **number != ResponseNumber::Absent)
        .try_for_each(|number| number.require(column).map(drop))
}

/// Returns the entries of a list of numbers that a table has as a text; None for any other text.
///
/// | text | written by |
/// |---|---|
/// | `[1, None]`, `['1', '0']` | Python |
/// | `[1. 0.]`, `[ True False]` | NumPy, and so `datasets` |
/// | `[0,5; 1]` | a person with decimal commas |
pub fn split_numbers(text: &str) -> Option<Vec<&str>> {
    let list = text.trim().strip_prefix('[')?.strip_suffix(']')?;
    let entries: Vec<_> = match [';', ','].into_iter().find(|separator| list.contains(*separator)) {
        Some(separator) => list.split(separator).collect(),
        None => list.split_whitespace().collect(),
    };
    let entries = entries.into_iter().map(str::trim);

    // `[0,5 1]` must not give the first response a 0
    let is_one_entry =
        |entry: &str| (entry.starts_with(QUOTES) && entry.ends_with(QUOTES)) || !entry.contains([' ', '[', '{']);
    entries.clone().all(is_one_entry).then(|| entries.map(|entry| entry.trim_matches(QUOTES)).collect())
}

/// Parses a number or a truth value. It may have a decimal comma, unless that could also separate thousands: `0,125`
/// and `1,25` are numbers, and `1,250` is none.
pub fn parse_number<T: FromStr>(text: &str) -> Option<T> {
    let text = text.trim();
    if let Some(number) = ["false", "true"].iter().position(|word| text.eq_ignore_ascii_case(word)) {
        return number.to_string().parse().ok();
    }
    match text.split_once(',') {
        Some((whole, fraction)) if fraction.len() != 3 || matches!(whole, "0" | "-0") => {
            format!("{whole}.{fraction}").parse().ok()
        }
        _ => text.parse().ok(),
    }
}

fn read_entry(entry: &Value) -> ResponseNumber {
    match entry[UNREADABLE_FIELD].as_str() {
        Some(cell) => ResponseNumber::unreadable(cell),
        None => ResponseNumber::parse(&text_of(entry)),
    }
}

fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
