//! Implements the trait with which `prompt` reads conversations and comparisons from a row.

pub use conversation::{Columns, Comparison};

use crate::{BadRow, Row};

impl conversation::Record for Row {
    type Error = BadRow;

    fn columns(&self) -> impl Iterator<Item = &str> {
        Row::columns(self)
    }

    fn json_text(&self, column: &str) -> Option<&str> {
        Row::json_text(self, column)
    }

    fn error(&self, problem: String) -> BadRow {
        Row::error(self, problem)
    }
}
