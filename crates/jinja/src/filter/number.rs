//! Filters that return a number.

use minijinja::Value;

use super::path::AttributePath;
use crate::args::{Arguments, expect_int, expect_str, int_or, type_error};
use crate::error::{Result, invalid_operation};
use crate::number::{self, parse_float, parse_int, truncate};
use crate::operator;
use crate::value::{PyType, as_float, as_int, check_defined, int_value, items, py_type};

/// `abs`.
pub(super) fn abs(value: &Value, arguments: Arguments) -> Result<Value> {
    arguments.expect_empty("abs")?;
    match py_type(value) {
        PyType::Float(number) => Ok(Value::from(number.abs())),
        _ => expect_int(value).map(|number| int_value(number.saturating_abs())),
    }
}

/// `float(default=0.0)`.
pub(super) fn float(value: &Value, arguments: Arguments) -> Result<Value> {
    let [default] = arguments.bind("float", ["default"], 0)?;
    check_defined(value)?;

    let number = as_float(value).or_else(|| parse_float(value.as_str()?));
    Ok(number.map(Value::from).or(default).unwrap_or_else(|| Value::from(0.0)))
}

/// `int(default=0, base=10)`. A text with a float is truncated.
pub(super) fn int(value: &Value, arguments: Arguments) -> Result<Value> {
    let [default, base] = arguments.bind("int", ["default", "base"], 0)?;
    check_defined(value)?;
    // no text parses in base 1
    let base = u32::try_from(int_or(base, 10)?).unwrap_or(1);

    let number = match py_type(value) {
        PyType::Float(number) if number.is_nan() => None,
        PyType::Float(number) => Some(truncate(number)?),
        PyType::Str(text) => match (parse_int(text, base), parse_float(text)) {
            (None, Some(float)) if float.is_finite() => Some(truncate(float)?),
            (int, _) => int,
        },
        _ => as_int(value),
    };
    Ok(number.map(int_value).or(default).unwrap_or_else(|| int_value(0)))
}

/// `round(precision=0, method='common')`.
pub(super) fn round(value: &Value, arguments: Arguments) -> Result<Value> {
    let [precision, method] = arguments.bind("round", ["precision", "method"], 0)?;
    let precision = int_or(precision, 0)?;
    let method = method.unwrap_or_else(|| Value::from("common"));
    check_defined(value)?;

    let round_to_integer = match expect_str(&method)? {
        "common" => return number::round(value, precision),
        "ceil" => f64::ceil,
        "floor" => f64::floor,
        _ => return Err(invalid_operation("method must be common, ceil or floor")),
    };
    let number = as_float(value).ok_or_else(|| type_error("a number", value))?;
    let scale = 10f64.powi(i32::try_from(precision).unwrap_or(0));
    Ok(Value::from(truncate(round_to_integer(number * scale))? as f64 / scale))
}

/// `sum(attribute=none, start=0)`.
pub(super) fn sum(value: &Value, arguments: Arguments) -> Result<Value> {
    let [attribute, start] = arguments.bind("sum", ["attribute", "start"], 0)?;
    let path = AttributePath::new(attribute)?;
    let start = start.unwrap_or_else(|| int_value(0));
    if start.as_str().is_some() {
        return Err(invalid_operation("sum() can't sum strings"));
    }

    items(value)?.iter().try_fold(start, |sum, item| operator::add(&sum, &path.get(item)?))
}
