//! Finds and calls the methods of strings, lists, dicts and floats. Methods that change a value are missing, as in
//! Jinja's sandbox.
//!
//! `value.name` and `value[key]` are here too, because both can yield a method.

mod collection;
mod format;
mod string;

use std::sync::Arc;

use minijinja::value::{Kwargs, Object, ObjectRepr, Rest, from_args};
use minijinja::{Error, ErrorKind, State, Value};

pub(crate) use self::string::{pad, replace};
use crate::args::Arguments;
use crate::error::Result;
use crate::operator::slice_bound;
use crate::value::{BoundMethod, PyType, as_int, check_defined, int_value, py_type};

const STR_METHODS: [&str; 44] = [
    "capitalize", "casefold", "center", "count", "endswith", "expandtabs", "find", "format", "format_map", "index",
    "isalnum", "isalpha", "isascii", "isdecimal", "isdigit", "isidentifier", "islower", "isnumeric", "isprintable",
    "isspace", "istitle", "isupper", "join", "ljust", "lower", "lstrip", "partition", "removeprefix", "removesuffix",
    "replace", "rfind", "rindex", "rjust", "rpartition", "rsplit", "rstrip", "split", "splitlines", "startswith",
    "strip", "swapcase", "title", "upper", "zfill",
];
const LIST_METHODS: [&str; 3] = ["copy", "count", "index"];
const TUPLE_METHODS: [&str; 2] = ["count", "index"];
const DICT_METHODS: [&str; 6] = ["copy", "fromkeys", "get", "items", "keys", "values"];
const FLOAT_METHODS: [&str; 1] = ["is_integer"];

/// True if any type has a method with this name.
pub(crate) fn is_method_name(name: &str) -> bool {
    [&STR_METHODS[..], &LIST_METHODS, &DICT_METHODS, &FLOAT_METHODS].iter().any(|methods| methods.contains(&name))
}

/// Returns the name as a static string, if the value has such a method.
pub(crate) fn find(receiver: &Value, name: &str) -> Option<&'static str> {
    let methods: &[&'static str] = match py_type(receiver) {
        PyType::Str(_) => &STR_METHODS,
        PyType::List => &LIST_METHODS,
        PyType::Tuple | PyType::Range(_) => &TUPLE_METHODS,
        PyType::Dict => &DICT_METHODS,
        PyType::Float(_) => &FLOAT_METHODS,
        _ => &[],
    };
    methods.iter().copied().find(|method| *method == name)
}

/// `receiver.name(*args)`.
pub(crate) fn call(_: &mut State<'_, '_>, receiver: &Value, name: &str, args: &[Value]) -> Result<Value> {
    let Some(name) = find(receiver, name) else { return Err(Error::from(ErrorKind::UnknownMethod)) };
    let (positional, kwargs): (Rest<Value>, Kwargs) = from_args(args)?;
    let arguments = Arguments::new(positional, &kwargs)?;

    match py_type(receiver) {
        PyType::Str(text) => string::call(text, name, arguments),
        PyType::Dict => collection::call_on_dict(receiver, name, arguments),
        PyType::Float(number) => arguments.expect_empty("is_integer").map(|()| Value::from(number.fract() == 0.0)),
        _ => collection::call_on_sequence(receiver, name, arguments),
    }
}

/// `value.name`. Methods take precedence over items.
pub(crate) fn get_attribute(value: &Value, name: &str) -> Result<Value> {
    check_defined(value)?;
    match bind(value, name) {
        Some(method) => Ok(method),
        None => value.get_attr(name),
    }
}

/// `value[key]`. Items take precedence over methods.
pub(crate) fn get_item(value: &Value, key: &Value) -> Result<Value> {
    check_defined(value)?;
    let item = match (py_type(value), py_type(key)) {
        (PyType::List | PyType::Tuple | PyType::Range(_) | PyType::Str(_), _) => match as_int(key) {
            Some(index) => value.get_item(&int_value(index))?,
            None => Value::UNDEFINED,
        },
        (PyType::Dict, PyType::List | PyType::Dict) => Value::UNDEFINED,
        (PyType::Dict | PyType::Namespace | PyType::Other, _) => value.get_item(key)?,
        _ => Value::UNDEFINED,
    };

    if !item.is_undefined() {
        return Ok(item);
    }
    Ok(key.as_str().and_then(|name| bind(value, name)).unwrap_or(item))
}

/// Returns a method of a value as a value that can be called later.
fn bind(receiver: &Value, name: &str) -> Option<Value> {
    let name = find(receiver, name)?;
    Some(Value::from_object(BoundMethod { receiver: receiver.clone(), name }))
}

/// Returns the positions that the arguments `start` and `stop` of a search select. Negative ones count from the end.
fn search_range(length: usize, start: Option<Value>, stop: Option<Value>) -> Result<std::ops::Range<usize>> {
    let position = |index: i128| {
        let from_start = if index < 0 { (index + length as i128).max(0) } else { index };
        usize::try_from(from_start).unwrap_or(usize::MAX)
    };
    let start = slice_bound(start.as_ref())?.map_or(0, position);
    let stop = slice_bound(stop.as_ref())?.map_or(length, position);
    Ok(start..stop.min(length))
}

// === impl BoundMethod ===

impl Object for BoundMethod {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn call(self: &Arc<Self>, state: &mut State<'_, '_>, args: &[Value]) -> Result<Value> {
        call(state, &self.receiver, self.name, args)
    }
}
