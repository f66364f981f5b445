//! The global functions of Jinja, and `raise_exception` of transformers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use minijinja::value::{Object, ObjectRepr};
use minijinja::{State, Value};

use crate::args::{Arguments, expect_int};
use crate::error::{RaisedException, Result, invalid_operation};
use crate::value::{Range, check_defined, check_hashable, dict_pairs, is_dict, items, to_str};

/// Maximum length of a range, as in Jinja's sandbox.
const MAX_RANGE_LENGTH: usize = 100_000;

/// The result of `cycler(a, b, ...)`. Each call of `next` returns the next item, and the first follows the last.
#[derive(Debug)]
struct Cycler {
    items: Vec<Value>,
    position: AtomicUsize,
}

/// The result of `joiner(separator)`. Each call returns the separator, except the first.
#[derive(Debug)]
struct Joiner {
    separator: String,
    was_called: AtomicBool,
}

/// `range(stop)` and `range(start, stop, step=1)`.
pub(crate) fn range(arguments: Arguments) -> Result<Value> {
    let [first, second, step] = arguments.bind("range", ["start", "stop", "step"], 1)?;
    let first = first.as_ref().map(expect_int).transpose()?.unwrap_or(0);
    let second = second.as_ref().map(expect_int).transpose()?;
    let step = step.as_ref().map(expect_int).transpose()?.unwrap_or(1);
    let range = match second {
        Some(stop) => Range { start: first, stop, step },
        None => Range { start: 0, stop: first, step },
    };

    let fits_i64 = [range.start, range.stop, step].into_iter().all(|number| i64::try_from(number).is_ok());
    if step == 0 || !fits_i64 || range.len() > MAX_RANGE_LENGTH {
        let message = format!("range() takes a step that is not zero, and gives at most {MAX_RANGE_LENGTH} numbers");
        return Err(invalid_operation(message));
    }
    Ok(Value::from_object(range))
}

/// `cycler(*items)`.
pub(crate) fn cycler(arguments: Arguments) -> Result<Value> {
    let items = arguments.into_positional("cycler")?;
    if items.is_empty() {
        return Err(invalid_operation("at least one item has to be provided"));
    }
    Ok(Value::from_object(Cycler { items, position: AtomicUsize::new(0) }))
}

/// `joiner(sep=", ")`.
pub(crate) fn joiner(arguments: Arguments) -> Result<Value> {
    let [separator] = arguments.bind("joiner", ["sep"], 0)?;
    let separator = match separator {
        Some(separator) => to_str(&separator)?.into_owned(),
        None => ", ".to_owned(),
    };
    Ok(Value::from_object(Joiner { separator, was_called: AtomicBool::new(false) }))
}

/// `dict(mapping_or_pairs, **entries)`. It also creates the initial attributes of `namespace`.
pub(crate) fn dict(arguments: Arguments) -> Result<Value> {
    let mut entries = match arguments.positional.as_slice() {
        [] => Vec::new(),
        [mapping] if is_dict(mapping) => dict_pairs(mapping)?,
        [pairs] => dict_entries(pairs)?,
        _ => return Err(invalid_operation("dict() takes at most one argument")),
    };
    entries.extend(arguments.keyword.into_iter().map(|(name, value)| (Value::from(name), value)));
    Ok(Value::from_pairs(entries))
}

/// Reads the entries of a dict from a sequence of pairs.
fn dict_entries(pairs: &Value) -> Result<Vec<(Value, Value)>> {
    check_defined(pairs)?;

    let mut entries = Vec::new();
    for pair in items(pairs)? {
        let Ok([key, value]) = <[Value; 2]>::try_from(items(&pair)?) else {
            return Err(invalid_operation("an element that dict() takes has not length 2"));
        };
        check_hashable(&key)?;
        entries.push((key, value));
    }
    Ok(entries)
}

/// `raise_exception(message)`, with which a template refuses its input.
pub(crate) fn raise_exception(message: &Value) -> Result<Value> {
    let message = message.to_string();
    Err(invalid_operation(message.clone()).with_source(RaisedException(message)))
}

// === impl Cycler ===

impl Object for Cycler {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let position = self.position.load(Ordering::Relaxed);
        if key.as_str() == Some("current") { self.items.get(position).cloned() } else { None }
    }

    fn call_method(self: &Arc<Self>, _: &mut State<'_, '_>, name: &str, args: &[Value]) -> Result<Value> {
        let position = self.position.load(Ordering::Relaxed);
        match (name, args) {
            ("next", []) => {
                self.position.store((position + 1) % self.items.len(), Ordering::Relaxed);
                Ok(self.items.get(position).cloned().unwrap_or_default())
            }
            ("reset", []) => {
                self.position.store(0, Ordering::Relaxed);
                Ok(Value::from(()))
            }
            _ => Err(invalid_operation(format!("a cycler has no method {name} with {} arguments", args.len()))),
        }
    }
}

// === impl Joiner ===

impl Object for Joiner {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn call(self: &Arc<Self>, _: &mut State<'_, '_>, _: &[Value]) -> Result<Value> {
        let was_called = self.was_called.swap(true, Ordering::Relaxed);
        Ok(Value::from(if was_called { self.separator.as_str() } else { "" }))
    }
}
