//! The forms in which rows and requests hold an episode. No form names a route: each route gets those that it accepts.

use serde_json::{Map, Value, json};

use super::episode::{Episode, EpisodeTurn, MessageFormat};

/// Rows, as JSON in which a string such as `"$prompt"` stands for a value of [`placeholders`].
pub(super) const ROWS: [&str; 11] = [
    r#"{"messages": "$messages", "id": "a", "answer": "b"}"#,
    r#"{"conversations": "$messages"}"#,
    r#"{"system": "$system", "messages": "$after_system"}"#,
    r#"{"prompt": "$before", "completion": "$last"}"#,
    r#"{"prompt": "$before", "responses": ["$response"]}"#,
    r#"{"prompt": "$prompt", "response": "$response"}"#,
    r#"{"text": "$prompt", "text_pair": "$response"}"#,
    r#"{"prompt": "$before", "response": "$ended"}"#,
    r#"{"query": "$prompt", "document": "$response"}"#,
    r#"{"query": "$prompt", "documents": ["$response"]}"#,
    r#"{"messages": [{"role": "query", "content": "$prompt"}, {"role": "document", "content": "$response"}]}"#,
];

/// Bodies that mean the conversation.
pub(super) const CONVERSATION_BODIES: [&str; 16] = [
    r#"{"messages": "$messages"}"#,
    r#"{"prompt": "$before", "response": "$response", "metadata": {"rubric": "$rubric", "tools": "$tools"}}"#,
    r#"{"prompt": "$prompt", "response": "$ended", "label": "$rubric"}"#,
    r#"{"responses_create_params": {"input": "$before", "tools": "$tools"}, "response": {"output": "$last"}}"#,
    r#"{"text_1": "$prompt", "text_2": "$response"}"#,
    r#"{"query": "$prompt", "documents": ["$response"]}"#,
    r#"{"query": "$prompt", "texts": ["$response"]}"#,
    r#"{"query": {"text": "$prompt"}, "passages": [{"text": "$response"}]}"#,
    r#"{"inputs": ["$prompt", "$response"]}"#,
    r#"{"input": "$rendered"}"#,
    r#"{"inputs": "$rendered"}"#,
    r#"{"text": "$rendered"}"#,
    r#"{"query": ["$rendered"]}"#,
    r#"{"items": ["$rendered"]}"#,
    r#"{"messages": ["$rendered"]}"#,
    r#"{"inputs": [{"name": "text", "shape": [1], "datatype": "BYTES", "data": ["$rendered"]}]}"#,
];

/// Bodies that have the same texts, but ask something else about them.
pub(super) const TEXT_BODIES: [&str; 2] = [
    r#"{"query": "$prompt", "items": ["$response"], "label_token_ids": [20, 21]}"#,
    r#"{"state": "$prompt", "questions": {"a": {"type": "noul", "instructions": "$response"}}}"#,
];

/// Writes an episode in a form. Returns `None` if the form cannot express its turns. Tools and a rubric for which the
/// form has no place become fields of their own.
pub(super) fn fill(form: &str, episode: &Episode, format: MessageFormat) -> Option<Value> {
    let values = placeholders(episode, format);
    let mut text = form.to_owned();
    for (name, value) in &values {
        text = text.replace(&format!("\"${name}\""), &value.to_string());
    }
    if text.contains('$') {
        return None;
    }

    let mut body: Value = serde_json::from_str(&text).unwrap();
    for name in ["tools", "rubric"] {
        if !form.contains(name) && !values[name].is_null() {
            body[name] = values[name].clone();
        }
    }
    Some(body)
}

/// Returns the values that an episode has for the placeholders.
fn placeholders(episode: &Episode, format: MessageFormat) -> Map<String, Value> {
    let (last, before) = episode.turns.split_last().unwrap();
    let messages = episode.messages(format);
    let mut values = json!({
        "messages": messages,
        "before": before.iter().flat_map(format).collect::<Value>(),
        "last": format(last),
        "tools": episode.tools(),
        "rubric": episode.criterion.as_ref().map(|text| json!([{"criterion": text, "points": 1}])),
    });

    if before[0].role == "system" {
        values["system"] = json!(before[0].text);
        values["after_system"] = json!(messages[1..]);
    }
    if let [prompt] = before {
        values["prompt"] = json!(prompt.text);
    }
    if last.is_plain() {
        values["response"] = json!(last.text);
        values["ended"] = json!(format!("{}<|eot_id|>", last.text));
    }
    if episode.turns.iter().all(EpisodeTurn::is_plain) {
        let render = |turn: &EpisodeTurn| format!("<|im_start|>{}\n{}<|im_end|>\n", turn.role, turn.text);
        values["rendered"] = json!(episode.turns.iter().map(render).collect::<String>());
    }
    serde_json::from_value(values).unwrap()
}
