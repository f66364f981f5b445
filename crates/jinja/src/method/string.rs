//! The methods of strings. This file reads their arguments; [`crate::strings`] does most of the work.

use minijinja::Value;
use minijinja::value::Tuple;

use super::format::format;
use super::search_range;
use crate::args::{Arguments, bool_or, expect_str, int_or, optional_str};
use crate::error::{Result, invalid_operation};
use crate::limits::check_text_size;
use crate::operator;
use crate::strings::{self, Pad};
use crate::value::{PyType, dict_pairs, int_value, items, py_type};

/// The part of a text that a method searches.
struct SearchWindow<'t> {
    /// Number of characters before it.
    start: usize,
    text: &'t str,
}

/// Calls a method that strings have.
pub(super) fn call(text: &str, name: &str, arguments: Arguments) -> Result<Value> {
    if let Some(result) = call_without_arguments(text, name) {
        return arguments.expect_empty(name).map(|()| result);
    }

    match name {
        "strip" | "lstrip" | "rstrip" => strip(text, name, arguments),
        "split" | "rsplit" => split(text, name, arguments),
        "splitlines" => {
            let [keep_ends] = arguments.bind(name, ["keepends"], 0)?;
            Ok(strings::split_lines(text, bool_or(keep_ends, false)).into_iter().map(Value::from).collect())
        }
        "partition" | "rpartition" => partition(text, name, arguments),
        "removeprefix" | "removesuffix" => remove_affix(text, name, arguments),
        "startswith" | "endswith" => has_affix(text, name, arguments),
        "find" | "rfind" | "index" | "rindex" | "count" => search(text, name, arguments),
        "replace" => {
            let [old, new, count] = arguments.bind(name, ["old", "new", "count"], 2)?;
            let old = old.unwrap_or_default();
            let new = new.unwrap_or_default();
            replace(text, expect_str(&old)?, expect_str(&new)?, int_or(count, -1)?)
        }
        "join" => join(text, arguments),
        "center" => justify(text, name, Pad::Both, arguments),
        "ljust" => justify(text, name, Pad::Right, arguments),
        "rjust" => justify(text, name, Pad::Left, arguments),
        "zfill" => zero_fill(text, arguments),
        "expandtabs" => expand_tabs(text, arguments),
        "format" => format(text, arguments).map(Value::from),
        // "format_map"
        _ => {
            let [mapping] = arguments.bind(name, ["mapping"], 1)?;
            let pairs = dict_pairs(&mapping.unwrap_or_default())?;
            format(text, Arguments::from_pairs(pairs)).map(Value::from)
        }
    }
}

/// Calls a method that takes no arguments; `None` if the method is another one.
fn call_without_arguments(text: &str, name: &str) -> Option<Value> {
    let all_chars = |predicate: fn(char) -> bool| Value::from(!text.is_empty() && text.chars().all(predicate));
    Some(match name {
        "upper" => text.to_uppercase().into(),
        "lower" => text.to_lowercase().into(),
        "casefold" => strings::fold_case(text).into(),
        "title" => strings::title(text).into(),
        "capitalize" => strings::capitalize(text).into(),
        "swapcase" => strings::swap_case(text).into(),
        "islower" => strings::has_only_case(text, char::is_lowercase).into(),
        "isupper" => strings::has_only_case(text, char::is_uppercase).into(),
        "istitle" => strings::is_title(text).into(),
        "isspace" => all_chars(strings::is_space),
        "isalpha" => all_chars(char::is_alphabetic),
        "isalnum" => all_chars(char::is_alphanumeric),
        "isascii" => text.is_ascii().into(),
        "isdecimal" => all_chars(strings::is_decimal),
        "isdigit" => all_chars(strings::is_digit),
        "isnumeric" => all_chars(char::is_numeric),
        "isprintable" => text.chars().all(strings::is_printable).into(),
        "isidentifier" => strings::is_identifier(text).into(),
        _ => return None,
    })
}

/// `strip`, `lstrip` and `rstrip`.
fn strip(text: &str, name: &str, arguments: Arguments) -> Result<Value> {
    let [chars] = arguments.bind(name, ["chars"], 0)?;
    let chars = optional_str(chars)?;

    Ok(Value::from(match name {
        "lstrip" => strings::strip_start(text, chars.as_deref()),
        "rstrip" => strings::strip_end(text, chars.as_deref()),
        _ => strings::strip(text, chars.as_deref()),
    }))
}

/// `split` and `rsplit`.
fn split(text: &str, name: &str, arguments: Arguments) -> Result<Value> {
    let [separator, max_splits] = arguments.bind(name, ["sep", "maxsplit"], 0)?;
    let separator = optional_str(separator)?;
    if separator.as_deref() == Some("") {
        return Err(invalid_operation("empty separator"));
    }
    // a negative number means no limit
    let max_splits = usize::try_from(int_or(max_splits, -1)?).unwrap_or(usize::MAX);

    let split = if name == "rsplit" { strings::rsplit } else { strings::split };
    Ok(split(text, separator.as_deref(), max_splits).into_iter().map(Value::from).collect())
}

/// `partition` and `rpartition`.
fn partition(text: &str, name: &str, arguments: Arguments) -> Result<Value> {
    let [separator] = arguments.bind("partition", ["sep"], 1)?;
    let separator = separator.unwrap_or_default();
    let separator = expect_str(&separator)?;
    if separator.is_empty() {
        return Err(invalid_operation("empty separator"));
    }

    let from_end = name == "rpartition";
    let halves = if from_end { text.rsplit_once(separator) } else { text.split_once(separator) };
    let parts = match halves {
        Some((head, tail)) => [head, separator, tail],
        None if from_end => ["", "", text],
        None => [text, "", ""],
    };
    Ok(Value::from(Tuple::from(parts.map(Value::from).to_vec())))
}

/// `removeprefix` and `removesuffix`.
fn remove_affix(text: &str, name: &str, arguments: Arguments) -> Result<Value> {
    let [affix] = arguments.bind(name, ["part"], 1)?;
    let affix = affix.unwrap_or_default();
    let affix = expect_str(&affix)?;

    let rest = if name == "removeprefix" { text.strip_prefix(affix) } else { text.strip_suffix(affix) };
    Ok(rest.unwrap_or(text).into())
}

/// `startswith` and `endswith`. They take one string, or a tuple of alternatives.
fn has_affix(text: &str, name: &str, arguments: Arguments) -> Result<Value> {
    let [affixes, start, stop] = arguments.bind(name, ["prefix", "start", "end"], 1)?;
    let affixes = affixes.unwrap_or_default();
    let affixes = if matches!(py_type(&affixes), PyType::Tuple) { items(&affixes)? } else { vec![affixes] };
    let affixes = affixes.iter().map(expect_str).collect::<Result<Vec<_>>>()?;

    let Some(window) = search_window(text, start, stop)? else { return Ok(Value::from(false)) };
    let is_match =
        |affix| if name == "startswith" { window.text.starts_with(affix) } else { window.text.ends_with(affix) };
    Ok(Value::from(affixes.into_iter().any(is_match)))
}

/// `find`, `rfind`, `index`, `rindex` and `count`.
fn search(text: &str, name: &str, arguments: Arguments) -> Result<Value> {
    let [needle, start, stop] = arguments.bind(name, ["sub", "start", "end"], 1)?;
    let needle = needle.unwrap_or_default();
    let needle = expect_str(&needle)?;
    let window = search_window(text, start, stop)?;

    if name == "count" {
        return Ok(Value::from(window.map_or(0, |window| count_matches(window.text, needle))));
    }

    let index = window.and_then(|window| {
        let offset = if name.starts_with('r') { window.text.rfind(needle) } else { window.text.find(needle) };
        Some(window.start + window.text[..offset?].chars().count())
    });
    match index {
        Some(index) => Ok(Value::from(index)),
        None if name.ends_with("find") => Ok(int_value(-1)),
        None => Err(invalid_operation("substring not found")),
    }
}

/// Returns the part of a text between two character positions; `None` if the start is after the end.
fn search_window(text: &str, start: Option<Value>, stop: Option<Value>) -> Result<Option<SearchWindow<'_>>> {
    let range = search_range(text.chars().count(), start, stop)?;
    if range.start > range.end {
        return Ok(None);
    }

    let skipped = strings::first_chars(text, range.start);
    let text = strings::first_chars(&text[skipped.len()..], range.len());
    Ok(Some(SearchWindow { start: range.start, text }))
}

/// Counts matches that do not overlap. An empty needle matches before each character, and at the end.
fn count_matches(text: &str, needle: &str) -> usize {
    if needle.is_empty() { text.chars().count() + 1 } else { text.matches(needle).count() }
}

/// `text.replace(old, new, count)`. A negative count means no limit.
pub(crate) fn replace(text: &str, old: &str, new: &str, count: i128) -> Result<Value> {
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let replacements = count_matches(text, old).min(count);
    check_text_size(text.len() + replacements.saturating_mul(new.len()))?;

    Ok(Value::from(if count == usize::MAX { text.replace(old, new) } else { text.replacen(old, new, count) }))
}

/// `separator.join(iterable)`.
fn join(separator: &str, arguments: Arguments) -> Result<Value> {
    let [iterable] = arguments.bind("join", ["iterable"], 1)?;
    let items = items(&iterable.unwrap_or_default())?;
    let texts = items.iter().map(expect_str).collect::<Result<Vec<_>>>()?;

    check_text_size(texts.iter().map(|text| text.len() + separator.len()).sum())?;
    Ok(Value::from(texts.join(separator)))
}

/// `center`, `ljust` and `rjust`.
fn justify(text: &str, name: &str, side: Pad, arguments: Arguments) -> Result<Value> {
    let [width, fill] = arguments.bind(name, ["width", "fillchar"], 1)?;
    let fill = optional_str(fill)?.unwrap_or_else(|| " ".to_owned());
    let Ok(fill) = fill.parse::<char>() else {
        return Err(invalid_operation("the fill character must be exactly one character long"));
    };

    pad(text, int_or(width, 0)?, fill, side)
}

/// `text.zfill(width)`. The zeros follow the sign.
fn zero_fill(text: &str, arguments: Arguments) -> Result<Value> {
    let [width] = arguments.bind("zfill", ["width"], 1)?;
    let (sign, digits) = text.split_at(usize::from(text.starts_with(['+', '-'])));

    let padded = pad(digits, int_or(width, 0)? - sign.len() as i128, '0', Pad::Left)?;
    operator::concat(&[sign.into(), padded])
}

/// Pads a text to `width` characters, unless it would become too large.
pub(crate) fn pad(text: &str, width: i128, fill: char, side: Pad) -> Result<Value> {
    let width = usize::try_from(width.max(0)).unwrap_or(usize::MAX);
    check_text_size(width)?;
    Ok(Value::from(strings::pad(text, width, fill, side)))
}

/// `text.expandtabs(tabsize=8)`.
fn expand_tabs(text: &str, arguments: Arguments) -> Result<Value> {
    let [tab_size] = arguments.bind("expandtabs", ["tabsize"], 0)?;
    let tab_size = usize::try_from(int_or(tab_size, 8)?.max(0)).unwrap_or(usize::MAX);

    check_text_size(text.matches('\t').count().saturating_mul(tab_size))?;
    Ok(Value::from(strings::expand_tabs(text, tab_size)))
}
