//! Finds the prompt of a row, which is the first user message, in the formats of data sets.

use std::borrow::Cow;

use conversation::Message;
use records::{BadRow, Row};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// Columns that can contain the prompt, in the order of the search.
const PROMPT_COLUMNS: [&str; 7] =
    ["prompt", "instruction", "question", "problem", "messages", "conversations", "chosen"];
/// Columns with whole conversations. Text in them is more than a prompt.
const CONVERSATION_COLUMNS: [&str; 3] = ["messages", "conversations", "chosen"];
/// Names for the role of the user.
const USER_ROLES: [&str; 2] = ["user", "human"];

/// A message whose content is parsed on demand. Most of a data set is responses, which are not needed.
#[derive(Deserialize)]
struct RawMessage<'a> {
    #[serde(borrow, alias = "from")]
    role: Cow<'a, str>,
    #[serde(borrow, alias = "value")]
    content: Option<&'a RawValue>,
}

/// Returns the text of the first user message of a row. `column` contains a text or a list of messages. Without it, the
/// first known column that the row has is used.
///
/// # Errors
/// If there is no such column, or no user message.
pub fn first_turn(row: &Row, column: Option<&str>) -> Result<String, BadRow> {
    let known = || PROMPT_COLUMNS.into_iter().find(|column| row.json_text(column).is_some());
    let Some(name) = column.or_else(known) else {
        let columns: Vec<_> = row.columns().take(20).collect();
        return Err(row.error(format!(
            "no prompt: none of {}, it has {}",
            PROMPT_COLUMNS.join(", "),
            columns.join(", ")
        )));
    };

    let Some(list) = row.json_text(name).filter(|value| value.starts_with('[')) else {
        if column.is_none() && CONVERSATION_COLUMNS.contains(&name) {
            return Err(row.error(format!("no prompt: {name} is not a list of messages")));
        }
        return row.require(name);
    };

    let messages: Vec<RawMessage> =
        serde_json::from_str(list).map_err(|error| row.error(format!("{name}: {error}")))?;
    let first = messages.into_iter().find(|message| USER_ROLES.contains(&&*message.role));
    let first = first.ok_or_else(|| row.error(format!("{name}: no user turn")))?;
    content_text(name, first.content).map_err(|problem| row.error(problem))
}

/// Returns the text of a message's content, which can be a list of parts.
fn content_text(column: &str, content: Option<&RawValue>) -> Result<String, String> {
    let content = content.map_or(Ok(Value::Null), |content| serde_json::from_str(content.get()));
    let content = content.map_err(|error| format!("{column}: {error}"))?;
    if let Value::String(text) = content {
        return Ok(text);
    }

    let message = Message::from_json(column, json!({ "role": "user", "content": content }));
    let message = message.map_err(|error| error.to_string())?;
    Ok(message.text().to_owned())
}

#[cfg(test)]
mod tests {
    use records::RowLocation;

    use super::*;

    fn first(row: &Value, column: Option<&str>) -> Result<String, String> {
        let place = RowLocation { file: "rows".into(), number: 1 };
        let row = Row::parse(place, row.to_string().into_bytes()).unwrap();
        first_turn(&row, column).map_err(|bad| bad.to_string())
    }

    #[test]
    fn the_first_turn_is_found_in_all_forms() {
        let messages = json!([{"role": "system", "content": "b"}, {"content": "a", "role": "user"}, {"role": "tool"}]);
        let parts = json!([{"role": "user", "content": [{"type": "text", "text": "a"}]}]);
        for row in [
            json!({"chosen": messages, "prompt": "a"}),
            json!({"chosen": messages, "instruction": "a"}),
            json!({"chosen": messages, "prompt": null}),
            json!({"prompt": parts}),
            json!({"conversations": [{"from": "system", "value": "b"}, {"from": "human", "value": "a"}]}),
        ] {
            assert_eq!(first(&row, None).as_deref(), Ok("a"), "{row}");
        }
        assert_eq!(first(&json!({"prompt": "a", "x": {"y": "b"}}), Some("x.y")).as_deref(), Ok("b"));
    }

    #[test]
    fn a_row_without_a_user_turn_is_an_error() {
        for (row, column, problem) in [
            (json!({"a": 1}), None, "no prompt: none of prompt, instruction,"),
            (json!({"prompt": "a"}), Some("b"), "no column b, it has prompt"),
            (json!({"prompt": 1}), None, "prompt: invalid type: integer"),
            (json!({"chosen": "Human: a"}), None, "no prompt: chosen is not a list of messages"),
            (json!({"prompt": [{"role": "assistant", "content": "a"}]}), None, "prompt: no user turn"),
            (json!({"prompt": ["a"]}), None, "prompt: invalid type: string"),
            (json!({"prompt": [{"role": "user"}]}), None, "prompt.content: content must be text, found nothing"),
        ] {
            let error = first(&row, column).unwrap_err();
            assert!(error.starts_with(&format!("rows:1: {problem}")), "{row}: {error}");
        }
    }
}
