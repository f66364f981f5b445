//! Reads the tools that a provider's server has run as ordinary calls and results. Structured results become JSON.

use serde_json::{Value, json};

use super::names::{SERVER_CALLS, SERVER_RESULT_KEYS, is_annotation};
use crate::{Message, Role};

/// The field with the text of a found page, which only the provider can read.
const ENCRYPTED_PAGE: &str = "encrypted_content";

/// Splits an item of the Responses API into a call, and its result if it has one. Returns `None` for other items,
/// and for a result that is not text.
pub(super) fn split_server_call(item: &Value) -> Option<Vec<Value>> {
    let tool = item["type"].as_str().filter(|name| SERVER_CALLS.contains(name))?.trim_end_matches("_call");
    if item["outputs"].as_array().into_iter().flatten().any(|output| output["type"] == "image") {
        return None;
    }

    let mut fields = item.as_object()?.clone();
    let results: Vec<_> = SERVER_RESULT_KEYS.iter().filter_map(|key| fields.shift_remove(*key)).map(to_text).collect();

    fields.retain(|key, _| !is_annotation(key));
    let arguments = fields.shift_remove("arguments").unwrap_or_else(|| without_nulls(fields.into()));
    let name = item["name"].as_str().unwrap_or(tool);

    let mut items = vec![json!({"type": "function_call", "id": item["id"], "name": name, "arguments": arguments})];
    if !results.is_empty() {
        items.push(json!({"type": "function_call_output", "id": item["id"], "output": results.join("\n")}));
    }
    Some(items)
}

/// Reads the content of a result in Anthropic's form. An encrypted page stays in a field, so that it is named as unread.
pub(super) fn read_server_result(mut content: Value) -> Message {
    let pages = content.as_array_mut().into_iter().flatten();
    let encrypted: Vec<_> = pages.filter_map(|page| page.as_object_mut()?.shift_remove(ENCRYPTED_PAGE)).collect();

    let mut message = Message::new(Role::Tool, to_text(content));
    if !encrypted.is_empty() {
        message.fields_mut().insert(ENCRYPTED_PAGE.to_owned(), encrypted.into());
    }
    message
}

fn to_text(value: Value) -> String {
    if let Value::String(text) = value { text } else { without_nulls(value).to_string() }
}

/// Removes null fields, which depend on the version of the SDK and on the format of the file.
fn without_nulls(value: Value) -> Value {
    match value {
        Value::Array(list) => list.into_iter().map(without_nulls).collect(),
        Value::Object(fields) => {
            let present = fields.into_iter().filter(|(_, field)| !field.is_null());
            present.map(|(key, field)| (key, without_nulls(field))).collect()
        }
        other => other,
    }
}
