//! Prints values like Python's `str` and `repr`.

use std::borrow::Cow;

use minijinja::Value;

use super::object::BoundMethod;
use super::{PyType, dict_pairs, items, py_type};
use crate::error::{Result, invalid_operation};
use crate::limits::{MAX_DEPTH, MAX_PRINTED_BYTES};
use crate::strings::write_quoted;

/// `str(value)`.
pub(crate) fn to_str(value: &Value) -> Result<Cow<'_, str>> {
    match py_type(value) {
        PyType::Undefined => Ok(Cow::Borrowed("")),
        PyType::Str(text) => Ok(Cow::Borrowed(text)),
        _ => repr(value).map(Cow::Owned),
    }
}

/// `repr(value)`.
pub(crate) fn repr(value: &Value) -> Result<String> {
    let mut out = String::new();
    write_value(&mut out, value, 0)?;
    Ok(out)
}

/// `repr(number)`: the shortest text that parses to the same number.
pub(crate) fn float_repr(number: f64) -> String {
    if number.is_nan() {
        return "nan".to_owned();
    }
    if number.is_infinite() {
        return if number > 0.0 { "inf" } else { "-inf" }.to_owned();
    }

    // Rust uses the same digits and the same range for exponents, but writes exponents differently
    let text = format!("{number:?}");
    let Some((mantissa, exponent)) = text.split_once('e') else { return text };
    match exponent.strip_prefix('-') {
        Some(digits) => format!("{mantissa}e-{digits:0>2}"),
        None => format!("{mantissa}e+{exponent:0>2}"),
    }
}

fn write_value(out: &mut String, value: &Value, depth: usize) -> Result<()> {
    if depth > MAX_DEPTH || out.len() > MAX_PRINTED_BYTES {
        return Err(invalid_operation("a value is too large or nested too deeply to be printed"));
    }

    match py_type(value) {
        PyType::Undefined => out.push_str("Undefined"),
        PyType::None => out.push_str("None"),
        PyType::Bool(flag) => out.push_str(if flag { "True" } else { "False" }),
        PyType::Int(number) => out.push_str(&number.to_string()),
        PyType::Float(number) => out.push_str(&float_repr(number)),
        PyType::Str(text) if value.is_safe() => {
            out.push_str("Markup(");
            write_quoted(out, text);
            out.push(')');
        }
        PyType::Str(text) => write_quoted(out, text),
        PyType::List => write_items(out, "[", &items(value)?, "]", depth)?,
        PyType::Tuple => {
            let items = items(value)?;
            let close = if items.len() == 1 { ",)" } else { ")" };
            write_items(out, "(", &items, close, depth)?;
        }
        PyType::Dict => write_dict(out, value, depth)?,
        PyType::Range(range) => out.push_str(&range.to_string()),
        PyType::DictView(view) => {
            out.push_str(view.kind.name());
            write_items(out, "([", &items(value)?, "])", depth)?;
        }
        // minijinja sorts the names, but Python keeps the order in which they were set
        PyType::Namespace if value.len() > Some(1) => {
            return Err(invalid_operation("a namespace of several names has no text here"));
        }
        PyType::Namespace => {
            out.push_str("<Namespace ");
            write_dict(out, value, depth)?;
            out.push('>');
        }
        PyType::Other if value.is_integer() => out.push_str(&value.to_string()),
        // Python prints the memory address of such an object
        object @ (PyType::Generator(_) | PyType::Other) => {
            let is_method = value.downcast_object_ref::<BoundMethod>().is_some();
            let type_name = if is_method { "method" } else { object.name() };
            return Err(invalid_operation(format!("a {type_name} has no text")));
        }
    }
    Ok(())
}

fn write_items(out: &mut String, open: &str, items: &[Value], close: &str, depth: usize) -> Result<()> {
    out.push_str(open);
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.push_str(", ");
        }
        write_value(out, item, depth + 1)?;
    }
    out.push_str(close);
    Ok(())
}

fn write_dict(out: &mut String, dict: &Value, depth: usize) -> Result<()> {
    out.push('{');
    for (index, (key, value)) in dict_pairs(dict)?.iter().enumerate() {
        if index > 0 {
            out.push_str(", ");
        }
        write_value(out, key, depth + 1)?;
        out.push_str(": ");
        write_value(out, value, depth + 1)?;
    }
    out.push('}');
    Ok(())
}
