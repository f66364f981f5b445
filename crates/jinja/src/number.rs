//! Parses, truncates and rounds numbers like Python.

use minijinja::Value;

use crate::error::{Result, invalid_operation};
use crate::limits::MAX_FLOAT_AS_INT;
use crate::strings::is_space;
use crate::value::{as_float, as_int, float_repr, int_value, py_type};

/// Rounding to more decimal places than this leaves a float unchanged.
const MAX_ROUNDED_DIGITS: i128 = 322;

/// `int(number)`.
pub(crate) fn truncate(number: f64) -> Result<i128> {
    if number.is_finite() && number.abs() < MAX_FLOAT_AS_INT {
        Ok(number.trunc() as i128)
    } else {
        Err(invalid_operation(format!("cannot convert float {} to an integer", float_repr(number))))
    }
}

/// `int(text, base)`. Accepts surrounding whitespace, a sign, underscores between digits, and a prefix if the base
/// allows one. With base 0, the prefix selects the base.
pub(crate) fn parse_int(text: &str, base: u32) -> Option<i128> {
    let text = text.trim_matches(is_space);
    let is_negative = text.starts_with('-');
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (base, digits) = split_base_prefix(unsigned, base)?;

    let has_stray_underscore = digits.split('_').any(str::is_empty);
    if has_stray_underscore || digits.starts_with(['+', '-']) || !(2..=36).contains(&base) {
        return None;
    }

    let magnitude = i128::from_str_radix(&digits.replace('_', ""), base).ok()?;
    Some(if is_negative { -magnitude } else { magnitude })
}

/// Returns the base of an unsigned number, and its digits without a prefix such as `0x`.
fn split_base_prefix(text: &str, base: u32) -> Option<(u32, &str)> {
    let prefix = text.get(..2).map(str::to_ascii_lowercase);
    let after_prefix = || text[2..].strip_prefix('_').unwrap_or(&text[2..]);

    match (base, prefix.as_deref()) {
        (0 | 16, Some("0x")) => Some((16, after_prefix())),
        (0 | 8, Some("0o")) => Some((8, after_prefix())),
        (0 | 2, Some("0b")) => Some((2, after_prefix())),
        // Python refuses leading zeros, as in `010`, unless the number is zero
        (0, _) if text.starts_with('0') && text.contains(|c| c != '0' && c != '_') => None,
        (0, _) => Some((10, text)),
        _ => Some((base, text)),
    }
}

/// `float(text)`. Accepts surrounding whitespace, and underscores between digits.
pub(crate) fn parse_float(text: &str) -> Option<f64> {
    let groups: Vec<&str> = text.trim_matches(is_space).split('_').collect();
    let is_digit = |c: char| c.is_ascii_digit();
    if !groups.windows(2).all(|pair| pair[0].ends_with(is_digit) && pair[1].starts_with(is_digit)) {
        return None;
    }
    groups.concat().parse().ok()
}

/// `round(value, digits)`: rounds the exact decimal value half to even.
pub(crate) fn round(value: &Value, digits: i128) -> Result<Value> {
    if let Some(number) = as_int(value) {
        return Ok(int_value(round_int(number, digits)));
    }
    match as_float(value) {
        Some(number) => Ok(Value::from(round_float(number, digits))),
        None => Err(invalid_operation(format!("type {} cannot be rounded", py_type(value).name()))),
    }
}

fn round_int(number: i128, digits: i128) -> i128 {
    if digits >= 0 {
        return number;
    }
    let Some(unit) = u32::try_from(-digits).ok().and_then(|exponent| 10i128.checked_pow(exponent)) else { return 0 };

    let quotient = number.div_euclid(unit);
    let remainder = number.rem_euclid(unit);
    let rounds_up = remainder * 2 > unit || (remainder * 2 == unit && quotient % 2 != 0);
    (quotient + i128::from(rounds_up)) * unit
}

fn round_float(number: f64, digits: i128) -> f64 {
    if !number.is_finite() || digits > MAX_ROUNDED_DIGITS {
        return number;
    }
    if let Ok(digits) = usize::try_from(digits) {
        // the standard library formats the exact value of a float, rounded half to even
        return format!("{number:.digits$}").parse().unwrap_or(number);
    }

    let unit = 10f64.powi(i32::try_from(-digits).unwrap_or(400).min(400));
    if unit.is_infinite() {
        return 0f64.copysign(number);
    }
    (number / unit).round_ties_even() * unit
}
