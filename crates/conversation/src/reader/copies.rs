//! Bounds the work of reading a row. A response that is more than a text gets its own copy of the prompt, so a small
//! row could take gigabytes before any limit of a gateway sees it.

use super::column::{RowColumns, row_error};
use super::names::{RESPONSE_COLUMNS, RUBRIC_FIELD};
use super::row::Record;
use crate::ItemError;

/// Maximum size of the copies, as a multiple of the row's size.
const MAX_GROWTH: usize = 64;
/// Size of the copies that any row may have.
const FREE_BYTES: usize = 2 << 20;

/// Refuses too many copies of a prompt. `response_bytes` is the size of all responses.
pub(super) fn check_copies(copies: usize, prompt_bytes: usize, response_bytes: usize) -> Result<(), ItemError> {
    if copies.saturating_mul(prompt_bytes) <= FREE_BYTES.max(MAX_GROWTH * (prompt_bytes + response_bytes)) {
        return Ok(());
    }
    Err(row_error(format!(
        "{copies} responses each need a copy of the prompt's {prompt_bytes} bytes: give at most {MAX_GROWTH} in a row, \
         or give them as texts in `responses`"
    )))
}

impl<R: Record> RowColumns<'_, R> {
    /// Refuses too many copies of all that the conversations of the row share.
    pub(super) fn check_copies(&self, copies: usize) -> Result<(), ItemError> {
        let mut prompt_bytes = 0;
        let mut response_bytes = 0;
        for found in self.all() {
            let bytes = found.json.map_or(0, str::len);
            if RESPONSE_COLUMNS.contains(&found.name) || ["chosen", "rejected"].contains(&found.name) {
                response_bytes += bytes;
            } else if found.name != RUBRIC_FIELD {
                prompt_bytes += bytes;
            }
        }
        check_copies(copies, prompt_bytes, response_bytes)
    }
}
