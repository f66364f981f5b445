//! Filters for texts. Most of them first convert their input to a string.

use minijinja::Value;
use minijinja::value::Tuple;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::args::{Arguments, bool_or, expect_str, int_or, non_none, optional_str};
use crate::error::{Result, invalid_operation};
use crate::limits::check_text_size;
use crate::strings::{self, Pad, escape_html};
use crate::value::{PyType, dict_pairs, items, length, py_type, to_str};
use crate::{method, percent};

/// The characters that `urlencode` escapes in the keys and values of a query.
const ESCAPED_IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'.').remove(b'-').remove(b'~');
/// The characters that it escapes in a single text.
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED_IN_QUERY.remove(b'/');

/// Applies a filter for texts that takes no arguments.
pub(super) fn apply_without_arguments(name: &str, value: &Value) -> Result<Value> {
    let text = to_str(value)?;
    Ok(match name {
        "string" | "e" | "escape" if value.is_safe() => value.clone(),
        "string" => Value::from(text),
        "safe" => Value::from_safe_string(text.into_owned()),
        "e" | "escape" | "forceescape" => Value::from_safe_string(escape_html(&text)),
        "lower" => Value::from(text.to_lowercase()),
        "upper" => Value::from(text.to_uppercase()),
        "capitalize" => Value::from(strings::capitalize(&text)),
        "title" => Value::from(title(&text)),
        "wordcount" => Value::from(count_words(&text)),
        _ => Value::from(urlencode(value)?),
    })
}

/// `trim(chars=none)`.
pub(super) fn trim(value: &Value, arguments: Arguments) -> Result<Value> {
    let [chars] = arguments.bind("trim", ["chars"], 0)?;
    Ok(Value::from(strings::strip(&to_str(value)?, optional_str(chars)?.as_deref())))
}

/// `center(width=80)`.
pub(super) fn center(value: &Value, arguments: Arguments) -> Result<Value> {
    let [width] = arguments.bind("center", ["width"], 0)?;
    method::pad(&to_str(value)?, int_or(width, 80)?, ' ', Pad::Both)
}

/// `replace(old, new, count=none)`.
pub(super) fn replace(value: &Value, arguments: Arguments) -> Result<Value> {
    let [old, new, count] = arguments.bind("replace", ["old", "new", "count"], 2)?;
    let old = old.unwrap_or_default();
    let new = new.unwrap_or_default();
    let count = int_or(non_none(count), -1)?;

    method::replace(&to_str(value)?, &to_str(&old)?, &to_str(&new)?, count)
}

/// `format(*args)` and `format(**kwargs)`, which apply `%`.
pub(super) fn format(value: &Value, arguments: Arguments) -> Result<Value> {
    let Arguments { positional, keyword } = arguments;
    let operand = if keyword.is_empty() {
        Value::from(Tuple::from(positional))
    } else if positional.is_empty() {
        Value::from_pairs(keyword)
    } else {
        return Err(invalid_operation("can't handle positional and keyword arguments at the same time"));
    };

    percent::format(&to_str(value)?, &operand).map(Value::from)
}

/// `indent(width=4, first=false, blank=false)`. The width is a number of spaces, or the text to indent with.
pub(super) fn indent(value: &Value, arguments: Arguments) -> Result<Value> {
    let [width, first, blank] = arguments.bind("indent", ["width", "first", "blank"], 0)?;
    let indents_first_line = bool_or(first, false);
    let indents_blank_lines = bool_or(blank, false);
    let indentation = match width.as_ref().and_then(Value::as_str) {
        Some(text) => text.to_owned(),
        None => {
            let spaces = usize::try_from(int_or(width, 4)?.max(0)).unwrap_or(usize::MAX);
            check_text_size(spaces)?;
            " ".repeat(spaces)
        }
    };

    // without the added line end, splitting would drop an empty last line
    let text = format!("{}\n", expect_str(value)?);
    let lines = strings::split_lines(&text, false);
    check_text_size(text.len() + indentation.len().saturating_mul(lines.len()))?;

    let mut out = String::new();
    for (index, line) in lines.iter().enumerate() {
        if index > 0 {
            out.push('\n');
        }
        let is_indented = if index == 0 { indents_first_line } else { indents_blank_lines || !line.is_empty() };
        if is_indented {
            out.push_str(&indentation);
        }
        out.push_str(line);
    }
    Ok(Value::from(out))
}

/// `truncate(length=255, killwords=false, end='...', leeway=5)`. A text may exceed the length by the leeway.
pub(super) fn truncate(value: &Value, arguments: Arguments) -> Result<Value> {
    let parameters = ["length", "killwords", "end", "leeway"];
    let [max_length, kill_words, ellipsis, leeway] = arguments.bind("truncate", parameters, 0)?;
    let ellipsis = ellipsis.unwrap_or_else(|| Value::from("..."));
    let ellipsis = expect_str(&ellipsis)?;
    let leeway = int_or(non_none(leeway), 5)?;
    let max_length = int_or(max_length, 255)?;

    let ellipsis_length = ellipsis.chars().count() as i128;
    if max_length < ellipsis_length || leeway < 0 {
        let message = format!("expected length >= {ellipsis_length} and leeway >= 0, got {max_length} and {leeway}");
        return Err(invalid_operation(message));
    }
    if length(value).is_some_and(|length| length as i128 <= max_length + leeway) {
        return Ok(value.clone());
    }

    let head_length = usize::try_from(max_length - ellipsis_length).unwrap_or(0);
    let mut head = strings::first_chars(expect_str(value)?, head_length);
    if !bool_or(kill_words, false)
        && let Some((complete_words, _)) = head.rsplit_once(' ')
    {
        head = complete_words;
    }
    Ok(Value::from(format!("{head}{ellipsis}")))
}

/// Capitalizes each word. Unlike in `str.title`, words start only after whitespace, hyphens and opening brackets.
fn title(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut at_word_start = true;
    for c in text.chars() {
        if at_word_start {
            out.extend(c.to_uppercase());
        } else {
            out.extend(c.to_lowercase());
        }
        at_word_start = strings::is_space(c) || "-({[<".contains(c);
    }
    out
}

fn count_words(text: &str) -> usize {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty()).count()
}

/// Encodes a text for a URL's path, or a dict or pairs for its query.
fn urlencode(value: &Value) -> Result<String> {
    let pairs = match py_type(value) {
        PyType::Dict => dict_pairs(value)?,
        PyType::Str(text) => return Ok(utf8_percent_encode(text, ESCAPED_IN_PATH).to_string()),
        _ if value.try_iter().is_err() || value.is_none() => {
            return Ok(utf8_percent_encode(&to_str(value)?, ESCAPED_IN_PATH).to_string());
        }
        _ => items(value)?.iter().map(query_pair).collect::<Result<_>>()?,
    };

    let encode = |text: &str| utf8_percent_encode(text, ESCAPED_IN_QUERY).to_string().replace("%20", "+");
    let mut parameters = Vec::new();
    for (key, value) in &pairs {
        parameters.push(format!("{}={}", encode(&to_str(key)?), encode(&to_str(value)?)));
    }
    Ok(parameters.join("&"))
}

fn query_pair(pair: &Value) -> Result<(Value, Value)> {
    match <[Value; 2]>::try_from(items(pair)?) {
        Ok([key, value]) => Ok((key, value)),
        Err(_) => Err(invalid_operation("urlencode wants pairs of keys and values")),
    }
}
