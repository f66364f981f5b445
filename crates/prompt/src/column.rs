//! Reads single columns of a [`Record`].

use serde_json::Value;

use crate::{ItemError, ItemErrorKind, Record, TemplateVariables};

/// Maximum number of a row's columns that an error lists.
const MAX_LISTED_COLUMNS: usize = 20;

/// Returns the JSON text of a column's value. Null means that it is missing, as does NaN, which pandas writes.
pub(crate) fn present_json<'a>(row: &'a impl Record, column: &str) -> Option<&'a str> {
    // a table can have a column without a name
    if column.is_empty() { None } else { row.json_text(column).filter(|json| *json != "NaN") }
}

/// Parses the JSON text of a column's value.
pub(crate) fn parse_value(column: &str, json: &str) -> Result<Value, ItemError> {
    serde_json::from_str(json).map_err(|error| row_error(format!("not a JSON object: {column}: {error}")))
}

/// Reads the variables of the template. `column_of` returns the column for each of their fields; empty for none.
pub(crate) fn read_variables<'a>(
    row: &impl Record,
    column_of: impl Fn(&'static str) -> &'a str,
) -> Result<TemplateVariables, ItemError> {
    TemplateVariables::from_fields(|field| {
        let column = column_of(field);
        match present_json(row, column) {
            Some(json) => parse_value(column, json),
            None if column == field => Ok(Value::Null),
            None => check_named_column(row, column).map(|()| Value::Null),
        }
    })
}

/// Checks that an optional column which the caller has named exists. A mistyped name must not pass for a row without a
/// value. An empty name stands for no column.
pub(crate) fn check_named_column(row: &impl Record, column: &str) -> Result<(), ItemError> {
    let exists = row.columns().any(|name| name == column || column.split('.').next() == Some(name));
    if exists || column.is_empty() { Ok(()) } else { Err(missing_column(row, column)) }
}

/// Returns the first columns of a row, for errors.
pub(crate) fn first_columns(row: &impl Record) -> Vec<&str> {
    row.columns().take(MAX_LISTED_COLUMNS).collect()
}

/// Returns the error for a column without a value.
pub(crate) fn missing_column(row: &impl Record, column: &str) -> ItemError {
    let columns = first_columns(row);
    if columns.contains(&column) {
        row_error(format!("{column} is null"))
    } else {
        row_error(format!("no column {column}, it has {}", columns.join(", ")))
    }
}

pub(crate) fn row_error(problem: String) -> ItemError {
    ItemErrorKind::Row(problem).into()
}
