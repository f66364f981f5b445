//! Python's printf-style formatting: `'%5.2f' % value`. Strings are formatted here, and numbers by minijinja.

use minijinja::Value;
use minijinja::formatting::{FormatStyle, format as format_number};

use crate::error::{Result, invalid_operation};
use crate::limits::{MAX_FLOAT_AS_INT, check_text_size};
use crate::number::truncate;
use crate::strings::{self, Pad, escape_non_ascii};
use crate::value::{PyType, as_float, as_int, dict_pairs, int_value, is_dict, items, py_type, repr, to_str};

/// Maximum width or precision of a field.
const MAX_WIDTH: u128 = 1 << 20;

/// The right operand of `%`, which provides the values for the directives.
#[derive(Default)]
struct FormatValues<'v> {
    positional: Vec<Value>,
    /// Number of positional values that directives have taken.
    taken: usize,
    /// The operand, if Python treats it as a mapping. Then the format need not use it.
    mapping: Option<&'v Value>,
}

/// A parsed directive, such as `%-5.2f`.
struct Directive<'f> {
    flags: &'f str,
    /// The minimum width; 0 if there is none. A negative one aligns left.
    width: i128,
    precision: Option<i128>,
    /// The letter at the end.
    conversion: char,
}

/// `format % operand`.
pub(crate) fn format(format: &str, operand: &Value) -> Result<String> {
    let mut values = FormatValues::new(operand)?;

    let mut out = String::new();
    let mut rest = format;
    while let Some((literal, tail)) = rest.split_once('%') {
        out.push_str(literal);
        rest = write_directive(&mut out, tail, &mut values)?;
        check_text_size(out.len())?;
    }
    out.push_str(rest);

    if values.taken < values.positional.len() && values.mapping.is_none() {
        return Err(invalid_operation("not all arguments converted during string formatting"));
    }
    Ok(out)
}

/// Writes the directive at the start of `format`, which follows a `%`. Returns the rest of the format.
fn write_directive<'f>(out: &mut String, format: &'f str, values: &mut FormatValues<'_>) -> Result<&'f str> {
    let mut rest = format;
    let mut named_value = None;
    if let Some(tail) = rest.strip_prefix('(') {
        let (name, tail) = tail.split_once(')').ok_or_else(|| invalid_operation("incomplete format key"))?;
        named_value = Some(values.by_name(name)?);
        rest = tail;
    }

    let directive = Directive::parse(&mut rest, values)?;
    if directive.conversion == '%' {
        out.push('%');
    } else {
        let value = named_value.map_or_else(|| values.next(), Ok)?;
        out.push_str(&directive.format(&value)?);
    }
    Ok(rest)
}

/// Takes a width or precision from the start of `rest`, in a format that has no values for `*`.
pub(crate) fn take_literal_width(rest: &mut &str) -> Result<Option<i128>> {
    take_width(rest, &mut FormatValues::default())
}

/// Takes a width or precision from the start of `rest`. `*` stands for the next value.
fn take_width(rest: &mut &str, values: &mut FormatValues<'_>) -> Result<Option<i128>> {
    let width = if let Some(tail) = rest.strip_prefix('*') {
        *rest = tail;
        as_int(&values.next()?).ok_or_else(|| invalid_operation("* wants int"))?
    } else {
        let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        if end == 0 {
            return Ok(None);
        }
        let (digits, tail) = rest.split_at(end);
        *rest = tail;
        digits.parse().unwrap_or(i128::MAX)
    };

    if width.unsigned_abs() > MAX_WIDTH {
        return Err(invalid_operation("width or precision too big"));
    }
    Ok(Some(width))
}

// === impl FormatValues ===

impl<'v> FormatValues<'v> {
    fn new(operand: &'v Value) -> Result<Self> {
        let operand_type = py_type(operand);
        let positional = if matches!(operand_type, PyType::Tuple) { items(operand)? } else { vec![operand.clone()] };
        let is_mapping = matches!(operand_type, PyType::Dict | PyType::List | PyType::Range(_) | PyType::Undefined);
        Ok(Self { positional, taken: 0, mapping: is_mapping.then_some(operand) })
    }

    fn next(&mut self) -> Result<Value> {
        let value = self.positional.get(self.taken).cloned();
        self.taken += 1;
        value.ok_or_else(|| invalid_operation("not enough arguments for format string"))
    }

    /// Returns the value for `%(name)s`.
    fn by_name(&self, name: &str) -> Result<Value> {
        let Some(dict) = self.mapping.filter(|mapping| is_dict(mapping)) else {
            return Err(invalid_operation("format requires a mapping"));
        };
        match dict_pairs(dict)?.into_iter().find(|(key, _)| key.as_str() == Some(name)) {
            Some((_, value)) => Ok(value),
            None => Err(invalid_operation(format!("a format has no argument '{name}'"))),
        }
    }
}

// === impl Directive ===

impl<'f> Directive<'f> {
    /// Takes `[flags][width][.precision][length]conversion` from the start of `rest`.
    fn parse(rest: &mut &'f str, values: &mut FormatValues<'_>) -> Result<Self> {
        let after_flags = rest.trim_start_matches(['-', '+', ' ', '#', '0']);
        let flags = &rest[..rest.len() - after_flags.len()];
        *rest = after_flags;

        let width = take_width(rest, values)?.unwrap_or(0);
        let mut precision = None;
        if let Some(tail) = rest.strip_prefix('.') {
            *rest = tail;
            precision = Some(take_width(rest, values)?.unwrap_or(0).max(0));
        }

        // Python accepts the length modifiers of C, and ignores them
        *rest = rest.strip_prefix(['h', 'l', 'L']).unwrap_or(rest);
        let conversion = rest.chars().next().ok_or_else(|| invalid_operation("incomplete format"))?;
        *rest = &rest[conversion.len_utf8()..];

        Ok(Self { flags, width, precision, conversion })
    }

    fn format(&self, value: &Value) -> Result<String> {
        let text = match self.conversion {
            's' => to_str(value)?.into_owned(),
            'r' => repr(value)?,
            'a' => escape_non_ascii(&repr(value)?),
            'c' => return Ok(self.pad(&single_character(value)?)),
            _ => return self.format_number(value),
        };

        match self.precision.and_then(|precision| usize::try_from(precision).ok()) {
            Some(max_chars) => Ok(self.pad(strings::first_chars(&text, max_chars))),
            None => Ok(self.pad(&text)),
        }
    }

    fn pad(&self, text: &str) -> String {
        let aligns_left = self.flags.contains('-') || self.width < 0;
        let side = if aligns_left { Pad::Right } else { Pad::Left };
        strings::pad(text, usize::try_from(self.width.unsigned_abs()).unwrap_or(0), ' ', side)
    }

    fn format_number(&self, value: &Value) -> Result<String> {
        let Self { flags, conversion, .. } = *self;
        let not_a_number =
            || invalid_operation(format!("%{conversion} format: a number is required, not {}", py_type(value).name()));
        let number = match (conversion, py_type(value)) {
            ('d' | 'i' | 'u', PyType::Float(number)) if number.is_finite() && number.abs() >= MAX_FLOAT_AS_INT => {
                return Ok(self.format_huge_float(number));
            }
            ('d' | 'i' | 'u', PyType::Float(number)) => int_value(truncate(number)?),
            ('d' | 'i' | 'u' | 'x' | 'X' | 'o', _) => int_value(as_int(value).ok_or_else(not_a_number)?),
            ('e' | 'E' | 'f' | 'F' | 'g' | 'G', _) => Value::from(as_float(value).ok_or_else(not_a_number)?),
            _ => return Err(invalid_operation(format!("unsupported format character '{conversion}'"))),
        };

        let conversion = if matches!(conversion, 'i' | 'u') { 'd' } else { conversion };
        let width = if self.width == 0 { String::new() } else { self.width.to_string() };
        let precision = self.precision.map(|precision| format!(".{precision}")).unwrap_or_default();
        format_number(FormatStyle::Printf, &format!("%{flags}{width}{precision}{conversion}"), &[number])
    }

    /// Formats the integer part of a float that does not fit an `i128`.
    fn format_huge_float(&self, number: f64) -> String {
        let sign = if number < 0.0 {
            "-"
        } else if self.flags.contains('+') {
            "+"
        } else if self.flags.contains(' ') {
            " "
        } else {
            ""
        };
        let digits = format!("{:.0}", number.abs());
        let width = usize::try_from(self.width).unwrap_or(0);

        if self.flags.contains('-') {
            strings::pad(&format!("{sign}{digits}"), width, ' ', Pad::Right)
        } else if self.flags.contains('0') {
            sign.to_owned() + &strings::pad(&digits, width.saturating_sub(sign.len()), '0', Pad::Left)
        } else {
            strings::pad(&format!("{sign}{digits}"), width, ' ', Pad::Left)
        }
    }
}

/// Returns the text for `%c`. The value is a string of one character, or a code point.
fn single_character(value: &Value) -> Result<String> {
    if let Some(text) = value.as_str().filter(|text| text.chars().count() == 1) {
        return Ok(text.to_owned());
    }
    let character = as_int(value).and_then(|code| char::from_u32(u32::try_from(code).ok()?));
    character.map(String::from).ok_or_else(|| invalid_operation("%c requires int or char"))
}
