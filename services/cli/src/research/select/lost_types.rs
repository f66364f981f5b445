//! Notices that a Parquet file has lost the type of a column.
//!
//! A column with both texts and messages is stored as JSON. pandas saves it again as strings, so each text gains quotes.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use records::Row;
use serde_json::Value;

/// The kinds of string that were seen in each column. Each field of a nested column has its own entry.
#[derive(Default)]
pub(super) struct StringColumns(BTreeMap<String, Contents>);

#[derive(Default)]
struct Contents {
    has_quoted_text: bool,
    has_structure: bool,
    has_plain_text: bool,
}

impl StringColumns {
    pub(super) fn observe(&mut self, row: &Row) {
        for column in row.columns() {
            if let Ok(Some(value)) = row.get(column) {
                self.observe_value(column, &value);
            }
        }
    }

    fn observe_value(&mut self, path: &str, value: &Value) {
        match value {
            Value::Array(values) => {
                for value in values {
                    self.observe_value(path, value);
                }
            }
            Value::Object(fields) => {
                for (name, value) in fields {
                    self.observe_value(&format!("{path}.{name}"), value);
                }
            }
            Value::String(text) => {
                let contents = self.0.entry(path.to_owned()).or_default();
                match serde_json::from_str(text) {
                    Ok(Value::String(_)) => contents.has_quoted_text = true,
                    Ok(value) => contents.has_structure |= value.is_array() || value.is_object(),
                    Err(_) => contents.has_plain_text = true,
                }
            }
            _ => {}
        }
    }

    /// Fails if all strings of a column are JSON, and some of them quote a text.
    pub(super) fn check(&self, file: &str) -> Result<()> {
        for (column, contents) in &self.0 {
            if contents.has_quoted_text && contents.has_structure && !contents.has_plain_text {
                bail!(
                    "{file}: the column {column} has lost its type JSON, so its texts have gained quotes: in pandas, \
                     read the scored file with dtype_backend=\"pyarrow\"; --unchecked accepts it as it is"
                );
            }
        }
        Ok(())
    }
}
