//! Tests valid and invalid input from clients.

use serde_json::json;

use super::*;

fn message(value: Value) -> Result<Vec<Message>, ItemError> {
    Message::list_from_json("messages", json!([{"role": "user", "content": "x"}, value]))
}

#[test]
fn only_the_five_known_roles_are_accepted() {
    for role in Role::ALL {
        assert_eq!(message(json!({"role": role.as_str(), "content": "x"})).unwrap()[1].role(), role);
    }
    let wrong = message(json!({"role": "bot", "content": "x"})).unwrap_err();
    assert!(matches!(wrong.fault, ItemErrorKind::UnknownRole(_)));
    let known = "system, developer, user, assistant, tool";
    assert_eq!(wrong.to_string(), format!("messages[1].role: unknown role \"bot\", expected one of {known}"));
}

#[test]
fn content_is_text() {
    let text = |content: Value| message(json!({"role": "user", "content": content})).map(|list| list[1].clone());
    let parts = json!([{"type": "text", "text": "a"}, {"type": "text", "text": "b"}]);
    let turn = text(parts.clone()).unwrap();
    assert_eq!(
        (turn.fields(), turn.parts()),
        (Message::new(Role::User, "ab").fields(), parts.as_array().map(Vec::as_slice))
    );
    let check = |content: Value, wanted: &str| {
        let error = text(content).unwrap_err();
        assert!(matches!(error.fault, ItemErrorKind::NotText(_)));
        assert_eq!(error.to_string(), wanted);
    };
    check(Value::Null, "messages[1].content: content must be text, found nothing");
    check(json!(3.5), "messages[1].content: content must be text, found the number 3.5");
    check(json!({"text": "a"}), "messages[1].content: content must be text, found an object");
    check(json!([]), "messages[1].content: content must be text, found an empty list");
    let image = json!([{"type": "text", "text": "a"}, {"type": "image_url", "image_url": {"url": "x"}}]);
    check(image, "messages[1].content[1]: content must be text, found a part of type \"image_url\"");
    check(json!(["a"]), "messages[1].content[0]: content must be text, found a string");
    assert!(message(json!({"role": "user"})).is_err());
}

#[test]
fn content_may_be_missing_beside_tool_calls_only() {
    let calls = json!([{"type": "function", "function": {"name": "f", "arguments": {}}}]);
    let list = message(json!({"role": "assistant", "content": null, "tool_calls": calls, "name": null})).unwrap();
    assert_eq!(list[1].fields().keys().collect::<Vec<_>>(), ["role", "tool_calls"]);
    assert!(message(json!({"role": "assistant", "content": null, "tool_calls": []})).is_err());
}
