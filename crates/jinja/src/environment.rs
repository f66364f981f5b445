//! Sets up minijinja so that values, operators, filters, tests and methods behave as in Jinja on Python.

use minijinja::value::{Kwargs, Rest};
use minijinja::{AutoEscape, Environment, Error, Output, State, Value};

use crate::args::Arguments;
use crate::builtins::{FILTERS, TESTS};
use crate::date::Date;
use crate::error::{Result, invalid_operation};
use crate::limits::MAX_FUEL;
use crate::value::to_str;
use crate::{filter, function, method, operator, predicate};

/// Creates the environment that transformers gives to templates. `strftime_now` formats `date`.
pub(crate) fn new(date: Date) -> Environment<'static> {
    let mut env = Environment::empty();
    env.set_fuel(Some(MAX_FUEL));
    env.set_auto_escape_callback(|_| AutoEscape::None);
    add_python_semantics(&mut env);

    env.add_function("raise_exception", function::raise_exception);
    env.add_function("strftime_now", move |format: &str| {
        date.strftime(format).map_err(|error| invalid_operation(format!("strftime_now: {error}")))
    });
    env
}

/// Adds Python's way to print values, its methods and operators, and the filters, tests and functions of Jinja.
fn add_python_semantics(env: &mut Environment<'_>) {
    env.set_formatter(|out: &mut Output, _: &mut State, value: &Value| {
        out.write_str(&to_str(value)?).map_err(Error::from)
    });
    env.set_unknown_method_callback(method::call);

    for name in FILTERS {
        env.add_filter(name, move |value: Value, args: Rest<Value>, kwargs: Kwargs| {
            filter::apply(name, value, Arguments::new(args, &kwargs)?)
        });
    }
    for name in TESTS {
        env.add_test(name, move |value: Value, args: Rest<Value>, kwargs: Kwargs| {
            predicate::evaluate(name, &value, Arguments::new(args, &kwargs)?)
        });
    }
    add_functions(env);
    add_operators(env);
}

fn add_functions(env: &mut Environment<'_>) {
    let mut add = |name: &'static str, function: fn(Arguments) -> Result<Value>| {
        env.add_function(name, move |args: Rest<Value>, kwargs: Kwargs| function(Arguments::new(args, &kwargs)?));
    };
    add("range", function::range);
    add("cycler", function::cycler);
    add("joiner", function::joiner);
    add("dict", function::dict);

    let namespace = Value::from_function(minijinja::functions::namespace);
    env.add_function("namespace", move |state: &mut State, args: Rest<Value>, kwargs: Kwargs| {
        let attributes = function::dict(Arguments::new(args, &kwargs)?)?;
        namespace.call(state, &[attributes])
    });
}

/// Adds the functions and filters that [`crate::translate`] writes in place of operators.
fn add_operators(env: &mut Environment<'_>) {
    env.add_function("_add", |operands: Rest<Value>| operator::sum(&operands));
    env.add_function("_concat", |operands: Rest<Value>| operator::concat(&operands));

    env.add_filter("_multiply", |left: &Value, right: &Value| operator::multiply(left, right));
    env.add_filter("_modulo", |left: &Value, right: &Value| operator::modulo(left, right));
    env.add_filter("_compare", |first: &Value, rest: Rest<Value>| operator::compare_chain(first, &rest));
    env.add_filter("_negate", |value: &Value| operator::negate(value));
    env.add_filter("_slice", |value: &Value, bounds: Rest<Value>| operator::slice(value, &bounds));
    env.add_filter("_iterable", |value: &Value| operator::iterable(value));
    env.add_filter("_attribute", |value: &Value, name: &str| method::get_attribute(value, name));
    env.add_filter("_item", |value: &Value, key: &Value| method::get_item(value, key));
}

#[cfg(test)]
mod tests;
