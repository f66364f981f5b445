//! Python's view of minijinja's values: their types, lengths and items.

mod compare;
mod object;
mod repr;

use minijinja::value::{Tuple, ValueKind};
use minijinja::{Error, ErrorKind, Value};

pub(crate) use self::compare::compare;
pub(crate) use self::object::{BoundMethod, DictView, DictViewKind, Generator, Range};
pub(crate) use self::repr::{float_repr, repr, to_str};
use crate::error::{Result, invalid_operation};

/// The Python type of a value, with its content.
#[derive(Debug, Clone, Copy)]
pub(crate) enum PyType<'v> {
    Undefined,
    None,
    Bool(bool),
    Int(i128),
    Float(f64),
    Str(&'v str),
    List,
    Tuple,
    Dict,
    Range(&'v Range),
    DictView(&'v DictView),
    Generator(&'v Generator),
    Namespace,
    /// A loop, a macro, a function, or another object of minijinja.
    Other,
}

// === impl PyType ===

impl PyType<'_> {
    /// Returns the name of the type in Python.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Undefined => "Undefined",
            Self::None => "NoneType",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Float(_) => "float",
            Self::Str(_) => "str",
            Self::List => "list",
            Self::Tuple => "tuple",
            Self::Dict => "dict",
            Self::Range(_) => "range",
            Self::DictView(view) => view.kind.name(),
            Self::Generator(_) => "generator",
            Self::Namespace => "Namespace",
            Self::Other => "object",
        }
    }

    /// True for the types that Python cannot iterate over.
    pub(crate) fn has_no_items(&self) -> bool {
        matches!(self, Self::None | Self::Bool(_) | Self::Int(_) | Self::Float(_) | Self::Namespace)
    }
}

/// `type(value)`.
pub(crate) fn py_type(value: &Value) -> PyType<'_> {
    match value.kind() {
        ValueKind::Undefined => PyType::Undefined,
        ValueKind::None => PyType::None,
        ValueKind::Bool => PyType::Bool(value.is_true()),
        ValueKind::Number if value.is_integer() => i128::try_from(value.clone()).map_or(PyType::Other, PyType::Int),
        ValueKind::Number => f64::try_from(value.clone()).map_or(PyType::Other, PyType::Float),
        ValueKind::String => value.as_str().map_or(PyType::Other, PyType::Str),
        _ => object_type(value),
    }
}

fn object_type(value: &Value) -> PyType<'_> {
    if let Some(range) = value.downcast_object_ref::<Range>() {
        return PyType::Range(range);
    }
    if let Some(view) = value.downcast_object_ref::<DictView>() {
        return PyType::DictView(view);
    }
    if let Some(generator) = value.downcast_object_ref::<Generator>() {
        return PyType::Generator(generator);
    }

    // minijinja presents namespaces, loops and macros as maps, so only the name of their Rust type tells them from
    // dicts
    let type_name = value.as_object().map_or("", |object| object.type_name());
    match value.kind() {
        ValueKind::Seq if value.downcast_object_ref::<Tuple>().is_some() => PyType::Tuple,
        ValueKind::Seq => PyType::List,
        ValueKind::Map if type_name.ends_with("Namespace") => PyType::Namespace,
        ValueKind::Map if !type_name.ends_with("Loop") && !type_name.ends_with("Macro") => PyType::Dict,
        _ => PyType::Other,
    }
}

/// True if the value is a dict.
pub(crate) fn is_dict(value: &Value) -> bool {
    matches!(py_type(value), PyType::Dict)
}

/// Returns the value of an integer or a boolean.
pub(crate) fn as_int(value: &Value) -> Option<i128> {
    match py_type(value) {
        PyType::Bool(flag) => Some(i128::from(flag)),
        PyType::Int(number) => Some(number),
        _ => None,
    }
}

/// Returns the value of a number or a boolean.
pub(crate) fn as_float(value: &Value) -> Option<f64> {
    match py_type(value) {
        PyType::Float(number) => Some(number),
        _ => as_int(value).map(|number| number as f64),
    }
}

/// Converts an integer to a value of the smallest type that fits.
pub(crate) fn int_value(number: i128) -> Value {
    i64::try_from(number).map_or_else(|_| Value::from(number), Value::from)
}

/// `len(value)`, which counts the characters of a string; `None` if the value has no length.
pub(crate) fn length(value: &Value) -> Option<usize> {
    match py_type(value) {
        PyType::Undefined => Some(0),
        PyType::Str(text) => Some(text.chars().count()),
        PyType::DictView(view) => view.dict.len(),
        PyType::Generator(_) => None,
        other if other.has_no_items() => None,
        _ => value.len(),
    }
}

/// Returns the items that a loop would visit. This consumes a generator.
pub(crate) fn items(value: &Value) -> Result<Vec<Value>> {
    check_iterable(value)?;
    Ok(value.try_iter()?.collect())
}

/// Returns the keys and values of a dict.
pub(crate) fn dict_pairs(dict: &Value) -> Result<Vec<(Value, Value)>> {
    dict.try_iter()?.map(|key| Ok((key.clone(), dict.get_item(&key)?))).collect()
}

/// Returns an error if the value is undefined.
pub(crate) fn check_defined(value: &Value) -> Result<()> {
    if value.is_undefined() { Err(Error::from(ErrorKind::UndefinedError)) } else { Ok(()) }
}

/// Returns an error if Python cannot iterate over the value.
pub(crate) fn check_iterable(value: &Value) -> Result<()> {
    let value_type = py_type(value);
    if value_type.has_no_items() {
        return Err(invalid_operation(format!("'{}' object is not iterable", value_type.name())));
    }
    Ok(())
}

/// Returns an error if Python cannot hash the value, so that it cannot be a key.
pub(crate) fn check_hashable(value: &Value) -> Result<()> {
    match py_type(value) {
        PyType::DictView(DictView { kind: DictViewKind::Values, .. }) => Ok(()),
        unhashable @ (PyType::List | PyType::Dict | PyType::DictView(_)) => {
            Err(invalid_operation(format!("unhashable type: '{}'", unhashable.name())))
        }
        PyType::Tuple => items(value)?.iter().try_for_each(check_hashable),
        _ => Ok(()),
    }
}
