//! Operators that minijinja implements differently than Python.

use std::cmp::Ordering;

use minijinja::Value;
use minijinja::value::Tuple;

use crate::args::expect_int;
use crate::error::{Result, invalid_operation};
use crate::limits::{MAX_ITEMS, MAX_TEXT_BYTES, check_text_size};
use crate::percent;
use crate::strings::escape_html;
use crate::value::{
    PyType, Range, as_float, as_int, check_defined, check_hashable, check_iterable, compare, int_value, items, length,
    py_type, to_str,
};

// === arithmetic ===

/// `left + right`.
pub(crate) fn add(left: &Value, right: &Value) -> Result<Value> {
    match (py_type(left), py_type(right)) {
        // Jinja's `Markup` escapes the plain strings that are added to it
        (PyType::Str(left_text), PyType::Str(right_text)) if left.is_safe() || right.is_safe() => {
            let markup = |value: &Value, text: &str| if value.is_safe() { text.to_owned() } else { escape_html(text) };
            Ok(Value::from_safe_string(markup(left, left_text) + &markup(right, right_text)))
        }
        (PyType::Str(left), PyType::Str(right)) => Ok(Value::from([left, right].concat())),
        (PyType::List, PyType::List) => Ok(Value::from([items(left)?, items(right)?].concat())),
        (PyType::Tuple, PyType::Tuple) => Ok(Value::from(Tuple::from([items(left)?, items(right)?].concat()))),
        _ => apply_to_numbers("+", left, right, i128::checked_add, |left, right| left + right),
    }
}

/// `a + b + c`.
pub(crate) fn sum(operands: &[Value]) -> Result<Value> {
    let is_plain_string = |operand: &Value| matches!(py_type(operand), PyType::Str(_)) && !operand.is_safe();
    if operands.iter().all(is_plain_string) {
        return concat(operands);
    }

    let (first, rest) = operands.split_first().ok_or_else(|| invalid_operation("nothing to add"))?;
    rest.iter().try_fold(first.clone(), |sum, operand| add(&sum, operand))
}

/// `a ~ b ~ c`.
pub(crate) fn concat(operands: &[Value]) -> Result<Value> {
    let mut out = String::new();
    for operand in operands {
        out.push_str(&to_str(operand)?);
        check_text_size(out.len())?;
    }
    Ok(Value::from(out))
}

/// `left * right`.
pub(crate) fn multiply(left: &Value, right: &Value) -> Result<Value> {
    match (py_type(left), py_type(right)) {
        (PyType::Str(_) | PyType::List | PyType::Tuple, _) => repeat(left, right),
        (_, PyType::Str(_) | PyType::List | PyType::Tuple) => repeat(right, left),
        _ => apply_to_numbers("*", left, right, i128::checked_mul, |left, right| left * right),
    }
}

/// Repeats a string, a list or a tuple.
fn repeat(sequence: &Value, times: &Value) -> Result<Value> {
    let times = usize::try_from(expect_int(times)?.max(0)).unwrap_or(usize::MAX);
    let (size, max_size) = match sequence.as_str() {
        Some(text) => (text.len(), MAX_TEXT_BYTES),
        None => (length(sequence).unwrap_or(0), MAX_ITEMS),
    };
    if size.saturating_mul(times) > max_size {
        return Err(invalid_operation("an operator makes something too large"));
    }

    let times = if size == 0 { 0 } else { times };
    if let Some(text) = sequence.as_str() {
        return Ok(Value::from(text.repeat(times)));
    }

    let repeated: Vec<Value> = items(sequence)?.iter().cycle().take(size * times).cloned().collect();
    Ok(if matches!(py_type(sequence), PyType::Tuple) { Tuple::from(repeated).into() } else { repeated.into() })
}

/// `left % right`. The remainder has the sign of the divisor. With a string on the left, this formats.
pub(crate) fn modulo(left: &Value, right: &Value) -> Result<Value> {
    if let PyType::Str(format) = py_type(left) {
        return percent::format(format, right).map(Value::from);
    }
    if as_float(right) == Some(0.0) && as_float(left).is_some() {
        return Err(invalid_operation("modulo by zero"));
    }
    apply_to_numbers("%", left, right, int_modulo, float_modulo)
}

fn int_modulo(dividend: i128, divisor: i128) -> Option<i128> {
    let remainder = dividend.checked_rem(divisor)?;
    Some(if remainder != 0 && (remainder < 0) != (divisor < 0) { remainder + divisor } else { remainder })
}

fn float_modulo(dividend: f64, divisor: f64) -> f64 {
    let remainder = dividend % divisor;
    if remainder == 0.0 {
        return 0f64.copysign(divisor);
    }
    if (remainder < 0.0) == (divisor < 0.0) { remainder } else { remainder + divisor }
}

/// `-value`.
pub(crate) fn negate(value: &Value) -> Result<Value> {
    match py_type(value) {
        PyType::Float(number) => Ok(Value::from(-number)),
        _ => expect_int(value).map(|number| int_value(-number)),
    }
}

/// Applies `int_op` to two integers, and `float_op` to any other two numbers. `symbol` names the operator in errors.
fn apply_to_numbers(
    symbol: &str,
    left: &Value,
    right: &Value,
    int_op: fn(i128, i128) -> Option<i128>,
    float_op: fn(f64, f64) -> f64,
) -> Result<Value> {
    if let (Some(left), Some(right)) = (as_int(left), as_int(right)) {
        return int_op(left, right).map(int_value).ok_or_else(|| invalid_operation("an integer beyond 128 bits"));
    }
    if let (Some(left), Some(right)) = (as_float(left), as_float(right)) {
        return Ok(Value::from(float_op(left, right)));
    }

    check_defined(left)?;
    check_defined(right)?;
    let left = py_type(left).name();
    let right = py_type(right).name();
    Err(invalid_operation(format!("unsupported operand types for {symbol}: '{left}' and '{right}'")))
}

// === comparisons ===

/// Evaluates a comparison, such as `left < right`.
pub(crate) fn compare_with(symbol: &str, left: &Value, right: &Value) -> Result<bool> {
    Ok(match symbol {
        "==" => left == right,
        "!=" => left != right,
        "<" => compare(left, right)?.is_some_and(Ordering::is_lt),
        "<=" => compare(left, right)?.is_some_and(Ordering::is_le),
        ">" => compare(left, right)?.is_some_and(Ordering::is_gt),
        ">=" => compare(left, right)?.is_some_and(Ordering::is_ge),
        "in" => contains(right, left)?,
        // "not in"
        _ => !contains(right, left)?,
    })
}

/// Evaluates a chain of comparisons, as in `a < b < c`. `rest` alternates the symbols of operators and their operands.
pub(crate) fn compare_chain(first: &Value, rest: &[Value]) -> Result<bool> {
    let mut left = first;
    for [symbol, right] in rest.as_chunks().0 {
        if !compare_with(symbol.as_str().unwrap_or_default(), left, right)? {
            return Ok(false);
        }
        left = right;
    }
    Ok(true)
}

/// `item in container`.
fn contains(container: &Value, item: &Value) -> Result<bool> {
    match py_type(container) {
        PyType::Str(text) => match item.as_str() {
            Some(substring) => Ok(text.contains(substring)),
            None => {
                let item_type = py_type(item).name();
                Err(invalid_operation(format!("'in <string>' requires string as left operand, not {item_type}")))
            }
        },
        PyType::Dict => {
            check_hashable(item)?;
            Ok(items(container)?.contains(item))
        }
        _ => Ok(items(container)?.contains(item)),
    }
}

// === sequences ===

/// Returns the value to iterate over in a loop.
pub(crate) fn iterable(value: &Value) -> Result<Value> {
    check_iterable(value)?;
    match py_type(value) {
        // the loop needs the length, which a list has
        PyType::Str(_) => items(value).map(Value::from),
        _ => Ok(value.clone()),
    }
}

/// `sequence[start:stop:step]`.
pub(crate) fn slice(sequence: &Value, bounds: &[Value]) -> Result<Value> {
    check_defined(sequence)?;
    let start = slice_bound(bounds.first())?;
    let stop = slice_bound(bounds.get(1))?;
    let step = slice_bound(bounds.get(2))?.unwrap_or(1);
    if step == 0 {
        return Err(invalid_operation("slice step cannot be zero"));
    }

    let elements = match py_type(sequence) {
        PyType::Str(text) => text.chars().map(|c| Value::from(c.to_string())).collect(),
        PyType::List | PyType::Tuple | PyType::Range(_) => items(sequence)?,
        other => return Err(invalid_operation(format!("'{}' object is not subscriptable", other.name()))),
    };
    let indices = slice_indices(elements.len(), start, stop, step);
    let selected =
        (0..indices.len()).filter_map(|position| elements.get(usize::try_from(indices.get(position)?).ok()?));

    Ok(match py_type(sequence) {
        PyType::Str(_) => selected.filter_map(Value::as_str).collect::<String>().into(),
        PyType::Tuple => Tuple::from(selected.cloned().collect::<Vec<_>>()).into(),
        PyType::Range(range) => {
            let number_at = |index: i128| range.start + range.step * index;
            let start = number_at(indices.start);
            let stop = number_at(indices.stop);
            Value::from_object(Range { start, stop, step: range.step * step })
        }
        _ => selected.cloned().collect(),
    })
}

/// Returns the start, stop or step of a slice; `None` if it is missing or `none`.
pub(crate) fn slice_bound(bound: Option<&Value>) -> Result<Option<i128>> {
    let Some(bound) = bound.filter(|bound| !bound.is_none()) else { return Ok(None) };
    as_int(bound).map(Some).ok_or_else(|| invalid_operation("slice indices must be integers or None"))
}

/// Returns the indices that a slice selects from a sequence of this length, like Python's `slice.indices`.
fn slice_indices(length: usize, start: Option<i128>, stop: Option<i128>, step: i128) -> Range {
    let length = length as i128;
    let (min, max) = if step > 0 { (0, length) } else { (-1, length - 1) };
    let (default_start, default_stop) = if step > 0 { (min, max) } else { (max, min) };

    let clamp = |bound: i128| (if bound < 0 { bound + length } else { bound }).clamp(min, max);
    Range { start: start.map_or(default_start, clamp), stop: stop.map_or(default_stop, clamp), step }
}
