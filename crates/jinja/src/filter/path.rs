//! The argument `attribute` of filters such as `map`, `sort` and `sum`.

use minijinja::Value;

use crate::args::{expect_int, non_none};
use crate::error::Result;
use crate::method::get_item;
use crate::value::int_value;

/// The path to an attribute of an item, as in `function.name` or `parts.0`. The empty path leads to the item itself.
#[derive(Default)]
pub(super) struct AttributePath {
    keys: Vec<Value>,
    /// The replacement for an undefined value on the way.
    default: Option<Value>,
}

// === impl AttributePath ===

impl AttributePath {
    /// Parses a path: an index, or names and indices with dots between them.
    pub(super) fn new(attribute: Option<Value>) -> Result<Self> {
        let Some(attribute) = non_none(attribute) else { return Ok(Self::default()) };
        let keys = match attribute.as_str() {
            Some(path) => path.split('.').map(parse_key).collect(),
            None => vec![int_value(expect_int(&attribute)?)],
        };
        Ok(Self { keys, default: None })
    }

    pub(super) fn with_default(attribute: Option<Value>, default: Option<Value>) -> Result<Self> {
        Ok(Self { default: non_none(default), ..Self::new(attribute)? })
    }

    /// Returns the attribute of an item.
    pub(super) fn get(&self, item: &Value) -> Result<Value> {
        let mut value = item.clone();
        for key in &self.keys {
            value = get_item(&value, key)?;
            if value.is_undefined()
                && let Some(default) = &self.default
            {
                value = default.clone();
            }
        }
        Ok(value)
    }

    /// Returns the attribute of an item as a key for sorting. Texts are lower-cased unless `case_sensitive` is set.
    pub(super) fn sort_key(&self, item: &Value, case_sensitive: bool) -> Result<Value> {
        let value = self.get(item)?;
        Ok(match value.as_str() {
            Some(text) if !case_sensitive => Value::from(text.to_lowercase()),
            _ => value,
        })
    }
}

/// Parses one part of a path. Digits are an index, and everything else is a name.
fn parse_key(key: &str) -> Value {
    match key.parse::<u32>() {
        Ok(index) if key.bytes().all(|byte| byte.is_ascii_digit()) => Value::from(index),
        _ => Value::from(key),
    }
}
