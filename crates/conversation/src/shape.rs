//! Errors for JSON values of the wrong type.

use serde_json::Value;

use crate::{ItemError, ItemErrorKind};

/// The only key of an object that represents bytes that are not valid UTF-8. Its value is their base64 encoding.
pub const NOT_UTF8: &str = "not UTF-8";

/// Returns the error for a value of the wrong type.
pub(crate) fn shape_error(path: &str, expected: &'static str, found: &Value) -> ItemError {
    ItemErrorKind::Shape { expected, found: describe(found) }.at(path)
}

/// Describes a value by its type: error messages do not repeat client data.
pub(crate) fn describe(value: &Value) -> String {
    match value {
        Value::Null => "nothing".to_owned(),
        Value::Bool(value) => format!("{value}"),
        Value::Number(number) => format!("the number {number}"),
        Value::String(_) => "a string".to_owned(),
        Value::Array(_) => "a list".to_owned(),
        Value::Object(fields) if fields.contains_key(NOT_UTF8) => "bytes that are not UTF-8".to_owned(),
        Value::Object(_) => "an object".to_owned(),
    }
}
