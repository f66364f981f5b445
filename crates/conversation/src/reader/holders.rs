//! Columns that are in a row itself, or in a *holder*: an object such as its `metadata`, which may be stored as a text.

use serde_json::Value;

use super::names::RUBRIC_HOLDERS;
use super::row::{JsonRow, Record as _, join_columns, split_columns};

/// Returns the value of a column in the JSON of a row, or else in a holder.
pub fn find_column(row: &[u8], name: &str) -> Option<Value> {
    let row = JsonRow::parse(row).ok()?;
    value_of(&row, name)
        .or_else(|| holders(&row).find_map(|holder| value_of(&JsonRow::parse(holder.as_bytes()).ok()?, name)))
}

/// Does the same for a column whose name may have another letter case.
pub fn find_column_in_any_case(row: &[u8], name: &str) -> Option<Value> {
    find_column(row, name).or_else(|| find_column(row, &spelling_of(row, name)?))
}

/// True if [`find_column_in_any_case`] looks for `name` at a path, such as `extra_info.correct`.
pub fn is_column_at(path: &str, name: &str) -> bool {
    let field = path.split_once('.').filter(|(holder, _)| RUBRIC_HOLDERS.contains(holder)).map(|(_, field)| field);
    field.into_iter().chain([path]).any(|column| column.eq_ignore_ascii_case(name))
}

/// Returns the name under which [`find_column_in_any_case`] finds a column.
pub fn spelling_of(row: &[u8], name: &str) -> Option<String> {
    let spellings = |object: &JsonRow<'_>| {
        let found = object.columns().filter(|own| own.eq_ignore_ascii_case(name) && value_of(object, own).is_some());
        Vec::from_iter(found.map(str::to_owned))
    };

    let row = JsonRow::parse(row).ok()?;
    let mut all = spellings(&row);
    for holder in holders(&row) {
        all.extend(JsonRow::parse(holder.as_bytes()).iter().flat_map(spellings));
    }
    all.into_iter().min_by_key(|own| own != name)
}

/// Returns all columns that [`find_column`] can find, in the order of its search.
pub fn findable_columns(row: &[u8]) -> Vec<(String, Value)> {
    let Ok(row) = JsonRow::parse(row) else { return Vec::new() };
    let mut columns = values_of(&row);
    for holder in holders(&row) {
        columns.extend(JsonRow::parse(holder.as_bytes()).iter().flat_map(values_of));
    }
    columns
}

/// Returns the JSON of a holder in which a field has another value. None if the column is no holder, or if its field
/// does not have the value `old`.
pub fn replace_in_holder(column: &str, json: &str, field: &str, old: &Value, new: &Value) -> Option<String> {
    if !RUBRIC_HOLDERS.iter().any(|holder| column.eq_ignore_ascii_case(holder)) {
        return None;
    }

    let object = object_text(json);
    let new = new.to_string();
    let mut fields = split_columns(object.as_bytes()).ok()?;
    let (_, value) = fields.iter_mut().find(|(name, _)| name == field)?;
    if serde_json::from_str::<Value>(value).ok()? != *old {
        return None;
    }
    *value = &new;

    let replaced = join_columns(fields);
    Some(if json.starts_with('"') { Value::from(replaced).to_string() } else { replaced })
}

fn holders(row: &JsonRow<'_>) -> impl Iterator<Item = String> {
    RUBRIC_HOLDERS.iter().filter_map(|holder| row.json_text(holder)).map(object_text)
}

fn object_text(json: &str) -> String {
    serde_json::from_str(json).unwrap_or_else(|_| json.to_owned())
}

fn values_of(row: &JsonRow<'_>) -> Vec<(String, Value)> {
    row.columns().filter_map(|name| Some((name.to_owned(), value_of(row, name)?))).collect()
}

/// Null, NaN and an empty cell are no values.
fn value_of(row: &JsonRow<'_>, name: &str) -> Option<Value> {
    match serde_json::from_str(row.json_text(name)?).ok()? {
        Value::String(text) if text.trim().is_empty() => None,
        value => Some(value),
    }
}
