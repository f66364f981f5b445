//! Notices a column of responses that is always empty, as a failed export leaves it. Such responses get ordinary scores.

use conversation::{Content, Input, Message};

/// Counts of the rows whose responses are empty. The first and the last response are the two columns of a pair.
#[derive(Debug, Default)]
pub(super) struct EmptyResponses {
    rows: u64,
    all_empty: u64,
    first_empty: u64,
    last_empty: u64,
}

impl EmptyResponses {
    /// Counts a row with these readable inputs.
    pub(super) fn count(&mut self, inputs: &[Input]) {
        let mut are_empty = Vec::new();
        for input in inputs {
            match &input.content {
                Content::Group { responses, .. } => are_empty.extend(responses.iter().map(|text| is_blank(text))),
                Content::Messages(messages) => are_empty.push(messages.last().is_some_and(is_blank_message)),
                Content::Text(text) => are_empty.push(is_blank(text)),
                Content::TokenIds(_) => are_empty.push(false),
            }
        }

        let (Some(first), Some(last)) = (are_empty.first(), are_empty.last()) else { return };
        self.rows += 1;
        self.all_empty += u64::from(!are_empty.contains(&false));
        self.first_empty += u64::from(*first);
        self.last_empty += u64::from(*last);
    }

    /// Warns if all rows have had an empty response in the same place.
    pub(super) fn warn(&self) {
        let responses = if self.rows > 0 && self.all_empty == self.rows {
            "every response"
        } else if self.rows > 1 && self.first_empty == self.rows {
            "the first or chosen response of every row"
        } else if self.rows > 1 && self.last_empty == self.rows {
            "the last or rejected response of every row"
        } else {
            return;
        };
        tracing::warn!("{responses} is empty: check the input, and the columns that --column names");
    }
}

fn is_blank(text: &str) -> bool {
    text.trim().is_empty()
}

/// Returns true for a message without text, tool calls or reasoning.
fn is_blank_message(message: &Message) -> bool {
    is_blank(message.text()) && message.bytes() == message.text().len()
}
