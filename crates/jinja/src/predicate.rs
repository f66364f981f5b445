//! Jinja's tests: the predicates on the right side of `is` (jinja2/tests.py).

use minijinja::Value;

use crate::args::Arguments;
use crate::builtins::{FILTERS, TESTS};
use crate::error::Result;
use crate::operator;
use crate::strings::has_only_case;
use crate::value::{BoundMethod, PyType, as_float, check_hashable, int_value, py_type, to_str};

/// `value is name(arguments)`.
pub(crate) fn evaluate(name: &str, value: &Value, arguments: Arguments) -> Result<bool> {
    if let Some(symbol) = comparison_symbol(name) {
        let [other] = arguments.bind(name, ["other"], 1)?;
        return operator::compare_with(symbol, value, &other.unwrap_or_default());
    }

    match name {
        "divisibleby" => {
            let [divisor] = arguments.bind(name, ["num"], 1)?;
            return Ok(operator::modulo(value, &divisor.unwrap_or_default())? == int_value(0));
        }
        "sameas" => {
            let [other] = arguments.bind(name, ["other"], 1)?;
            return Ok(is_same(value, &other.unwrap_or_default()));
        }
        _ => arguments.expect_empty(name)?,
    }

    match name {
        "odd" => Ok(operator::modulo(value, &int_value(2))? == int_value(1)),
        "even" => Ok(operator::modulo(value, &int_value(2))? == int_value(0)),
        "lower" => Ok(has_only_case(&to_str(value)?, char::is_lowercase)),
        "upper" => Ok(has_only_case(&to_str(value)?, char::is_uppercase)),
        "filter" | "test" => {
            check_hashable(value)?;
            let names: &[&str] = if name == "filter" { &FILTERS } else { &TESTS };
            Ok(value.as_str().is_some_and(|text| names.contains(&text)))
        }
        _ => Ok(has_type(name, value)),
    }
}

/// Python's `left is right`. Equal numbers and strings count as the same object, like small numbers and literals there.
fn is_same(left: &Value, right: &Value) -> bool {
    if left.as_object().is_some() {
        minijinja::tests::is_sameas(left, right)
    } else {
        py_type(left).name() == py_type(right).name() && left == right
    }
}

/// Returns the operator that a test stands for, if it is a comparison.
fn comparison_symbol(name: &str) -> Option<&'static str> {
    Some(match name {
        "eq" | "equalto" | "==" => "==",
        "ne" | "!=" => "!=",
        "lt" | "lessthan" | "<" => "<",
        "le" | "<=" => "<=",
        "gt" | "greaterthan" | ">" => ">",
        "ge" | ">=" => ">=",
        "in" => "in",
        _ => return None,
    })
}

/// Evaluates a test that depends only on the value's type.
fn has_type(name: &str, value: &Value) -> bool {
    let value_type = py_type(value);
    match name {
        "defined" => !matches!(value_type, PyType::Undefined),
        "undefined" => matches!(value_type, PyType::Undefined),
        "none" => matches!(value_type, PyType::None),
        "boolean" => matches!(value_type, PyType::Bool(_)),
        "true" => matches!(value_type, PyType::Bool(true)),
        "false" => matches!(value_type, PyType::Bool(false)),
        "integer" => matches!(value_type, PyType::Int(_)),
        "float" => matches!(value_type, PyType::Float(_)),
        "number" => as_float(value).is_some(),
        "string" => matches!(value_type, PyType::Str(_)),
        "escaped" => value.is_safe(),
        "mapping" => matches!(value_type, PyType::Dict),
        "callable" => {
            let is_method = value.downcast_object_ref::<BoundMethod>().is_some();
            is_method
                || matches!(value_type, PyType::Undefined)
                || (matches!(value_type, PyType::Other) && !value.is_number())
        }
        // types with a length and access by index
        "sequence" => {
            matches!(
                value_type,
                PyType::Str(_) | PyType::List | PyType::Tuple | PyType::Dict | PyType::Range(_) | PyType::Undefined
            )
        }
        // "iterable"
        _ => !value_type.has_no_items() && value.try_iter().is_ok(),
    }
}
