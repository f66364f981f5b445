//! Reads the values for a chat template besides the messages.

use serde_json::{Map, Value};

use super::tools::standard_tool;
use crate::shape::shape_error;
use crate::variables::{KWARGS, RESERVED_NAMES, TOOLS};
use crate::{ItemError, ItemErrorKind, TemplateVariables, VARIABLE_FIELDS};

impl TemplateVariables {
    /// Parses the variables. `read_field` returns the value of each of [`VARIABLE_FIELDS`], or null. A value may be JSON
    /// inside a string, as data sets store it.
    ///
    /// # Errors
    /// If a value has the wrong type, or `chat_template_kwargs` has a reserved name.
    pub fn from_fields(
        mut read_field: impl FnMut(&'static str) -> Result<Value, ItemError>,
    ) -> Result<Self, ItemError> {
        let mut values = Map::new();
        for field in VARIABLE_FIELDS {
            match parse_nested_json(field, read_field(field)?)? {
                value if is_blank(&value) => {}
                value if field == KWARGS => values.extend(read_kwargs(value)?),
                value => {
                    values.insert(field.to_owned(), read_list(field, value)?);
                }
            }
        }
        Ok(Self::new(values))
    }
}

fn read_list(field: &str, value: Value) -> Result<Value, ItemError> {
    let Value::Array(list) = value else { return Err(shape_error(field, "a list of objects", &value)) };
    if let Some(index) = list.iter().position(|element| !element.is_object()) {
        return Err(shape_error(&format!("{field}[{index}]"), "an object", &list[index]));
    }
    Ok(if field == TOOLS { list.into_iter().map(standard_tool).collect() } else { Value::Array(list) })
}

fn read_kwargs(value: Value) -> Result<Map<String, Value>, ItemError> {
    let Value::Object(mut kwargs) = value else { return Err(shape_error(KWARGS, "an object", &value)) };
    // Parquet stores all fields in every row
    kwargs.retain(|_, value| !value.is_null());

    match RESERVED_NAMES.into_iter().find(|name| kwargs.contains_key(*name)) {
        Some(name) => Err(ItemErrorKind::ReservedVariable(name).at(KWARGS)),
        None => Ok(kwargs),
    }
}

/// Parses a string as JSON. Other values stay as they are.
fn parse_nested_json(field: &str, value: Value) -> Result<Value, ItemError> {
    match value {
        Value::String(text) if text.trim().is_empty() => Ok(Value::Null),
        Value::String(text) => serde_json::from_str(&text).map_err(|error| {
            ItemErrorKind::Shape { expected: "JSON", found: format!("other text ({error})") }.at(field)
        }),
        value => Ok(value),
    }
}

/// True for the values that exported chats have in rows without variables.
fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(list) => list.is_empty(),
        Value::Object(fields) => fields.values().all(Value::is_null),
        _ => false,
    }
}
