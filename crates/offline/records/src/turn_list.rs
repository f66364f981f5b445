//! Refuses a prompt that is a string with a JSON list of texts. Chatbot Arena stores its turns that way, and a model
//! would read the brackets, the escapes and all turns as one message.
//!
//! The rule is only for files. A server must not end a training because of one prompt, and a policy may rightly answer
//! with such a list.

use conversation::{
    ColumnNames, Columns, Comparison, Content, Conversations, ItemErrorKind, Message, ReadOptions, Role, RowReader,
};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::{BadRow, Row};

/// Reads the conversations of a row in a file. All fail if the prompt is a list of turns.
pub fn read_conversations(row: &Row, reader: &RowReader) -> Conversations {
    let mut conversations = reader.read_and_log(row);
    if let Some(Content::Group { prompt: messages, .. } | Content::Messages(messages)) =
        conversations.inputs.first().map(|input| &input.content)
        && let Err(bad_row) = check_messages(row, messages, &reader.names, reader.options)
    {
        conversations.refuse(&ItemErrorKind::Row(bad_row.problem).into());
    }
    conversations
}

/// Checks the prompt of a comparison that was read from a row in a file.
///
/// # Errors
/// If it is a list of turns.
pub fn check_prompt(row: &Row, comparison: &Comparison, columns: &Columns) -> Result<(), BadRow> {
    check_messages(row, &comparison.prompt, &columns.names(), columns.options)
}

fn check_messages(row: &Row, messages: &[Message], names: &ColumnNames, options: ReadOptions) -> Result<(), BadRow> {
    let question = messages.iter().rfind(|message| message.role() == Role::User).map_or("", Message::text);
    if !is_text_list(question) || options.skips_prompt || options.format.to_string().starts_with("literal") {
        return Ok(());
    }

    // the content of a message is meant as text, also if the column `prompt` repeats it
    let columns = || row.columns().chain(names.pairs.iter().map(|(_, column)| column.as_str()));
    let mut entries = columns().filter_map(|column| row.get::<Vec<Value>>(column).ok().flatten()).flatten();
    if entries.any(|entry| entry["content"] == question || entry["value"] == question) {
        return Ok(());
    }

    let is_question = |column: &&str| row.get::<String>(column).is_ok_and(|text| text.as_deref() == Some(question));
    let Some(column) = columns().find(is_question) else { return Ok(()) };
    Err(row.error(format!(
        "{column} is a JSON list of texts, like the turns of Chatbot Arena: write each conversation as messages, with \
         {{\"role\": ..., \"content\": ...}} for each turn; to keep the list as text, make it the content of one \
         message, or pass --policy-format literal"
    )))
}

fn is_text_list(text: &str) -> bool {
    // the texts are not decoded, because Arena has halves of surrogate pairs
    text.trim_start().starts_with('[')
        && serde_json::from_str::<Vec<&RawValue>>(text)
            .is_ok_and(|list| !list.is_empty() && list.iter().all(|entry| entry.get().starts_with('"')))
}
