//! Makes the final output from a complete file of score lines: compressed, as Parquet, or with the input's columns.

use std::path::{Path, PathBuf};

use records::{Row, Rows, Writer};
use serde_json::Value;

use crate::error::{Error, Result};

/// Writes the lines of `scores` to `output`, in the format of its extension. Each line is joined with its row of
/// `joined_input`, unless that is empty.
pub(super) fn write_output(scores: &Path, joined_input: &[PathBuf], output: &Path) -> Result<()> {
    let input_files = joined_input.iter().map(|file| Rows::open(file).map(Rows::with_blank_lines));
    let mut input_rows = Rows::chain_files(input_files);
    let mut writer = Writer::create(output)?;

    for score_line in Rows::open(scores)? {
        let score_line = score_line??;
        if joined_input.is_empty() {
            writer.write_line(score_line.text())?;
            continue;
        }

        match input_rows.next().ok_or(Error::InputShrank)?.parse() {
            Ok(input_row) => writer.write_line(&join(&input_row, &score_line)?)?,
            // an unreadable row has no columns, and the line has its error
            Err(_) => writer.write_line(score_line.text())?,
        }
    }

    Ok(writer.finish()?)
}

/// Adds the results to the columns of an input row. The row keeps its own id.
fn join(input_row: &Row, score_line: &Row) -> Result<String> {
    let has_id = input_row.columns().any(|column| column == "id");

    let mut results = Vec::new();
    for column in score_line.columns() {
        if column == "id" && has_id {
            continue;
        }
        results.push((column, score_line.get::<Value>(column)?.unwrap_or_default()));
    }

    Ok(input_row.with_columns(&results))
}
