//! Reads a block: an element of a message's content, or an item of the Responses API that is no message.

use serde_json::Value;

use super::names::{BlockKind, CALL_ID_KEYS, ENCRYPTED_KEYS, REASONING_KEYS, RESULT_KEYS, TEXT_KEYS, block_kind};
use super::server_tools::read_server_result;
use super::tools::{is_standard_call, standard_calls};
use crate::shape::{describe, shape_error};
use crate::{ItemError, ItemErrorKind, Message, Role};

/// A part of a turn.
pub(super) enum ContentBlock {
    Text(String),
    Reasoning {
        text: String,
        /// False if the block has reasoning that `text` lacks: only encrypted data, or a summary beside the text.
        is_whole: bool,
    },
    /// Tool calls, in the form of chat templates.
    Calls(Vec<Value>),
    ToolResult(Message),
}

impl ContentBlock {
    /// Reads a block. `path` is its name in errors.
    pub(super) fn read(path: &str, block: &Value) -> Result<Self, ItemError> {
        match block["type"].as_str().and_then(block_kind) {
            Some(BlockKind::Text) | None => Ok(Self::Text(block_text(path, block)?.to_owned())),
            Some(BlockKind::Reasoning) => Self::read_reasoning(path, block),
            // LLaMA-Factory has the call as JSON in `value`
            Some(BlockKind::Call) if !block["value"].is_null() => Ok(Self::Calls(read_calls(path, &block["value"])?)),
            Some(BlockKind::Call) => Ok(Self::Calls(read_calls(path, block)?)),
            Some(BlockKind::ToolResult) => {
                let text = field_texts(path, block, &RESULT_KEYS)?.concat();
                Ok(Self::tool_result(Message::new(Role::Tool, text), block))
            }
            Some(BlockKind::ServerResult) => Ok(Self::tool_result(read_server_result(block["content"].clone()), block)),
        }
    }

    fn read_reasoning(path: &str, block: &Value) -> Result<Self, ItemError> {
        let mut texts = field_texts(path, block, &REASONING_KEYS)?;
        let is_encrypted = texts.is_empty() && ENCRYPTED_KEYS.iter().any(|key| !block[key].is_null());
        let is_whole = !is_encrypted && texts.len() <= 1;

        texts.truncate(1);
        Ok(Self::Reasoning { text: texts.concat(), is_whole })
    }

    fn tool_result(mut message: Message, block: &Value) -> Self {
        if let Some(id) = CALL_ID_KEYS.iter().map(|key| &block[key]).find(|id| !id.is_null()) {
            message.fields_mut().insert("tool_call_id".to_owned(), id.clone());
        }
        if block["is_error"] == true {
            message.fields_mut().insert("is_error".to_owned(), true.into());
        }
        Self::ToolResult(message)
    }
}

/// Reads a value that must be one tool call or a list of them.
pub(super) fn read_calls(path: &str, value: &Value) -> Result<Vec<Value>, ItemError> {
    let calls = standard_calls(value.clone());
    if calls.is_empty() || !calls.iter().all(is_standard_call) {
        return Err(shape_error(path, "a name and the arguments of a tool call as JSON", value));
    }
    Ok(calls)
}

/// Returns the different texts in these fields of a block, without empty ones.
fn field_texts(path: &str, block: &Value, keys: &[&str]) -> Result<Vec<String>, ItemError> {
    let mut texts = Vec::new();
    for key in keys.iter().filter(|key| !block[key].is_null()) {
        let text = read_text(&format!("{path}.{key}"), &block[key])?;
        if !text.is_empty() && !texts.contains(&text) {
            texts.push(text);
        }
    }
    Ok(texts)
}

/// Reads a string, or joins a list of text blocks.
pub(super) fn read_text(path: &str, value: &Value) -> Result<String, ItemError> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Array(blocks) => {
            blocks.iter().enumerate().map(|(index, block)| block_text(&format!("{path}[{index}]"), block)).collect()
        }
        other => Err(ItemErrorKind::NotText(describe(other)).at(path)),
    }
}

fn block_text<'a>(path: &str, block: &'a Value) -> Result<&'a str, ItemError> {
    let is_text = block["type"].as_str().is_none_or(|name| matches!(block_kind(name), Some(BlockKind::Text)));
    match TEXT_KEYS.iter().find_map(|key| block[key].as_str()) {
        Some(text) if is_text => Ok(text),
        _ => Err(not_text(path, block)),
    }
}

/// Returns the error for a block that has no place in a conversation of text.
pub(super) fn not_text(path: &str, block: &Value) -> ItemError {
    let found = match block["type"].as_str() {
        Some(name) => format!("a part of type {name:?}"),
        None => describe(block),
    };
    ItemErrorKind::NotText(found).at(path)
}
