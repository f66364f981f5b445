//! Filters that read, join, split or select the items of a sequence.

use minijinja::Value;

use super::path::AttributePath;
use crate::args::{Arguments, expect_str, int_or, non_none};
use crate::builtins::TESTS;
use crate::error::{Result, invalid_operation};
use crate::limits::check_text_size;
use crate::predicate;
use crate::value::{DictView, DictViewKind, Generator, PyType, items, length, py_type, to_str};

/// Maximum size of a batch, and maximum number of slices.
const MAX_SPLIT_COUNT: usize = 1 << 16;

/// Applies a filter for sequences that takes no arguments.
pub(super) fn apply_without_arguments(name: &str, value: Value) -> Result<Value> {
    match (name, py_type(&value)) {
        ("length" | "count", value_type) => match length(&value) {
            Some(length) => Ok(Value::from(length)),
            None => Err(invalid_operation(format!("object of type '{}' has no len()", value_type.name()))),
        },
        ("first", PyType::Generator(generator)) => Ok(generator.next().unwrap_or_default()),
        ("first", _) => Ok(items(&value)?.into_iter().next().unwrap_or_default()),
        ("last", PyType::Generator(_)) => Err(invalid_operation("'generator' object is not reversible")),
        ("last", _) => Ok(items(&value)?.pop().unwrap_or_default()),
        ("items", PyType::Undefined) => Ok(Generator::yielding(Vec::new())),
        ("items", PyType::Dict) => {
            let view = Value::from_object(DictView { kind: DictViewKind::Items, dict: value });
            items(&view).map(Generator::yielding)
        }
        ("items", _) => Err(invalid_operation("can only get item pairs from a mapping")),
        ("list", _) => items(&value).map(Value::from),
        _ => reverse(&value),
    }
}

fn reverse(value: &Value) -> Result<Value> {
    if let Some(text) = value.as_str() {
        return Ok(Value::from(text.chars().rev().collect::<String>()));
    }

    let mut items = items(value)?;
    items.reverse();
    // Python cannot iterate over a generator backwards, so Jinja makes a list of it
    Ok(if matches!(py_type(value), PyType::Generator(_)) { Value::from(items) } else { Generator::yielding(items) })
}

/// `join(d='', attribute=none)`.
pub(super) fn join(value: &Value, arguments: Arguments) -> Result<Value> {
    let [separator, attribute] = arguments.bind("join", ["d", "attribute"], 0)?;
    let separator = separator.unwrap_or_else(|| Value::from(""));
    let separator = to_str(&separator)?;
    let path = AttributePath::new(attribute)?;

    let mut out = String::new();
    for (index, item) in items(value)?.iter().enumerate() {
        if index > 0 {
            out.push_str(&separator);
        }
        out.push_str(&to_str(&path.get(item)?)?);
        check_text_size(out.len())?;
    }
    Ok(Value::from(out))
}

/// `batch(count, fill_with=none)` and `slice(count, fill_with=none)`.
pub(super) fn split(name: &str, value: &Value, arguments: Arguments) -> Result<Value> {
    let [count, fill] = arguments.bind(name, ["count", "fill_with"], 1)?;
    let count = int_or(count, 0)?;
    let fill = non_none(fill);
    let items = items(value)?;

    let Ok(count @ 1..=MAX_SPLIT_COUNT) = usize::try_from(count) else {
        return Err(invalid_operation(format!("{name} by this number is not possible")));
    };
    let lists = if name == "batch" { batches(&items, count, fill) } else { slices(items, count, fill) };
    Ok(Generator::yielding(lists.into_iter().map(Value::from).collect()))
}

/// Splits items into lists of `size` items. `fill` completes the last list.
fn batches(items: &[Value], size: usize, fill: Option<Value>) -> Vec<Vec<Value>> {
    let mut batches: Vec<_> = items.chunks(size).map(<[Value]>::to_vec).collect();
    if let (Some(last), Some(fill)) = (batches.last_mut(), fill) {
        last.resize(size, fill);
    }
    batches
}

/// Splits items into `count` lists. The first lists take one more item each, and the others get `fill` instead.
fn slices(items: Vec<Value>, count: usize, fill: Option<Value>) -> Vec<Vec<Value>> {
    let min_size = items.len() / count;
    let longer_slices = items.len() % count;

    let mut items = items.into_iter();
    let mut slices = Vec::new();
    for index in 0..count {
        let mut slice: Vec<Value> = items.by_ref().take(min_size).collect();
        slice.extend(if index < longer_slices { items.next() } else { fill.clone() });
        slices.push(slice);
    }
    slices
}

/// `select(test, *args)` and `selectattr(attribute, test, *args)`, and their opposites `reject` and `rejectattr`.
/// Without a test, the truth value decides.
pub(super) fn select(name: &str, value: &Value, mut arguments: Arguments) -> Result<Value> {
    if !value.is_true() {
        return Ok(Generator::yielding(Vec::new()));
    }

    let mut path = AttributePath::default();
    if name.ends_with("attr") {
        let attribute =
            arguments.pop_front().ok_or_else(|| invalid_operation("missing parameter for attribute name"))?;
        path = AttributePath::new(Some(attribute))?;
    }
    let test = arguments.pop_front();
    let test = test.as_ref().map(expect_str).transpose()?;
    let keeps_passing = name.starts_with("select");

    let mut selected = Vec::new();
    for item in items(value)? {
        let passes = match test {
            Some(test) if TESTS.contains(&test) => predicate::evaluate(test, &path.get(&item)?, arguments.clone())?,
            Some(test) => return Err(invalid_operation(format!("no test named {test:?}"))),
            None => path.get(&item)?.is_true(),
        };
        if passes == keeps_passing {
            selected.push(item);
        }
    }
    Ok(Generator::yielding(selected))
}
