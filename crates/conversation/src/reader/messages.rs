//! Converts the messages of all formats to the format that chat templates read.
//!
//! There, a turn of the assistant is one message with `content`, `reasoning_content` and `tool_calls`, and each result
//! of a tool is a message. Other formats spread a turn over several entries, or put results into the user's message.

use std::collections::HashSet;
use std::mem;

use serde_json::{Map, Value};

use super::block::{ContentBlock, not_text, read_calls};
use super::names::{
    BOOKKEEPING_FIELDS, CALL_FIELDS, CALL_ROLES, CITATION_FIELDS, FIELD_ALIASES, NESTED_FIELDS, PAIR_ROLES,
    REASONING_BLOCK_FIELDS, TOOL_CALLS, is_annotation, role_alias,
};
use super::server_tools::split_server_call;
use super::tools::{parse_nested, standard_calls};
use crate::reasoning::OMITTED_REASONING;
use crate::shape::{describe, shape_error};
use crate::{ItemError, ItemErrorKind, Message, REASONING_FIELDS, Role};

/// The text between two pieces of reasoning, or of content that another block has interrupted, and before a refusal.
const PARAGRAPH_BREAK: &str = "\n\n";

/// The messages that have been read so far.
#[derive(Default)]
struct MessageReader {
    messages: Vec<Message>,
    /// Reasoning items that wait for the rest of their turn.
    reasoning: Vec<ContentBlock>,
    /// True if the last message had the role of a query.
    follows_query: bool,
}

/// True for an object that names its author.
pub(super) fn is_message(value: &Value) -> bool {
    value["role"].is_string() || FIELD_ALIASES.iter().all(|(alias, _)| value[alias].is_string())
}

/// Returns the list in a string that is the JSON of messages. Fails if Python has printed them instead.
pub(super) fn decode_messages(path: &str, text: &str) -> Result<Option<Value>, ItemError> {
    if is_printed_by_python(text) {
        let found = "messages in Python's notation: write them with json.dumps".to_owned();
        return Err(ItemErrorKind::Shape { expected: "a text or a list of messages", found }.at(path));
    }
    if !text.starts_with('[') || !text.ends_with(']') {
        return Ok(None);
    }

    match serde_json::from_str::<Vec<Value>>(text) {
        Ok(list) if list.first().is_some_and(has_known_author) => Ok(Some(Value::Array(list))),
        _ => Ok(None),
    }
}

/// True for a text that may be messages in JSON or in Python's notation.
pub(super) fn looks_like_messages(text: &str) -> bool {
    text.trim_start_matches('[').starts_with(r#"{"role":"#) || is_printed_by_python(text)
}

fn is_printed_by_python(text: &str) -> bool {
    let starts_list = ["[{'role': ", "[{'content': ", "[{'from': "].iter().any(|start| text.starts_with(start));
    let object = text.trim_matches(['[', ']']);
    let is_object = object.starts_with("{'") && object.ends_with('}');
    (starts_list && text.ends_with(']'))
        || (is_object && text.contains("'role': 'assistant'") && text.contains("'content': "))
}

/// True for a message with content. Other records can have a `role` too.
fn has_known_author(entry: &Value) -> bool {
    let author = entry["role"].as_str().or(entry["from"].as_str()).unwrap_or_default();
    let has_content = ["content", "value", TOOL_CALLS].iter().any(|field| entry.get(field).is_some());
    has_content && (Role::from_name(author).is_ok() || role_alias(author).is_some())
}

/// Reads blocks as the content of the assistant.
pub(super) fn read_assistant_blocks(path: &str, blocks: &[Value]) -> Result<Vec<Message>, ItemError> {
    let mut reader = MessageReader::default();
    reader.push_blocks(path, Message::new(Role::Assistant, ""), blocks)?;
    Ok(reader.messages)
}

// === impl Message ===

impl Message {
    /// Reads a list of messages, which may be JSON inside a string. `path` is its name in errors, as in `messages`.
    ///
    /// Null fields are dropped, as in transformers. Unknown fields are kept for the template.
    ///
    /// # Errors
    /// If the list is empty, a role is missing or unknown, or content is not text.
    pub fn list_from_json(path: &str, value: Value) -> Result<Vec<Self>, ItemError> {
        let list = match parse_nested(value) {
            Value::Array(list) if list.is_empty() => return Err(ItemErrorKind::EmptyConversation.into()),
            Value::Array(list) => list,
            other => return Err(shape_error(path, "a list of messages", &other)),
        };

        let mut reader = MessageReader::default();
        for (index, entry) in list.into_iter().enumerate() {
            reader.push_entry(entry).map_err(|error| error.kind.at(format!("{path}[{index}]{}", error.path)))?;
        }
        reader.close_reasoning();
        Ok(reader.messages)
    }

    /// Reads one message. `path` is its name in errors.
    ///
    /// # Errors
    /// Those of [`Self::list_from_json`], or if the value stands for several messages.
    pub fn from_json(path: &str, value: Value) -> Result<Self, ItemError> {
        let mut reader = MessageReader::default();
        reader.push_entry(value).map_err(|error| error.kind.at(format!("{path}{}", error.path)))?;

        match <[Self; 1]>::try_from(reader.messages) {
            Ok([message]) => Ok(message),
            Err(list) => Err(ItemErrorKind::Shape { expected: "one message", found: list.len().to_string() }.at(path)),
        }
    }
}

// === impl MessageReader ===

impl MessageReader {
    /// Reads an entry of a list. The paths of errors are relative to it.
    fn push_entry(&mut self, entry: Value) -> Result<(), ItemError> {
        let Value::Object(mut fields) = entry else {
            return Err(shape_error("", "an object with role and content", &entry));
        };
        fields.retain(|_, value| !value.is_null());

        if fields.keys().any(|key| key == "role") {
            return self.push_message(fields);
        }
        let entry = Value::Object(fields.clone());
        if entry["from"].is_null() && entry["type"].as_str().is_some_and(|name| name != "message") {
            return self.push_item(&entry);
        }
        // ms-swift's form of ShareGPT has both turns in one entry
        if let (Some(question), Some(answer), 2) = (entry["human"].as_str(), entry["assistant"].as_str(), fields.len())
        {
            self.close_reasoning();
            self.messages.extend([Message::new(Role::User, question), Message::new(Role::Assistant, answer)]);
            return Ok(());
        }

        for (alias, name) in FIELD_ALIASES {
            if !fields.contains_key(name)
                && let Some(value) = fields.shift_remove(alias)
            {
                fields.insert(name.to_owned(), value);
            }
        }
        self.push_message(fields)
    }

    /// Reads an item of the Responses API that is no message.
    fn push_item(&mut self, item: &Value) -> Result<(), ItemError> {
        if let Some(items) = split_server_call(item) {
            return items.iter().try_for_each(|item| self.push_item(item));
        }

        match ContentBlock::read("", item)? {
            ContentBlock::Text(_) => return Err(shape_error(".role", "a string", &Value::Null)),
            reasoning @ ContentBlock::Reasoning { .. } => self.reasoning.push(reasoning),
            ContentBlock::Calls(calls) => self.push_calls(calls),
            ContentBlock::ToolResult(result) => {
                self.close_reasoning();
                self.messages.push(result);
            }
        }
        Ok(())
    }

    fn push_message(&mut self, mut fields: Map<String, Value>) -> Result<(), ItemError> {
        let role = match fields.get_mut("role") {
            Some(Value::String(name)) if CALL_ROLES.contains(&name.as_str()) => return self.push_call_message(&fields),
            Some(Value::String(name)) => self.standard_role(name)?,
            other => return Err(shape_error(".role", "a string", other.map_or(&Value::Null, |value| value))),
        };
        if role != Role::Assistant {
            self.close_reasoning();
        }

        let has_text = fields.get("content").is_some_and(Value::is_string);
        if has_text && fields.len() == 2 && self.reasoning.is_empty() {
            self.messages.push(Message::from_fields(role, fields));
            return Ok(());
        }

        if fields.get("type").is_some_and(|name| name == "message") {
            fields.retain(|key, _| !BOOKKEEPING_FIELDS.contains(&key.as_str()));
        }
        let content = if has_text { None } else { fields.insert("content".to_owned(), "".into()) };
        let mut message = Message::from_fields(role, fields);
        if role == Role::Assistant {
            self.read_assistant_fields(&mut message)?;
        }

        match content {
            None if has_text || may_lack_content(&message) => self.messages.push(message),
            Some(Value::Array(blocks)) => self.push_content_list(message, blocks)?,
            other => return Err(ItemErrorKind::NotText(describe(&other.unwrap_or_default())).at(".content")),
        }
        Ok(())
    }

    /// Returns the role with this name. An alias is replaced by the standard name.
    fn standard_role(&mut self, name: &mut String) -> Result<Role, ItemError> {
        let [query, document] = PAIR_ROLES;
        let alias = if self.follows_query && name == document { Some(Role::Assistant) } else { role_alias(name) };
        self.follows_query = name == query;

        let Some(role) = alias else { return Role::from_name(name).map_err(|unknown| unknown.at(".role")) };
        role.as_str().clone_into(name);
        Ok(role)
    }

    /// Reads a message whose content is the JSON of tool calls.
    fn push_call_message(&mut self, fields: &Map<String, Value>) -> Result<(), ItemError> {
        if let Some(text) = REASONING_FIELDS.iter().find_map(|name| fields.get(*name)?.as_str()) {
            self.reasoning.push(ContentBlock::Reasoning { text: text.to_owned(), is_whole: true });
        }
        self.push_calls(read_calls(".content", fields.get("content").unwrap_or(&Value::Null))?);

        // unknown fields stay with the turn, so that they are read or named
        for (name, value) in fields {
            if !is_annotation(name)
                && !REASONING_FIELDS.contains(&name.as_str())
                && let Some(turn) = self.messages.last_mut()
            {
                turn.fields_mut().entry(name).or_insert_with(|| value.clone());
            }
        }
        Ok(())
    }

    /// Moves the reasoning, the refusal and the calls of the assistant to the fields that templates read.
    fn read_assistant_fields(&mut self, message: &mut Message) -> Result<(), ItemError> {
        if let Some(Value::Object(nested)) = message.fields_mut().shift_remove(NESTED_FIELDS) {
            for (name, value) in nested {
                message.fields_mut().entry(name).or_insert(value);
            }
        }

        for name in REASONING_BLOCK_FIELDS {
            let Some(Value::Array(blocks)) = message.fields_mut().shift_remove(name) else { continue };
            // servers usually repeat the blocks as one text
            let mut repeated = reasoning(message).trim_start();
            for (index, block) in blocks.iter().enumerate() {
                match ContentBlock::read(&format!(".{name}[{index}]"), block)? {
                    ContentBlock::Reasoning { text, is_whole: true } if repeated.starts_with(text.trim()) => {
                        repeated = repeated[text.trim().len()..].trim_start();
                    }
                    block => self.reasoning.push(block),
                }
            }
        }
        self.add_reasoning_to(message);

        if let Some(Value::String(refusal)) = message.fields_mut().shift_remove("refusal")
            && refusal != message.text()
        {
            append_text(message, "content", PARAGRAPH_BREAK, &refusal);
        }

        let calls = CALL_FIELDS.into_iter().filter_map(|name| message.fields_mut().get_mut(name).map(Value::take));
        let calls = calls.flat_map(standard_calls).collect();
        append_list(message, TOOL_CALLS, calls);
        message.fields_mut().retain(|_, value| !value.is_null());
        Ok(())
    }

    fn push_content_list(&mut self, mut message: Message, blocks: Vec<Value>) -> Result<(), ItemError> {
        if blocks.is_empty() && !matches!(message.role(), Role::Assistant | Role::Tool) {
            return Err(ItemErrorKind::NotText("an empty list".to_owned()).at(".content"));
        }

        // some templates read the parts of transformers' own format one by one
        let is_text_part = |block: &Value| block["type"] == "text" && block["text"].is_string();
        if !blocks.is_empty() && message.text().is_empty() && blocks.iter().all(is_text_part) {
            let text = blocks.iter().filter_map(|block| block["text"].as_str()).collect();
            blocks.iter().for_each(|block| keep_citations(&mut message, block));
            self.messages.push(message.with_text(text).with_parts(blocks));
            return Ok(());
        }
        self.push_blocks(".content", message, &blocks)
    }

    /// Adds blocks to a message. The result of a tool interrupts it.
    fn push_blocks(&mut self, path: &str, mut message: Message, blocks: &[Value]) -> Result<(), ItemError> {
        let role = message.role();
        let earlier_messages = self.messages.len();
        // some clients give each call twice: as a block, and in the field
        let listed_calls = message.fields().get(TOOL_CALLS).and_then(Value::as_array).into_iter().flatten();
        let listed_calls: HashSet<String> = listed_calls.map(call_identity).collect();

        let mut is_interrupted = false;
        for (index, value) in blocks.iter().enumerate() {
            let path = format!("{path}[{index}]");
            let mut block = ContentBlock::read(&path, value)?;
            if let ContentBlock::Calls(calls) = &mut block {
                calls.retain(|call| !listed_calls.contains(&call_identity(call)));
            }
            if role != Role::Assistant && matches!(block, ContentBlock::Reasoning { .. } | ContentBlock::Calls(_)) {
                return Err(not_text(&path, value));
            }

            // adjacent texts may be parts of one sentence, as around a citation
            if let ContentBlock::Text(text) = &block {
                append_text(&mut message, "content", if is_interrupted { PARAGRAPH_BREAK } else { "" }, text);
                keep_citations(&mut message, value);
                is_interrupted &= text.is_empty();
            } else {
                self.add_block(&mut message, block);
                is_interrupted = true;
            }
        }

        if !is_blank(&message) || self.messages.len() == earlier_messages {
            self.messages.push(message);
        }
        Ok(())
    }

    fn add_block(&mut self, message: &mut Message, block: ContentBlock) {
        match block {
            ContentBlock::Text(text) => append_text(message, "content", "", &text),
            ContentBlock::Calls(calls) => append_list(message, TOOL_CALLS, calls),
            ContentBlock::Reasoning { text, is_whole } => {
                append_text(message, reasoning_field(message), PARAGRAPH_BREAK, &text);
                if !is_whole {
                    message.fields_mut().insert(OMITTED_REASONING.to_owned(), true.into());
                }
            }
            ContentBlock::ToolResult(result) => {
                if !is_blank(message) {
                    self.messages.push(mem::replace(message, Message::new(message.role(), "")));
                }
                self.messages.push(result);
            }
        }
    }

    /// Adds calls to the assistant's last message. After another role or new reasoning, they begin a turn.
    fn push_calls(&mut self, calls: Vec<Value>) {
        self.close_reasoning();
        let open_turn = self.messages.pop_if(|last| last.role() == Role::Assistant);
        let mut message = open_turn.unwrap_or_else(|| Message::new(Role::Assistant, ""));
        append_list(&mut message, TOOL_CALLS, calls);
        self.messages.push(message);
    }

    /// Makes the reasoning that waits a turn without content.
    fn close_reasoning(&mut self) {
        if !self.reasoning.is_empty() {
            let mut message = Message::new(Role::Assistant, "");
            self.add_reasoning_to(&mut message);
            self.messages.push(message);
        }
    }

    fn add_reasoning_to(&mut self, message: &mut Message) {
        for block in mem::take(&mut self.reasoning) {
            self.add_block(message, block);
        }
    }
}

// === single messages ===

/// True for calls, and for a turn of the assistant without text. If it has only unknown fields, its text may be in those.
fn may_lack_content(message: &Message) -> bool {
    let is_known = |key: &str| {
        ["role", "content", "name"].contains(&key)
            || REASONING_FIELDS.contains(&key)
            || BOOKKEEPING_FIELDS.contains(&key)
    };
    match message.role() {
        Role::Assistant => !is_blank(message) || message.fields().keys().all(|key| is_known(key)),
        _ => !message.calls().is_empty(),
    }
}

/// True for a message without text, reasoning and calls.
fn is_blank(message: &Message) -> bool {
    let has_others = [TOOL_CALLS, OMITTED_REASONING].iter().any(|key| message.fields().contains_key(*key));
    message.text().is_empty() && reasoning(message).is_empty() && !has_others
}

fn reasoning_field(message: &Message) -> &'static str {
    let has_text = |name: &&str| message.fields().get(*name).is_some_and(Value::is_string);
    REASONING_FIELDS.into_iter().find(has_text).unwrap_or(REASONING_FIELDS[0])
}

fn reasoning(message: &Message) -> &str {
    message.fields().get(reasoning_field(message)).and_then(Value::as_str).unwrap_or_default()
}

fn append_text(message: &mut Message, field: &str, separator: &str, text: &str) {
    if text.is_empty() {
        return;
    }
    match message.fields_mut().entry(field).or_insert(Value::Null) {
        Value::String(earlier) if !earlier.is_empty() => earlier.extend([separator, text]),
        empty => *empty = text.into(),
    }
}

/// Copies the sources that a block cites to its message, so that they are read or named.
fn keep_citations(message: &mut Message, block: &Value) {
    for name in CITATION_FIELDS {
        append_list(message, name, block[name].as_array().cloned().unwrap_or_default());
    }
}

fn call_identity(call: &Value) -> String {
    format!("{} {} {}", call["id"], call["function"]["name"], call["function"]["arguments"])
}

fn append_list(message: &mut Message, field: &str, values: Vec<Value>) {
    if values.is_empty() {
        return;
    }
    match message.fields_mut().entry(field).or_insert(Value::Null) {
        Value::Array(earlier) => earlier.extend(values),
        empty => *empty = Value::Array(values),
    }
}
