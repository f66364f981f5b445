//! Tests valid and invalid input from clients.

use serde_json::json;

use super::*;

fn parse_after_user(value: Value) -> Result<Vec<Message>, ItemError> {
    Message::list_from_json("messages", json!([{"role": "user", "content": "x"}, value]))
}

#[test]
fn only_the_five_known_roles_are_accepted() {
    for role in Role::ALL {
        assert_eq!(parse_after_user(json!({"role": role.as_str(), "content": "x"})).unwrap()[1].role(), role);
    }

    let error = parse_after_user(json!({"role": "bot", "content": "x"})).unwrap_err();
    assert!(matches!(error.kind, ItemErrorKind::UnknownRole(_)));
    let role_names = "system, developer, user, assistant, tool";
    assert_eq!(error.to_string(), format!("messages[1].role: unknown role \"bot\", expected one of {role_names}"));
}

#[test]
fn content_is_text() {
    let text =
        |content: Value| parse_after_user(json!({"role": "user", "content": content})).map(|list| list[1].clone());
    let parts = json!([{"type": "text", "text": "a"}, {"type": "text", "text": "b"}]);
    let parsed = text(parts.clone()).unwrap();
    assert_eq!(
        (parsed.fields(), parsed.parts()),
        (Message::new(Role::User, "ab").fields(), parts.as_array().map(Vec::as_slice))
    );

    let check = |content: Value, expected: &str| {
        let error = text(content).unwrap_err();
        assert!(matches!(error.kind, ItemErrorKind::NotText(_)));
        assert_eq!(error.to_string(), expected);
    };

    check(Value::Null, "messages[1].content: content must be text, found nothing");
    check(json!(3.5), "messages[1].content: content must be text, found the number 3.5");
    check(json!({"text": "a"}), "messages[1].content: content must be text, found an object");
    check(json!([]), "messages[1].content: content must be text, found an empty list");
    let image = json!([{"type": "text", "text": "a"}, {"type": "image_url", "image_url": {"url": "x"}}]);
    check(image, "messages[1].content[1]: content must be text, found a part of type \"image_url\"");
    check(json!(["a"]), "messages[1].content[0]: content must be text, found a string");
    assert!(parse_after_user(json!({"role": "user"})).is_err());
}

#[test]
fn missing_content_of_the_assistant_is_empty_unless_an_unknown_field_may_hold_it() {
    let calls = json!([{"type": "function", "function": {"name": "f", "arguments": {}}}]);
    let list =
        parse_after_user(json!({"role": "assistant", "content": null, "tool_calls": calls, "name": null})).unwrap();
    assert_eq!(list[1].fields().keys().collect::<Vec<_>>(), ["role", "tool_calls", "content"]);
    assert!(parse_after_user(json!({"role": "assistant", "content": null, "tool_calls": [], "text": "a"})).is_err());
}
