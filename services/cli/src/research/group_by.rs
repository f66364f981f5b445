//! Reads the column of `--group-by`, which joins the rows of a task.

use records::{BadRow, Row};
use serde_json::Value;

/// Returns a text that all rows with the same value in a column share, however their file was saved.
pub(super) fn group_name(row: &Row, column: &str) -> Result<String, BadRow> {
    let json = row.present_json(row.find_column(column).unwrap_or(column)).filter(|json| *json != r#""""#);
    let json = json.ok_or_else(|| row.error(format!("no value for --group-by: {}", row.missing(column).problem)))?;

    let text = match serde_json::from_str(json) {
        Ok(Value::String(text)) => text,
        Ok(mut value @ (Value::Array(_) | Value::Object(_))) => {
            value.sort_all_objects();
            value.to_string()
        }
        _ => json.to_owned(),
    };
    // a table has the number 7 as a text, and pandas may write it as 7.0
    let integer = text.strip_suffix(".0").filter(|digits| digits.parse::<i64>().is_ok());
    Ok(integer.unwrap_or(&text).to_owned())
}
