//! The arguments of a call, bound to a function's parameters as in Python.

use minijinja::Value;
use minijinja::value::{Kwargs, Rest};

use crate::error::{Result, invalid_operation};
use crate::value::{as_int, check_defined, py_type};

/// The arguments of a call of a filter, test, method or function.
#[derive(Clone, Default)]
pub(crate) struct Arguments {
    pub(crate) positional: Vec<Value>,
    pub(crate) keyword: Vec<(String, Value)>,
}

// === impl Arguments ===

impl Arguments {
    pub(crate) fn new(positional: Rest<Value>, kwargs: &Kwargs) -> Result<Self> {
        let keyword = kwargs.args().map(|name| Ok((name.to_owned(), kwargs.get::<Value>(name)?)));
        Ok(Self { positional: positional.0, keyword: keyword.collect::<Result<_>>()? })
    }

    /// Creates keyword arguments from the pairs whose key is a string.
    pub(crate) fn from_pairs(pairs: Vec<(Value, Value)>) -> Self {
        let keyword = pairs.into_iter().filter_map(|(name, value)| Some((name.as_str()?.to_owned(), value)));
        Self { positional: Vec::new(), keyword: keyword.collect() }
    }

    /// Returns the arguments of a function that takes any number of them, but no keyword arguments.
    pub(crate) fn into_positional(self, function: &str) -> Result<Vec<Value>> {
        match self.keyword.first() {
            Some((name, _)) => Err(unexpected_keyword(function, name)),
            None => Ok(self.positional),
        }
    }

    /// Takes the first positional argument.
    pub(crate) fn pop_front(&mut self) -> Option<Value> {
        if self.positional.is_empty() { None } else { Some(self.positional.remove(0)) }
    }

    /// Returns the argument for each parameter. The first `required` parameters must have one.
    pub(crate) fn bind<const N: usize>(
        self,
        function: &str,
        parameters: [&str; N],
        required: usize,
    ) -> Result<[Option<Value>; N]> {
        let count = self.positional.len();
        if count > N {
            return Err(invalid_operation(format!("{function}() takes at most {N} arguments, {count} are given")));
        }

        let mut slots = [const { None }; N];
        for (slot, value) in slots.iter_mut().zip(self.positional) {
            *slot = Some(value);
        }
        for (name, value) in self.keyword {
            let Some(index) = parameters.iter().position(|parameter| **parameter == name) else {
                return Err(unexpected_keyword(function, &name));
            };
            if slots[index].replace(value).is_some() {
                return Err(invalid_operation(format!("{function}() got multiple values for argument '{name}'")));
            }
        }

        if let Some(index) = slots.iter().take(required).position(Option::is_none) {
            return Err(invalid_operation(format!("{function}() missing required argument '{}'", parameters[index])));
        }
        Ok(slots)
    }

    /// Checks that there are no arguments.
    pub(crate) fn expect_empty(self, function: &str) -> Result<()> {
        self.bind::<0>(function, [], 0).map(|_| ())
    }
}

/// Returns the value of an argument that must be an integer.
pub(crate) fn expect_int(value: &Value) -> Result<i128> {
    as_int(value).ok_or_else(|| type_error("an integer", value))
}

/// Returns the value of an argument that must be a string.
pub(crate) fn expect_str(value: &Value) -> Result<&str> {
    value.as_str().ok_or_else(|| type_error("a string", value))
}

/// Returns an integer argument, or its default.
pub(crate) fn int_or(argument: Option<Value>, default: i128) -> Result<i128> {
    argument.map_or(Ok(default), |value| expect_int(&value))
}

/// Returns the truth value of an argument, or its default.
pub(crate) fn bool_or(argument: Option<Value>, default: bool) -> bool {
    argument.map_or(default, |value| value.is_true())
}

/// Returns a string argument; `None` if it is missing or `none`.
pub(crate) fn optional_str(argument: Option<Value>) -> Result<Option<String>> {
    non_none(argument).map(|value| expect_str(&value).map(str::to_owned)).transpose()
}

/// Treats an argument that is `none` as missing.
pub(crate) fn non_none(argument: Option<Value>) -> Option<Value> {
    argument.filter(|value| !value.is_none())
}

/// Creates the error for an argument of the wrong type.
pub(crate) fn type_error(expected: &str, found: &Value) -> minijinja::Error {
    match check_defined(found) {
        Err(error) => error,
        Ok(()) => invalid_operation(format!("expected {expected}, got '{}'", py_type(found).name())),
    }
}

fn unexpected_keyword(function: &str, name: &str) -> minijinja::Error {
    invalid_operation(format!("{function}() got an unexpected keyword argument '{name}'"))
}
