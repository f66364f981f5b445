//! The filter `tojson`. transformers replaces it with Python's `json.dumps`.

use std::fmt::Write as _;

use minijinja::Value;

use crate::args::{Arguments, bool_or, expect_int, expect_str, non_none};
use crate::error::{Result, invalid_operation};
use crate::limits::{MAX_DEPTH, MAX_PRINTED_BYTES};
use crate::value::{PyType, dict_pairs, float_repr, items, py_type};

/// Maximum number of spaces for one level of indentation.
const MAX_INDENT: usize = 64;

/// Writes values with the options of `json.dumps`.
struct JsonWriter {
    ensure_ascii: bool,
    sort_keys: bool,
    /// The indentation of one level; `None` writes a single line.
    indent: Option<String>,
    item_separator: String,
    key_separator: String,
}

/// `tojson(ensure_ascii=false, indent=none, separators=none, sort_keys=false)`.
pub(super) fn tojson(value: &Value, arguments: Arguments) -> Result<Value> {
    let mut out = String::new();
    JsonWriter::new(arguments)?.write(&mut out, value, 0)?;
    Ok(Value::from(out))
}

// === impl JsonWriter ===

impl JsonWriter {
    fn new(arguments: Arguments) -> Result<Self> {
        let parameters = ["ensure_ascii", "indent", "separators", "sort_keys"];
        let [ensure_ascii, indent, separators, sort_keys] = arguments.bind("tojson", parameters, 0)?;
        let indent = non_none(indent).as_ref().map(indentation).transpose()?;

        let separators = non_none(separators).as_ref().map(items).transpose()?;
        let (item_separator, key_separator) = match separators.as_deref() {
            None if indent.is_some() => (",", ": "),
            None => (", ", ": "),
            Some([item_separator, key_separator]) => (expect_str(item_separator)?, expect_str(key_separator)?),
            Some(_) => return Err(invalid_operation("separators must be two strings")),
        };

        Ok(Self {
            ensure_ascii: bool_or(ensure_ascii, false),
            sort_keys: bool_or(sort_keys, false),
            indent,
            item_separator: item_separator.to_owned(),
            key_separator: key_separator.to_owned(),
        })
    }

    fn write(&self, out: &mut String, value: &Value, depth: usize) -> Result<()> {
        if depth > MAX_DEPTH || out.len() > MAX_PRINTED_BYTES {
            return Err(invalid_operation("a value is too large or nested too deeply for tojson"));
        }

        match py_type(value) {
            PyType::List | PyType::Tuple => {
                let items: Vec<_> = items(value)?.into_iter().map(|item| (None, item)).collect();
                self.write_items(out, "[]", &items, depth)
            }
            PyType::Dict => {
                let mut entries = Vec::new();
                for (key, item) in dict_pairs(value)? {
                    entries.push((Some(format_key(&key)?), item));
                }
                if self.sort_keys {
                    entries.sort_by(|(left, _), (right, _)| left.cmp(right));
                }
                self.write_items(out, "{}", &entries, depth)
            }
            PyType::Str(text) => {
                self.write_string(out, text);
                Ok(())
            }
            _ => {
                out.push_str(&format_scalar(value)?);
                Ok(())
            }
        }
    }

    /// Writes a list or an object between two brackets. Only the items of an object have keys.
    fn write_items(
        &self,
        out: &mut String,
        brackets: &str,
        items: &[(Option<String>, Value)],
        depth: usize,
    ) -> Result<()> {
        if items.is_empty() {
            out.push_str(brackets);
            return Ok(());
        }

        let start_line = |out: &mut String, depth: usize| {
            if let Some(indent) = &self.indent {
                out.push('\n');
                (0..depth).for_each(|_| out.push_str(indent));
            }
        };

        out.push_str(&brackets[..1]);
        for (index, (key, item)) in items.iter().enumerate() {
            if index > 0 {
                out.push_str(&self.item_separator);
            }
            start_line(out, depth + 1);
            if let Some(key) = key {
                self.write_string(out, key);
                out.push_str(&self.key_separator);
            }
            self.write(out, item, depth + 1)?;
        }
        start_line(out, depth);
        out.push_str(&brackets[1..]);
        Ok(())
    }

    fn write_string(&self, out: &mut String, text: &str) {
        let quoted = serde_json::Value::from(text).to_string();
        if !self.ensure_ascii {
            out.push_str(&quoted);
            return;
        }

        for c in quoted.chars() {
            if c.is_ascii() {
                out.push(c);
            } else {
                for unit in c.encode_utf16(&mut [0; 2]) {
                    let _ = write!(out, "\\u{unit:04x}");
                }
            }
        }
    }
}

/// Returns the indentation for the argument `indent`, which is a text or a number of spaces.
fn indentation(indent: &Value) -> Result<String> {
    match indent.as_str() {
        Some(text) => Ok(text.to_owned()),
        None => Ok(" ".repeat(usize::try_from(expect_int(indent)?).unwrap_or(0).min(MAX_INDENT))),
    }
}

/// Formats a value that is neither a string nor a container.
fn format_scalar(value: &Value) -> Result<String> {
    Ok(match py_type(value) {
        PyType::None => "null".to_owned(),
        PyType::Bool(value) => value.to_string(),
        PyType::Float(number) if number.is_nan() => "NaN".to_owned(),
        PyType::Float(number) if number.is_infinite() => if number > 0.0 { "Infinity" } else { "-Infinity" }.to_owned(),
        PyType::Float(number) => float_repr(number),
        _ if value.is_integer() => value.to_string(),
        other => return Err(invalid_operation(format!("a value of type {} cannot be written as JSON", other.name()))),
    })
}

/// Returns the text of an object's key. `json.dumps` accepts strings and scalars.
fn format_key(key: &Value) -> Result<String> {
    key.as_str().map_or_else(|| format_scalar(key), |text| Ok(text.to_owned()))
}
