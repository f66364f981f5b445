//! Reads a request and its response in the form of OpenAI's Responses API.

use serde_json::Value;

use super::block::read_text;
use super::column::{RowColumns, row_error};
use super::names::OUTPUT_ITEMS;
use super::row::Record;
use super::row_prompt::RowPrompt;
use crate::{Input, ItemError, ItemErrorKind, Message, Role};

/// Returns the instructions, the input and the output as one conversation.
pub(super) fn read_rollout(columns: &RowColumns<'_, impl Record>) -> Result<Input, ItemError> {
    let prompt = match columns.take("prompt")? {
        // an agent that gets its task from the environment has the whole episode in the output
        Value::Array(items) if items.is_empty() => RowPrompt::new(Vec::new(), columns.options),
        input => RowPrompt::parse(columns.column("prompt"), input, columns.options)?,
    };
    let mut messages = prompt.messages.clone();

    let output = read_output(columns.column(OUTPUT_ITEMS), columns.take(OUTPUT_ITEMS)?)?;
    if output.starts_with(&messages) {
        messages = output;
    } else if output.is_empty() {
        messages.push(Message::new(Role::Assistant, ""));
    } else {
        messages.extend(output);
    }
    if messages.is_empty() {
        return Err(ItemErrorKind::EmptyConversation.into());
    }

    let output_messages = messages.len() - prompt.messages.len();
    let mut input = prompt.conversation(messages);
    if prompt.messages.is_empty() {
        input.start.messages = Some(output_messages);
    }
    if columns.has("instructions") {
        let text = read_text(columns.column("instructions"), &columns.take("instructions")?)?;
        input.edit_messages(&|messages| messages.insert(0, Message::new(Role::System, &text)));
    }
    Ok(input)
}

/// Reads a list of items, or a list of transitions: the items after each step of an episode.
fn read_output(path: &str, output: Value) -> Result<Vec<Message>, ItemError> {
    let transitions = match output {
        Value::Array(list) if list.iter().all(Value::is_array) => list,
        items => return Message::list_from_json(path, items),
    };

    let mut episode = Vec::new();
    for (index, items) in transitions.into_iter().enumerate() {
        let longer = Message::list_from_json(&format!("{path}[{index}]"), items)?;
        if !longer.starts_with(&episode) {
            return Err(row_error(format!(
                "{path}[{index}] does not continue the transition before it: give each conversation as a row"
            )));
        }
        episode = longer;
    }
    Ok(episode)
}
