//! Tests that items contain the whole row, and that failures use the row's names.

use proto::v1::Status::{Invalid, TooLong, Unavailable};
use serde_json::json;

use super::*;

fn first_input(row: &Value) -> Input {
    let text = row.to_string();
    let row = conversation::JsonRow::parse(text.as_bytes()).unwrap();
    conversation::Conversations::from_row(&row, &conversation::ColumnNames::default()).inputs.remove(0)
}

fn first_item(row: Value) -> WireInput {
    to_items(first_input(&row)).next().unwrap().input.unwrap()
}

fn plain_message(role: &str, content: &str) -> v1::Message {
    v1::Message { role: role.to_owned(), content: content.to_owned(), ..v1::Message::default() }
}

/// Converts a group, checks that its parts add up to it, and returns the number of responses in each part.
fn part_sizes(prompt_bytes: usize, responses: Vec<String>) -> Vec<usize> {
    let items = to_items(first_input(&json!({ "prompt": "p".repeat(prompt_bytes), "responses": responses })));
    let announced_count = items.len();
    let groups = items.map(|item| match item.input {
        Some(WireInput::Group(group)) => group,
        other => panic!("{other:?} is no group"),
    });
    let groups: Vec<_> = groups.collect();

    assert_eq!(groups.len(), announced_count);
    assert!(groups.iter().all(|group| group.prompt == groups[0].prompt));
    assert_eq!(groups.iter().flat_map(|group| group.responses.clone()).collect::<Vec<_>>(), responses);
    groups.iter().map(|group| group.responses.len()).collect()
}

/// Asserts that a message reaches the gateway as JSON, unchanged.
fn assert_sent_as_json(message: Value) {
    let expected = v1::Message { extra: message.to_string(), ..v1::Message::default() };
    let item = first_item(json!({ "messages": [message] }));
    assert_eq!(item, WireInput::Messages(v1::Messages { messages: vec![expected] }));
}

#[test]
fn every_kind_of_line_has_its_item() {
    let row = json!({ "messages": [{ "role": "user", "content": "a", "name": null }, { "role": "assistant", "content": "bc" }] });
    let messages = vec![plain_message("user", "a"), plain_message("assistant", "bc")];
    assert_eq!(first_item(row), WireInput::Messages(v1::Messages { messages }));

    let group = v1::Group {
        prompt: Some(Prompt::Messages(v1::Messages { messages: vec![plain_message("user", "a")] })),
        responses: vec!["b".to_owned(), String::new()],
    };
    assert_eq!(first_item(json!({ "prompt": "a", "responses": ["b", ""] })), WireInput::Group(group));

    assert_eq!(first_item(json!({ "text": "a" })), WireInput::Text("a".to_owned()));
    assert_eq!(first_item(json!({ "input_ids": [1, 2] })), WireInput::TokenIds(v1::TokenIds { ids: vec![1, 2] }));
}

#[test]
fn a_group_that_is_too_large_travels_in_parts() {
    assert_eq!(part_sizes(10_000, vec!["r".to_owned(); 100]), [100]);
    assert_eq!(part_sizes(1, vec!["r".to_owned(); 2 * MAX_RESPONSES + 1]), [MAX_RESPONSES, MAX_RESPONSES, 1]);
    assert_eq!(part_sizes(1, vec!["r".repeat(MAX_ENCODED_BYTES / 4); 7]), [3, 3, 1]);
    assert_eq!(part_sizes(MAX_EXPANDED_BYTES / 8, vec!["r".to_owned(); 3]), [1, 1, 1]);
    // responses that are too large for a common item
    assert_eq!(part_sizes(1, vec!["r".repeat(MAX_ENCODED_BYTES); 2]), [1, 1]);
}

#[test]
fn extra_message_fields_are_forwarded_in_order() {
    assert_sent_as_json(
        json!({ "tool_calls": [{ "id": "1", "n": 1.50 }], "role": "assistant", "name": "Jane", "content": "", "x": "" }),
    );
}

#[test]
fn content_parts_are_forwarded_unchanged() {
    let parts = json!([{ "type": "text", "text": "b" }, { "type": "text", "text": "c" }]);
    assert_sent_as_json(json!({ "role": "assistant", "content": parts }));
}

#[test]
fn failures_use_the_field_names_of_the_input_line() {
    let problem = |status, path: &str, message: &str| {
        let code = v1::ProblemCode::Unspecified;
        let failure = ScoreFailure {
            substitute: None,
            substitute_reason: None,
            guesses: Vec::new(),
            status,
            code,
            path: path.to_owned(),
            message: message.to_owned(),
            tokens: 7,
            criteria: Vec::new(),
            part_scores: Vec::new(),
            generated_tokens: 0,
            critiques: Vec::new(),
        };
        let failure = to_row_failure(failure, "make it longer");
        assert_eq!((failure.status, failure.tokens), (status, 7));
        failure.message
    };

    assert_eq!(problem(Invalid, "", "text is empty"), "text is empty");
    assert_eq!(problem(TooLong, "responses[12]", "9 tokens"), "9 tokens (make it longer)");
    assert_eq!(problem(Invalid, "token_ids[3]", "9 is outside"), "input_ids[3]: 9 is outside");
    assert_eq!(problem(Invalid, "token_ids", "the list is empty"), "input_ids is empty");
    assert_eq!(problem(Invalid, "messages[0].role", "unknown role"), "messages[0].role: unknown role");
    assert_eq!(problem(Unavailable, "", "the replica is gone"), "the replica is gone");
}
