//! Sets up minijinja so that values, operators, filters, tests and methods behave as in Jinja on Python.
//!
//! Operators are filters and functions whose names start with an underscore. [`crate::translate`] inserts them.

use minijinja::value::{Kwargs, Rest};
use minijinja::{AutoEscape, Environment, Error, Output, State, Value};

use crate::args::Args;
use crate::date::Date;
use crate::error::RaisedException;
use crate::filter::{self, FILTERS};
use crate::test::{self, TESTS};
use crate::value::{self, fail};
use crate::{method, object, operator};

/// Fuel for one render: about a second of work, or 640 MB. This is a thousand times the need of a long conversation.
const MAX_FUEL: u64 = 10_000_000;

/// Creates the environment that transformers gives to templates. `strftime_now` formats `date`.
pub(crate) fn new(date: Date) -> Environment<'static> {
    let mut env = Environment::empty();
    env.set_fuel(Some(MAX_FUEL));
    env.set_auto_escape_callback(|_| AutoEscape::None);
    install(&mut env);
    env.add_function("raise_exception", raise_exception);
    env.add_function("strftime_now", move |format: &str| {
        date.strftime(format).map_err(|error| fail(format!("strftime_now: {error}")))
    });
    env
}

fn raise_exception(message: &Value) -> Result<Value, Error> {
    let message = message.to_string();
    Err(fail(message.clone()).with_source(RaisedException(message)))
}

/// Registers the filters, tests, methods and functions of Jinja, with Python's semantics.
fn install(env: &mut Environment<'_>) {
    env.set_formatter(|out: &mut Output, _: &mut State, value: &Value| {
        out.write_str(&value::text(value)?).map_err(Error::from)
    });
    env.set_unknown_method_callback(method::call);
    for name in FILTERS {
        env.add_filter(name, move |value: Value, args: Rest<Value>, named: Kwargs| {
            filter::apply(name, value, Args::new(args, &named)?)
        });
    }
    for name in TESTS {
        env.add_test(name, move |value: Value, args: Rest<Value>, named: Kwargs| {
            test::check(name, &value, Args::new(args, &named)?)
        });
    }
    env.add_function("range", |args: Rest<Value>, named: Kwargs| {
        object::Range::new(Args::new(args, &named)?).map(Value::from_object)
    });
    env.add_function("cycler", |args: Rest<Value>, named: Kwargs| object::cycler(Args::new(args, &named)?));
    env.add_function("joiner", |args: Rest<Value>, named: Kwargs| object::joiner(Args::new(args, &named)?));
    env.add_function("dict", |args: Rest<Value>, named: Kwargs| object::dict(Args::new(args, &named)?));
    let namespace = Value::from_function(minijinja::functions::namespace);
    env.add_function("namespace", move |state: &mut State, args: Rest<Value>, named: Kwargs| {
        namespace.call(state, &[object::dict(Args::new(args, &named)?)?])
    });
    env.add_function("_add", |args: Rest<Value>| operator::sum(&args));
    env.add_filter("_multiply", |a: &Value, b: &Value| operator::multiply(a, b));
    env.add_filter("_modulo", |a: &Value, b: &Value| operator::modulo(a, b));
    env.add_function("_concat", |args: Rest<Value>| operator::concat(&args));
    env.add_filter("_compare", |first: &Value, others: Rest<Value>| operator::chain(first, &others));
    env.add_filter("_attribute", |of: &Value, name: &str| operator::attribute(of, name));
    env.add_filter("_item", |of: &Value, key: &Value| operator::item(of, key));
    env.add_filter("_slice", |of: &Value, bounds: Rest<Value>| operator::slice(of, &bounds));
    env.add_filter("_negate", |of: &Value| operator::negate(of));
    env.add_filter("_iterable", |of: &Value| operator::iterable(of));
}

#[cfg(test)]
mod tests;
