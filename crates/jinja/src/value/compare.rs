//! Orders values like Python's `<`.

use std::cmp::Ordering;

use minijinja::Value;

use super::{PyType, as_int, check_defined, items, py_type};
use crate::error::{Result, invalid_operation};
use crate::limits::{MAX_DEPTH, MAX_FLOAT_AS_INT};

/// Compares two values. Returns an error if Python cannot compare them, and `None` if one is NaN.
pub(crate) fn compare(left: &Value, right: &Value) -> Result<Option<Ordering>> {
    compare_at_depth(left, right, 0)
}

fn compare_at_depth(left: &Value, right: &Value, depth: usize) -> Result<Option<Ordering>> {
    if depth > MAX_DEPTH {
        return Err(invalid_operation("values are nested too deeply to be compared"));
    }

    match (py_type(left), py_type(right)) {
        (PyType::Str(left), PyType::Str(right)) => Ok(Some(left.cmp(right))),
        (PyType::List, PyType::List) | (PyType::Tuple, PyType::Tuple) => {
            compare_sequences(&items(left)?, &items(right)?, depth)
        }
        (PyType::Float(left), PyType::Float(right)) => Ok(left.partial_cmp(&right)),
        (PyType::Float(float), _) => {
            let int = as_int(right).ok_or_else(|| unordered(left, right))?;
            Ok(compare_int_with_float(int, float).map(Ordering::reverse))
        }
        (_, PyType::Float(float)) => {
            let int = as_int(left).ok_or_else(|| unordered(left, right))?;
            Ok(compare_int_with_float(int, float))
        }
        _ => match (as_int(left), as_int(right)) {
            (Some(left), Some(right)) => Ok(Some(left.cmp(&right))),
            _ => Err(unordered(left, right)),
        },
    }
}

/// Compares the first items that differ, or the lengths if there are none.
fn compare_sequences(left: &[Value], right: &[Value], depth: usize) -> Result<Option<Ordering>> {
    match left.iter().zip(right).find(|(left, right)| left != right) {
        Some((left, right)) => compare_at_depth(left, right, depth + 1),
        None => Ok(Some(left.len().cmp(&right.len()))),
    }
}

/// Compares an integer with a float without rounding the integer.
fn compare_int_with_float(int: i128, float: f64) -> Option<Ordering> {
    if float.is_nan() {
        return None;
    }
    if float.abs() >= MAX_FLOAT_AS_INT {
        return Some(if float > 0.0 { Ordering::Less } else { Ordering::Greater });
    }

    let by_integer_part = int.cmp(&(float.trunc() as i128));
    let by_fraction = 0.0f64.partial_cmp(&float.fract())?;
    Some(by_integer_part.then(by_fraction))
}

/// Creates the error for two values that have no order.
fn unordered(left: &Value, right: &Value) -> minijinja::Error {
    if let Err(error) = check_defined(left).and(check_defined(right)) {
        return error;
    }

    let left = py_type(left).name();
    let right = py_type(right).name();
    invalid_operation(format!("'<' not supported between instances of '{left}' and '{right}'"))
}
