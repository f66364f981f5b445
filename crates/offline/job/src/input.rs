//! Parses the rows of a data set into rows of a job.
//!
//! Parsing never fails. An unreadable row has one invalid conversation, so that the output still has a line for it.

use conversation::{Conversations, ItemErrorKind, RowReader};
use records::{Row, RowLocation, Unparsed, read_conversations};
use serde_json::value::RawValue;

use crate::row::JobRow;

/// The tag of a row of a data set.
#[derive(Debug)]
pub struct InputRow {
    /// File and number of the row.
    pub place: RowLocation,
    /// The id, exactly as written in the row.
    pub id: Option<Box<RawValue>>,
    /// Length of the row's text.
    pub bytes: usize,
}

/// Parses a row. The result has at least one conversation.
pub fn parse_row(row: Unparsed, reader: &RowReader) -> JobRow<InputRow> {
    let tag = InputRow { place: row.place().clone(), id: None, bytes: row.bytes() };
    match row.parse() {
        Ok(row) => JobRow::new(InputRow { id: raw_id(&row), ..tag }, read_conversations(&row, reader), Some(row)),
        Err(bad_row) => {
            let failure = ItemErrorKind::Row(bad_row.problem).into();
            JobRow::new(tag, Conversations::new(vec![Some(failure)], Vec::new()), None)
        }
    }
}

/// Returns a row's id exactly as written; null if that is not JSON, such as NaN.
fn raw_id(row: &Row) -> Option<Box<RawValue>> {
    if !row.columns().any(|name| name == "id") {
        return None;
    }

    let text = row.json_text("id").unwrap_or_default().to_owned();
    Some(RawValue::from_string(text).unwrap_or_else(|_| RawValue::NULL.to_owned()))
}

#[cfg(test)]
mod tests;
