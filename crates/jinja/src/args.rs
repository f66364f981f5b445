//! The arguments of a call, bound to a function's parameters as in Python.

use minijinja::Value;
use minijinja::value::{Kwargs, Rest};

use super::value::{Result, as_int, defined, fail, kind};

/// Positional and keyword arguments.
#[derive(Clone, Default)]
pub(super) struct Args {
    list: Vec<Value>,
    named: Vec<(String, Value)>,
}

// === impl Args ===

impl Args {
    pub(super) fn new(list: Rest<Value>, kwargs: &Kwargs) -> Result<Self> {
        let named = kwargs.args().map(|name| Ok((name.to_owned(), kwargs.get::<Value>(name)?)));
        Ok(Self { named: named.collect::<Result<_>>()?, list: list.0 })
    }

    /// Creates keyword arguments from the pairs whose key is a string.
    pub(super) fn named(pairs: Vec<(Value, Value)>) -> Self {
        let named = pairs.into_iter().filter_map(|(name, value)| Some((name.as_str()?.to_owned(), value)));
        Self { list: Vec::new(), named: named.collect() }
    }

    pub(super) fn split(self) -> (Vec<Value>, Vec<(String, Value)>) {
        (self.list, self.named)
    }

    /// Returns the arguments of a function that takes any number of them, but no keyword arguments.
    pub(super) fn positional(self, function: &str) -> Result<Vec<Value>> {
        match self.named.first() {
            Some((name, _)) => Err(fail(format!("{function}() got an unexpected keyword argument '{name}'"))),
            None => Ok(self.list),
        }
    }

    /// Takes the first positional argument.
    pub(super) fn shift(&mut self) -> Option<Value> {
        if self.list.is_empty() { None } else { Some(self.list.remove(0)) }
    }

    /// Binds the arguments to these parameters. The first `required` have no default.
    pub(super) fn bind<const N: usize>(
        self,
        function: &str,
        parameters: [&str; N],
        required: usize,
    ) -> Result<[Option<Value>; N]> {
        if self.list.len() > N {
            return Err(fail(format!("{function}() takes at most {N} arguments, {} are given", self.list.len())));
        }
        let mut bound = [const { None }; N];
        for (place, value) in bound.iter_mut().zip(self.list) {
            *place = Some(value);
        }
        for (name, value) in self.named {
            let Some(at) = parameters.iter().position(|parameter| **parameter == name) else {
                return Err(fail(format!("{function}() got an unexpected keyword argument '{name}'")));
            };
            if bound[at].replace(value).is_some() {
                return Err(fail(format!("{function}() got multiple values for argument '{name}'")));
            }
        }
        match bound.iter().take(required).position(Option::is_none) {
            Some(at) => Err(fail(format!("{function}() missing required argument '{}'", parameters[at]))),
            None => Ok(bound),
        }
    }

    /// Checks that there are no arguments.
    pub(super) fn none(self, function: &str) -> Result<()> {
        self.bind::<0>(function, [], 0).map(|_| ())
    }
}

/// Returns the value of an integer.
pub(super) fn integer(value: &Value) -> Result<i128> {
    as_int(value).ok_or_else(|| wrong("an integer", value))
}

/// Returns an integer argument, or its default.
pub(super) fn int(value: Option<Value>, default: i128) -> Result<i128> {
    value.map_or(Ok(default), |value| integer(&value))
}

/// Returns the value of a string.
pub(super) fn text(value: &Value) -> Result<&str> {
    value.as_str().ok_or_else(|| wrong("a string", value))
}

/// Returns a string argument; `None` if it is missing or none.
pub(super) fn optional_text(value: Option<Value>) -> Result<Option<String>> {
    value.filter(|value| !value.is_none()).map(|value| text(&value).map(str::to_owned)).transpose()
}

/// Returns the truth value of an argument, or its default.
pub(super) fn flag(value: Option<Value>, default: bool) -> bool {
    value.map_or(default, |value| value.is_true())
}

pub(super) fn wrong(expected: &str, found: &Value) -> minijinja::Error {
    match defined(found) {
        Err(error) => error,
        Ok(()) => fail(format!("expected {expected}, got '{}'", kind(found).name())),
    }
}
