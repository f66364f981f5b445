//! Names the known columns of a row that did not become a part of its conversations. Data sets often repeat a part in a
//! column, as `prompt` beside `messages`. Such a column is not named, because the model reads its text.

use std::collections::HashSet;

use serde_json::Value;

use super::block::read_text;
use super::column::RowColumns;
use super::names::{TOKEN_TYPES, known_column};
use super::row::Record;
use super::rubric::has_unread_rubric;
use super::tools::{parse_nested, standard_tool};
use crate::variables::TOOLS;
use crate::{Content, Input, Message, TextKind, Unread};

/// Returns the parts that the row has, and the inputs lack.
pub(super) fn unread_columns(columns: &RowColumns<'_, impl Record>, inputs: &[Input]) -> Unread {
    let mut unread = Unread::default();
    if has_unread_rubric(columns) {
        unread.insert(TextKind::Rubric);
    }
    // other types were checked with the ids; only the encoder knows if zeros are right
    if matches!(inputs, [Input { content: Content::TokenIds(_), .. }])
        && columns.json(TOKEN_TYPES).is_some_and(|types| !types.contains('1'))
    {
        unread.insert(TextKind::TokenTypes);
    }
    // token ids cannot be compared with the texts that they were made of
    if matches!(inputs, [] | [Input { content: Content::TokenIds(_), .. }]) {
        return unread;
    }

    for found in columns.all().iter().filter(|found| !found.is_read.get()) {
        let part = known_column(found.name).and_then(|(known, _)| known.part);
        let (Some(part), Some(json)) = (part, found.json) else { continue };

        let is_missing = match serde_json::from_str(json) {
            // clients send a flag in place of the data
            Ok(Value::Bool(true)) => part == TextKind::Media,
            Ok(Value::Array(tools)) if part == TextKind::Tools => !lists_tools(&inputs[0], tools),
            Ok(value) => !is_repeated(value, &texts_of(inputs)),
            Err(_) => true,
        };
        if is_missing {
            unread.insert(part);
        }
    }
    unread
}

/// True if an input has tools with the names of all these.
fn lists_tools(input: &Input, tools: Vec<Value>) -> bool {
    let listed = input.variables().and_then(|variables| variables.values().get(TOOLS)?.as_array());
    let names: HashSet<_> = listed.into_iter().flatten().map(|tool| &tool["function"]["name"]).collect();
    tools.into_iter().all(|tool| names.contains(&standard_tool(tool)["function"]["name"]))
}

/// Returns the texts of all conversations: content, and other fields such as reasoning.
fn texts_of(inputs: &[Input]) -> HashSet<&str> {
    let mut texts = HashSet::from([""]);
    for input in inputs {
        let (messages, others) = match &input.content {
            Content::Messages(messages) => (&messages[..], &[][..]),
            Content::Group { prompt, responses } => (&prompt[..], &responses[..]),
            Content::Text(text) => (&[][..], std::slice::from_ref(text)),
            Content::TokenIds(_) => continue,
        };
        let fields = messages.iter().flat_map(Message::fields).filter(|(key, _)| *key != "role");
        texts.extend(fields.filter_map(|(_, value)| value.as_str()));
        texts.extend(others.iter().map(String::as_str));
    }
    texts
}

/// True if the texts contain those of a column's value.
fn is_repeated(value: Value, texts: &HashSet<&str>) -> bool {
    if let Ok(part) = read_text("", &value)
        && texts.iter().any(|text| text.contains(part.trim()))
    {
        return true;
    }
    match Message::list_from_json("", value.clone()) {
        Ok(messages) => messages.iter().all(|message| texts.contains(message.text())),
        Err(_) => has_only(&parse_nested(value), texts),
    }
}

/// True if each string in a value is one of the texts.
fn has_only(value: &Value, texts: &HashSet<&str>) -> bool {
    match value {
        Value::String(text) => texts.contains(text.as_str()),
        Value::Array(list) => list.iter().all(|element| has_only(element, texts)),
        Value::Object(fields) => fields.values().all(|field| has_only(field, texts)),
        Value::Null | Value::Bool(_) | Value::Number(_) => true,
    }
}
