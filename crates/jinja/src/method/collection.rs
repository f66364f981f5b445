//! The methods of dicts, lists, tuples and ranges.

use minijinja::Value;

use super::search_range;
use crate::args::Arguments;
use crate::error::{Result, invalid_operation};
use crate::value::{DictView, DictViewKind, check_hashable, items};

/// Calls a method that dicts have.
pub(super) fn call_on_dict(dict: &Value, name: &str, arguments: Arguments) -> Result<Value> {
    let view = |kind| Value::from_object(DictView { kind, dict: dict.clone() });
    match name {
        "get" => get(dict, arguments),
        "fromkeys" => from_keys(arguments),
        "copy" => arguments.expect_empty("copy").map(|()| dict.clone()),
        "items" => arguments.expect_empty("items").map(|()| view(DictViewKind::Items)),
        "keys" => arguments.expect_empty("keys").map(|()| view(DictViewKind::Keys)),
        _ => arguments.expect_empty("values").map(|()| view(DictViewKind::Values)),
    }
}

/// `dict.get(key, default=None)`.
fn get(dict: &Value, arguments: Arguments) -> Result<Value> {
    let [key, default] = arguments.bind("get", ["key", "default"], 1)?;
    let key = key.unwrap_or_default();
    check_hashable(&key)?;

    let value = dict.get_item(&key)?;
    // a dict can hold an undefined value
    let has_key = !value.is_undefined() || items(dict)?.contains(&key);
    Ok(if has_key { value } else { default.unwrap_or_else(|| Value::from(())) })
}

/// `dict.fromkeys(iterable, value=None)`.
fn from_keys(arguments: Arguments) -> Result<Value> {
    let [keys, value] = arguments.bind("fromkeys", ["iterable", "value"], 1)?;
    let keys = items(&keys.unwrap_or_default())?;
    let value = value.unwrap_or_else(|| Value::from(()));

    keys.iter().try_for_each(check_hashable)?;
    Ok(Value::from_pairs(keys.into_iter().map(|key| (key, value.clone()))))
}

/// Calls `copy`, `count` or `index` on a list, a tuple or a range.
pub(super) fn call_on_sequence(sequence: &Value, name: &str, arguments: Arguments) -> Result<Value> {
    if name == "copy" {
        return arguments.expect_empty("copy").map(|()| sequence.clone());
    }

    let [needle, start, stop] = arguments.bind(name, ["value", "start", "stop"], 1)?;
    let needle = needle.unwrap_or_default();
    let items = items(sequence)?;
    if name == "count" {
        return Ok(Value::from(items.iter().filter(|item| **item == needle).count()));
    }

    let index = search_range(items.len(), start, stop)?.find(|index| items[*index] == needle);
    index.map(Value::from).ok_or_else(|| invalid_operation("the value is not in the list"))
}
