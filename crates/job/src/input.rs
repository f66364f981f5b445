//! Parses the rows of a data set into rows of a job.
//!
//! Parsing never fails. An unreadable row has one invalid conversation, so that the output still has a line for it.
//! Nothing here depends on the model, so a row means the same for a gateway and for a model in this process.

use conversation::{ColumnNames, Conversations, ReadOptions, Unread};
use records::{Row, RowLocation, Unparsed};
use serde_json::value::RawValue;

use crate::row::{ConversationFailure, JobRow};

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
pub fn parse_row(row: Unparsed, columns: &ColumnNames, options: ReadOptions) -> JobRow<InputRow> {
    let mut tag = InputRow { place: row.place().clone(), id: None, bytes: row.bytes() };
    let row = match row.parse() {
        Ok(row) => row,
        Err(bad_row) => {
            let conversations = vec![Err(ConversationFailure::invalid(bad_row.problem))];
            return JobRow {
                tag,
                conversations,
                inputs: Vec::new(),
                step_positions: Vec::new(),
                rubric: Ok(None),
                unread: Unread::default(),
                source: None,
            };
        }
    };

    tag.id = raw_id(&row);
    let Conversations { failures, inputs, step_positions, rubric, unread } =
        Conversations::read(&row, columns, options);
    let conversations = failures.into_iter().map(|failure| match failure {
        Some(error) => Err(ConversationFailure::invalid(error.to_string())),
        None => Ok(()),
    });

    JobRow { tag, conversations: conversations.collect(), inputs, step_positions, rubric, unread, source: Some(row) }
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
