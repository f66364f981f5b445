//! Tests that items contain the whole row, and that failures use the row's names.

use serde_json::json;

use super::*;

fn read(line: &serde_json::Value) -> Input {
    let line = line.to_string();
    let row = prompt::JsonRow::parse(line.as_bytes()).unwrap();
    prompt::Conversations::of(&row, &prompt::ColumnNames::default()).inputs.remove(0)
}

fn sent(line: serde_json::Value) -> Wire {
    items(read(&line)).next().unwrap().input.unwrap()
}

fn plain(role: &str, content: &str) -> v1::Message {
    v1::Message { role: role.to_owned(), content: content.to_owned(), ..v1::Message::default() }
}

#[test]
fn every_kind_of_line_has_its_item() {
    let turns = vec![plain("user", "a"), plain("assistant", "bc")];
    let line = json!({ "messages": [{ "role": "user", "content": "a", "name": null }, { "role": "assistant", "content": "bc" }] });
    let messages = |messages| v1::Messages { messages };
    assert_eq!(sent(line), Wire::Messages(messages(turns)));
    let group = v1::Group {
        prompt: Some(Prompt::Messages(messages(vec![plain("user", "a")]))),
        responses: vec!["b".to_owned(), String::new()],
    };
    assert_eq!(sent(json!({ "prompt": "a", "responses": ["b", ""] })), Wire::Group(group));
    assert_eq!(sent(json!({ "text": "a" })), Wire::Text("a".to_owned()));
    assert_eq!(sent(json!({ "input_ids": [1, 2] })), Wire::TokenIds(v1::TokenIds { ids: vec![1, 2] }));
}

#[test]
fn a_group_that_is_too_large_travels_in_parts() {
    let parts = |prompt: usize, responses: Vec<String>| {
        let (prompt, wanted) = (json!("p".repeat(prompt)), responses.clone());
        let items = items(read(&json!({ "prompt": prompt, "responses": responses })));
        let count = items.len();
        let groups = items.map(|item| match item.input {
            Some(Wire::Group(group)) => group,
            other => panic!("{other:?} is no group"),
        });
        let groups: Vec<_> = groups.collect();
        assert!(groups.iter().all(|group| group.prompt == groups[0].prompt));
        assert_eq!(groups.iter().flat_map(|group| group.responses.clone()).collect::<Vec<_>>(), wanted);
        assert_eq!(groups.len(), count);
        groups.iter().map(|group| group.responses.len()).collect::<Vec<_>>()
    };
    assert_eq!(parts(10_000, vec!["r".to_owned(); 100]), [100]);
    assert_eq!(parts(1, vec!["r".to_owned(); 2 * RESPONSES + 1]), [RESPONSES, RESPONSES, 1]);
    assert_eq!(parts(1, vec!["r".repeat(BYTES / 4); 7]), [3, 3, 1]);
    assert_eq!(parts(TEXT / 8, vec!["r".to_owned(); 3]), [1, 1, 1]);
    // responses that are too large for a common item
    assert_eq!(parts(1, vec!["r".repeat(BYTES); 2]), [1, 1]);
}

#[test]
fn extra_message_fields_are_forwarded_in_order() {
    let turn = json!({ "tool_calls": [{ "id": "1", "n": 1.50 }], "role": "assistant", "name": "Jane", "x": "" });
    let Wire::Messages(turns) = sent(json!({ "messages": [turn.clone()] })) else { panic!("messages are messages") };
    assert_eq!(turns.messages, [v1::Message { extra: turn.to_string(), ..v1::Message::default() }]);
}

#[test]
fn content_parts_are_forwarded_unchanged() {
    let turn =
        json!({ "role": "assistant", "content": [{ "type": "text", "text": "b" }, { "type": "text", "text": "c" }] });
    let Wire::Messages(turns) = sent(json!({ "messages": [turn.clone()] })) else { panic!("messages are messages") };
    assert_eq!(turns.messages, [v1::Message { extra: turn.to_string(), ..v1::Message::default() }]);
}

#[test]
fn failures_use_the_field_names_of_the_input_line() {
    let said = |status, path: &str, message: &str| {
        let (path, message, code) = (path.to_owned(), message.to_owned(), v1::ProblemCode::Unspecified);
        let failed = failure(ScoreFailure { status, code, path, message, tokens: 7 }, "make it longer");
        assert_eq!((failed.status, failed.tokens), (status, 7));
        failed.problem
    };
    use v1::Status::{Invalid, TooLong, Unavailable};
    assert_eq!(said(Invalid, "", "text is empty"), "text is empty");
    assert_eq!(said(TooLong, "responses[12]", "9 tokens"), "9 tokens (make it longer)");
    assert_eq!(said(Invalid, "token_ids[3]", "9 is outside"), "input_ids[3]: 9 is outside");
    assert_eq!(said(Invalid, "token_ids", "the list is empty"), "input_ids is empty");
    assert_eq!(said(Invalid, "messages[0].role", "unknown role"), "messages[0].role: unknown role");
    assert_eq!(said(Unavailable, "", "the replica is gone"), "the replica is gone");
}
