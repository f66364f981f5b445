//! Jinja's filters (jinja2/filters.py). Filters that return a generator in Jinja also return one here, which can be
//! read once.

mod json;
mod number;
mod path;
mod sequence;
mod sort;
mod text;

use std::cmp::Ordering;

use minijinja::Value;

use self::path::AttributePath;
use crate::args::{Arguments, bool_or, expect_str};
use crate::builtins::FILTERS;
use crate::error::{Result, invalid_operation};
use crate::method;
use crate::value::{Generator, is_dict, items, to_str};

/// `value | name(arguments)`. The name is one of [`FILTERS`].
pub(crate) fn apply(name: &str, value: Value, arguments: Arguments) -> Result<Value> {
    match name {
        "abs" => number::abs(&value, arguments),
        "float" => number::float(&value, arguments),
        "int" => number::int(&value, arguments),
        "round" => number::round(&value, arguments),
        "sum" => number::sum(&value, arguments),

        "center" => text::center(&value, arguments),
        "format" => text::format(&value, arguments),
        "indent" => text::indent(&value, arguments),
        "replace" => text::replace(&value, arguments),
        "trim" => text::trim(&value, arguments),
        "truncate" => text::truncate(&value, arguments),
        "capitalize" | "e" | "escape" | "forceescape" | "lower" | "safe" | "string" | "title" | "upper"
        | "urlencode" | "wordcount" => {
            arguments.expect_empty(name)?;
            text::apply_without_arguments(name, &value)
        }

        "dictsort" => sort::dictsort(&value, arguments),
        "groupby" => sort::groupby(&value, arguments),
        "max" => sort::extreme(name, Ordering::Greater, &value, arguments),
        "min" => sort::extreme(name, Ordering::Less, &value, arguments),
        "sort" => sort::sort(&value, arguments),
        "unique" => sort::unique(&value, arguments),

        "attr" => attr(&value, arguments),
        "default" | "d" => default(name, value, arguments),
        "tojson" => json::tojson(&value, arguments),

        "batch" | "slice" => sequence::split(name, &value, arguments),
        "join" => sequence::join(&value, arguments),
        "map" => map(&value, arguments),
        "select" | "reject" | "selectattr" | "rejectattr" => sequence::select(name, &value, arguments),
        _ => {
            arguments.expect_empty(name)?;
            sequence::apply_without_arguments(name, value)
        }
    }
}

/// `default(default_value='', boolean=false)`. With `boolean`, it replaces every false value.
fn default(name: &str, value: Value, arguments: Arguments) -> Result<Value> {
    let [default, boolean] = arguments.bind(name, ["default_value", "boolean"], 0)?;
    let is_missing = value.is_undefined() || (bool_or(boolean, false) && !value.is_true());
    Ok(if is_missing { default.unwrap_or_else(|| Value::from("")) } else { value })
}

/// `attr(name)`. Unlike `value.name`, it never returns an item of a dict.
fn attr(value: &Value, arguments: Arguments) -> Result<Value> {
    let [name] = arguments.bind("attr", ["name"], 1)?;
    let name = name.unwrap_or_default();
    let name = to_str(&name)?;

    let attribute = method::get_attribute(value, &name)?;
    let is_item = is_dict(value) && method::find(value, &name).is_none();
    Ok(if is_item { Value::UNDEFINED } else { attribute })
}

/// `map(attribute=.., default=none)` reads an attribute of each item. `map(filter, *args)` applies a filter to each.
fn map(value: &Value, mut arguments: Arguments) -> Result<Value> {
    if !value.is_true() {
        return Ok(Generator::yielding(Vec::new()));
    }

    let Some(filter) = arguments.pop_front() else {
        let [attribute, default] = arguments.bind("map", ["attribute", "default"], 1)?;
        let path = AttributePath::with_default(attribute, default)?;
        let attributes = items(value)?.iter().map(|item| path.get(item)).collect::<Result<_>>()?;
        return Ok(Generator::yielding(attributes));
    };

    let filter = expect_str(&filter)?;
    let mut results = Vec::new();
    for item in items(value)? {
        if !FILTERS.contains(&filter) {
            return Err(invalid_operation(format!("no filter named {:?}", Some(filter))));
        }
        results.push(apply(filter, item, arguments.clone())?);
    }
    Ok(Generator::yielding(results))
}
