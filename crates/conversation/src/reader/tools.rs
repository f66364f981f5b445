//! Converts tools and their calls to the form of chat templates: `{"type": "function", "function": {"name": ...}}`.
//! Values of an unknown form stay as they are, for a template that knows them.

use serde_json::{Map, Value, json};

use super::names::{ARGUMENT_KEYS, CALL_ID_KEYS, SCHEMA_KEYS, SERVER_KEYS};

/// Converts the definition of a tool.
pub(super) fn standard_tool(tool: Value) -> Value {
    let is_function = tool["type"] == "function" || SCHEMA_KEYS.iter().any(|key| tool[key].is_object());
    let is_flat = is_function && tool["name"].is_string() && tool["function"].is_null();
    let mut fields = match tool {
        Value::Object(fields) if is_flat => fields,
        other => return other,
    };

    let mut function = Map::new();
    for keys in [&["name"][..], &["description"], &SCHEMA_KEYS] {
        if let Some(value) = take_first(&mut fields, keys) {
            function.insert(keys[0].to_owned(), value);
        }
    }
    function.extend(fields.into_iter().filter(|(key, value)| is_shown(key, value)));
    json!({ "type": "function", "function": function })
}

/// Converts one call or a list of calls. Each may be JSON inside a string.
pub(super) fn standard_calls(calls: Value) -> Vec<Value> {
    match parse_nested(calls) {
        Value::Array(calls) => calls.into_iter().map(parse_nested).map(standard_call).collect(),
        Value::String(text) if text.is_empty() => Vec::new(),
        call => vec![standard_call(call)],
    }
}

/// True for a converted call that names its function.
pub(super) fn is_standard_call(call: &Value) -> bool {
    call["function"]["name"].is_string()
}

fn standard_call(call: Value) -> Value {
    let Value::Object(mut fields) = call else { return call };
    // OpenAI's custom tools take a text in place of arguments
    if fields.get("custom").is_some_and(Value::is_object) {
        let function = fields.shift_remove("custom").unwrap_or_default();
        fields.extend([("type".to_owned(), "function".into()), ("function".to_owned(), function)]);
    }
    if let Some(Value::Object(function)) = fields.get_mut("function") {
        *function = called_function(std::mem::take(function));
        return Value::Object(fields);
    }
    if !fields.get("name").is_some_and(Value::is_string) {
        return Value::Object(fields);
    }

    let mut call = Map::new();
    if let Some(id) = take_first(&mut fields, &CALL_ID_KEYS) {
        call.insert("id".to_owned(), id);
    }
    call.insert("type".to_owned(), "function".into());
    call.insert("function".to_owned(), Value::Object(called_function(fields)));
    Value::Object(call)
}

/// Returns the name, the arguments and the other fields in this order, because a model may read them as JSON.
fn called_function(mut fields: Map<String, Value>) -> Map<String, Value> {
    let mut function = Map::new();
    function.extend(fields.shift_remove_entry("name"));

    if let Some(mut arguments) = take_first(&mut fields, &ARGUMENT_KEYS) {
        // templates expect an object, but a policy can write anything
        if let Some(Ok(object)) = arguments.as_str().map(serde_json::from_str) {
            arguments = Value::Object(object);
        }
        function.insert("arguments".to_owned(), arguments);
    }
    function.extend(fields.into_iter().filter(|(key, value)| is_shown(key, value)));
    function
}

fn is_shown(key: &str, value: &Value) -> bool {
    !value.is_null() && !SERVER_KEYS.contains(&key)
}

/// Removes the first of these fields that is not null, and returns its value.
fn take_first(fields: &mut Map<String, Value>, keys: &[&str]) -> Option<Value> {
    keys.iter().filter_map(|key| fields.shift_remove(*key)).find(|value| !value.is_null())
}

/// Parses a list or an object inside a string. Any other value stays as it is.
pub(super) fn parse_nested(value: Value) -> Value {
    match value.as_str().map(serde_json::from_str) {
        Some(Ok(nested @ (Value::Array(_) | Value::Object(_)))) => nested,
        _ => value,
    }
}
