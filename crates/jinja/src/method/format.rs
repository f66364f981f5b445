//! The method `str.format`: `'{0:>4} {name!r}'.format(1, name='a')`. Strings are formatted here, and numbers by
//! minijinja.

use minijinja::Value;
use minijinja::formatting::{self, FormatStyle};

use super::{get_attribute, get_item};
use crate::args::Arguments;
use crate::error::{Result, invalid_operation};
use crate::limits::check_text_size;
use crate::percent::take_literal_width;
use crate::strings::{self, Pad, escape_non_ascii};
use crate::value::{PyType, as_float, as_int, check_defined, int_value, py_type, repr, to_str};

/// Maximum depth of replacement fields. A field may have fields in its format specification, as in `{:{width}}`.
const MAX_FIELD_DEPTH: usize = 2;

/// The way in which the fields so far have selected positional arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Numbering {
    Undecided,
    /// As in `{} {}`.
    Automatic {
        next_index: usize,
    },
    /// As in `{0} {1}`.
    Manual,
}

/// Replaces the fields of a format with its arguments.
struct FieldFormatter {
    arguments: Arguments,
    numbering: Numbering,
}

/// `format.format(*args, **kwargs)`.
pub(super) fn format(format: &str, arguments: Arguments) -> Result<String> {
    FieldFormatter { arguments, numbering: Numbering::Undecided }.replace_fields(format, MAX_FIELD_DEPTH)
}

// === impl FieldFormatter ===

impl FieldFormatter {
    fn replace_fields(&mut self, format: &str, depth_left: usize) -> Result<String> {
        let mut out = String::new();
        let mut rest = format;
        while let Some(offset) = rest.find(['{', '}']) {
            out.push_str(&rest[..offset]);
            let brace = &rest[offset..=offset];
            let tail = &rest[offset + 1..];

            // a doubled brace stands for itself
            if let Some(after) = tail.strip_prefix(brace) {
                out.push_str(brace);
                rest = after;
                continue;
            }

            let end = if brace == "{" && depth_left > 0 { find_closing_brace(tail) } else { None };
            let end = end.ok_or_else(|| invalid_operation("unmatched brace in format string"))?;
            out.push_str(&self.format_field(&tail[..end], depth_left)?);
            check_text_size(out.len())?;
            rest = &tail[end + 1..];
        }
        out.push_str(rest);
        Ok(out)
    }

    /// Formats the field `name[!conversion][:spec]`.
    fn format_field(&mut self, field: &str, depth_left: usize) -> Result<String> {
        let name_end = field.find([':', '!']).unwrap_or(field.len());
        let (name, mut rest) = field.split_at(name_end);
        let mut conversion = None;
        if let Some(tail) = rest.strip_prefix('!') {
            let Some(letter) = tail.chars().next() else {
                return Err(invalid_operation("a format ends before its conversion specifier"));
            };
            conversion = Some(letter);
            rest = &tail[letter.len_utf8()..];
        }
        if !rest.is_empty() && !rest.starts_with(':') {
            return Err(invalid_operation("expected ':' after conversion specifier"));
        }

        let value = self.look_up(name)?;
        let spec = self.replace_fields(rest.strip_prefix(':').unwrap_or_default(), depth_left - 1)?;

        let value = match conversion {
            None => value,
            Some('s') => Value::from(to_str(&value)?),
            Some('r') => Value::from(repr(&value)?),
            Some('a') => Value::from(escape_non_ascii(&repr(&value)?)),
            Some(other) => return Err(invalid_operation(format!("unknown conversion specifier {other}"))),
        };
        format_value(&value, &spec)
    }

    /// Returns the value that a field's name refers to, as in `0.name[key]`.
    fn look_up(&mut self, name: &str) -> Result<Value> {
        let (argument_name, mut rest) = split_before_accessor(name);
        let mut value = self.argument(argument_name)?;

        while !rest.is_empty() {
            if let Some(tail) = rest.strip_prefix('[') {
                let Some((key, tail)) = tail.split_once(']') else {
                    return Err(invalid_operation("missing ']' in format string"));
                };
                let key = key.parse::<i64>().map_or_else(|_| Value::from(key), Value::from);
                value = get_item(&value, &key)?;
                rest = tail;
            } else {
                let (attribute, tail) = split_before_accessor(&rest[1..]);
                value = get_attribute(&value, attribute)?;
                rest = tail;
            }
            check_defined(&value)?;
        }
        Ok(value)
    }

    /// Returns the argument with this keyword or index. An empty name stands for the next positional argument.
    fn argument(&mut self, name: &str) -> Result<Value> {
        let mixed_numbering = || invalid_operation("fields are numbered by hand or automatically, not both");

        let argument = if name.is_empty() {
            let index = match self.numbering {
                Numbering::Undecided => 0,
                Numbering::Automatic { next_index } => next_index,
                Numbering::Manual => return Err(mixed_numbering()),
            };
            self.numbering = Numbering::Automatic { next_index: index + 1 };
            self.arguments.positional.get(index)
        } else if let Ok(index) = name.parse::<usize>() {
            if matches!(self.numbering, Numbering::Automatic { .. }) {
                return Err(mixed_numbering());
            }
            self.numbering = Numbering::Manual;
            self.arguments.positional.get(index)
        } else {
            self.arguments.keyword.iter().find(|(keyword, _)| keyword == name).map(|(_, value)| value)
        };

        argument.cloned().ok_or_else(|| invalid_operation(format!("a format has no argument '{name}'")))
    }
}

/// Splits a field's name before its first `.` or `[`.
fn split_before_accessor(name: &str) -> (&str, &str) {
    name.split_at(name.find(['.', '[']).unwrap_or(name.len()))
}

/// Returns the position of the brace that closes a field. `text` follows the opening brace.
fn find_closing_brace(text: &str) -> Option<usize> {
    let mut depth = 1;
    for (offset, c) in text.char_indices() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return Some(offset);
        }
    }
    None
}

/// `format(value, spec)`.
fn format_value(value: &Value, spec: &str) -> Result<String> {
    if spec.is_empty() {
        return to_str(value).map(Into::into);
    }

    match py_type(value) {
        PyType::Str(text) => format_str(text, spec),
        PyType::Bool(_) | PyType::Int(_) | PyType::Float(_) => format_number(value, spec),
        other => Err(invalid_operation(format!("unsupported format string passed to {}.__format__", other.name()))),
    }
}

fn format_number(value: &Value, spec: &str) -> Result<String> {
    let apply =
        |spec: &str, number: Value| formatting::format(FormatStyle::StrFormat, &format!("{{:{spec}}}"), &[number]);

    if let (Some(spec), Some(fraction)) = (spec.strip_suffix('%'), as_float(value)) {
        return Ok(apply(&format!("{spec}f"), Value::from(fraction * 100.0))? + "%");
    }

    let number = as_int(value).map_or_else(|| value.clone(), int_value);
    let is_integer = number.is_integer();
    // without a locale, the type `n` is `d` for integers and `g` for floats
    let spec = match spec.strip_suffix('n') {
        Some(spec) if is_integer => format!("{spec}d"),
        Some(spec) => format!("{spec}g"),
        None => spec.to_owned(),
    };
    let has_precision = spec.contains('.');
    if is_integer && has_precision && !spec.ends_with(['e', 'E', 'f', 'F', 'g', 'G']) {
        return Err(invalid_operation("precision not allowed in integer format specifier"));
    }
    let text = apply(&spec, number)?;

    // with a precision but no type letter, Python still prints a float as a float: `2.0`, not `2`
    let has_only_precision = has_precision && spec.ends_with(|c: char| c.is_ascii_digit());
    let lacks_fraction = has_only_precision && !is_integer && !text.contains(['.', 'e', 'n']);
    if !lacks_fraction {
        Ok(text)
    } else if spec.starts_with('.') {
        Ok(text + ".0")
    } else {
        Err(invalid_operation("a width with a precision and no letter is not implemented for whole floats"))
    }
}

/// Formats a string as `[[fill]align][0][width][.precision][s]`.
fn format_str(text: &str, spec: &str) -> Result<String> {
    let invalid_spec = || invalid_operation(format!("invalid format specifier '{spec}' for a string"));

    let mut chars = spec.chars();
    let (fill, align, mut rest) = match (chars.next(), chars.next()) {
        (Some(fill), Some(align @ ('<' | '>' | '^'))) => (fill, align, chars.as_str()),
        (Some(align @ ('<' | '>' | '^')), _) => (' ', align, &spec[1..]),
        (Some('0'), _) => ('0', '<', spec),
        _ => (' ', '<', spec),
    };
    let width = take_literal_width(&mut rest)?.unwrap_or(0);
    let mut precision = None;
    if let Some(tail) = rest.strip_prefix('.') {
        rest = tail;
        precision = Some(take_literal_width(&mut rest)?.ok_or_else(invalid_spec)?);
    }
    if !matches!(rest, "" | "s") {
        return Err(invalid_spec());
    }

    let max_chars = precision.and_then(|precision| usize::try_from(precision).ok());
    let text = max_chars.map_or(text, |max_chars| strings::first_chars(text, max_chars));
    let width = usize::try_from(width).unwrap_or(0);
    Ok(match align {
        '>' => strings::pad(text, width, fill, Pad::Left),
        // unlike in `str.center`, the extra character of an odd padding always goes right
        '^' => {
            let padding = width.saturating_sub(text.chars().count());
            let fills = |count: usize| fill.to_string().repeat(count);
            fills(padding / 2) + text + &fills(padding - padding / 2)
        }
        _ => strings::pad(text, width, fill, Pad::Right),
    })
}
