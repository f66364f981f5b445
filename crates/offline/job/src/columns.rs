//! The columns of a row that its items carry beside their conversations.

use std::collections::BTreeSet;

use conversation::{find_column, find_column_in_any_case, format_fields, placeholders};
use proto::v1;
use records::Row;
use reward::{ResponseNumber, read_scored_numbers};
use serde_json::{Map, Value};

/// The columns that a judge or the row's rubric names, and the numbers that the reward reads.
pub struct ItemColumns {
    texts: Map<String, Value>,
    /// The numbers of the conversations that no item has taken yet.
    numbers: Vec<(String, std::vec::IntoIter<ResponseNumber>)>,
}

impl ItemColumns {
    /// Reads the columns. `is_sent` has an entry for each conversation of the row.
    pub fn new(row: Option<&Row>, rubric: &str, model: &v1::Model, is_sent: &[bool]) -> Self {
        let mut names: BTreeSet<&str> = placeholders(rubric).map(|placeholder| placeholder.name).collect();
        let criteria = serde_json::from_str(rubric).unwrap_or_else(|_| Value::from(rubric));
        names.extend(texts_in(&criteria).into_iter().flat_map(format_fields));
        names.extend(model.columns.iter().map(String::as_str));

        let value_of = |name: &str| find_column(row?.text().as_bytes(), name);
        let texts = names.into_iter().filter_map(|name| Some((name.to_owned(), value_of(name)?))).collect();

        let mut numbers = Vec::new();
        for name in &model.number_columns {
            let cell = row.and_then(|row| find_column_in_any_case(row.text().as_bytes(), name));
            let sent = read_scored_numbers(cell.as_ref(), is_sent.iter().copied());
            numbers.push((name.clone(), sent.into_iter()));
        }
        Self { texts, numbers }
    }

    /// Returns the field `columns` of the row's next item.
    pub fn take(&mut self, item: &v1::Item) -> String {
        let mut columns = self.texts.clone();
        for (name, numbers) in &mut self.numbers {
            columns.insert(name.clone(), numbers.take(item.conversations()).map(|number| number.to_entry()).collect());
        }
        if columns.is_empty() { String::new() } else { Value::Object(columns).to_string() }
    }
}

fn texts_in(value: &Value) -> Vec<&str> {
    match value {
        Value::Array(entries) => entries.iter().flat_map(texts_in).collect(),
        Value::Object(fields) => fields.values().flat_map(texts_in).collect(),
        _ => Vec::from_iter(value.as_str()),
    }
}
