//! Tests the formats of pairs and groups, and rows that are refused.

use serde_json::json;

use super::*;
use crate::JsonRow;

fn of(row: Value) -> Result<Comparison, String> {
    Comparison::of(&JsonRow::parse(row.to_string().as_bytes()).unwrap(), &Columns::default())
}

fn turn(role: &str, content: &str) -> Value {
    json!({ "role": role, "content": content })
}

#[test]
fn a_pair_is_the_same_in_all_forms() {
    let (ask, right, wrong) = (turn("user", "2 + 2?"), turn("assistant", "4"), turn("assistant", "5"));
    let pair = of(json!({"prompt": "2 + 2?", "chosen": "4", "rejected": "5"})).unwrap();
    assert_eq!((pair.prompt.len(), pair.responses.len(), pair.chosen), (1, 2, 1));
    assert_eq!(pair.conversation(1), [Message::new(Role::User, "2 + 2?"), Message::new(Role::Assistant, "5")]);
    for other in [
        json!({"prompt": [ask], "chosen": "4", "rejected": "5"}),
        json!({"prompt": [ask], "chosen": [right], "rejected": [wrong]}),
        json!({"prompt": "2 + 2?", "chosen": [ask, right], "rejected": [ask, wrong]}),
        json!({"chosen": [ask, right], "rejected": [ask, wrong]}),
        json!({"prompt": null, "chosen": [[ask, right]], "rejected": [[ask, wrong]]}),
    ] {
        assert_eq!(of(other.clone()).as_ref(), Ok(&pair), "{other}");
    }
}

#[test]
fn several_responses_keep_their_order() {
    let group = of(json!({"prompt": "2 + 2?", "chosen": ["4"], "rejected": ["5", "6", ""]})).unwrap();
    assert_eq!((group.responses.len(), group.chosen, group.doubt()), (4, 1, Some("a response is empty")));
    assert_eq!(group.responses[2], [Message::new(Role::Assistant, "6")]);
}

#[test]
fn invalid_comparisons_are_refused_with_a_reason() {
    let (ask, right) = (turn("user", "2 + 2?"), turn("assistant", "4"));
    for (row, problem) in [
        (json!({"prompt": "a", "chosen": "4"}), "no column rejected, it has prompt, chosen"),
        (json!({"chosen": "4", "rejected": "5"}), "chosen is text, but the row has no prompt"),
        (json!({"prompt": "a", "chosen": [], "rejected": "5"}), "chosen is an empty list"),
        (json!({"chosen": [ask], "rejected": [ask]}), "chosen does not end with the assistant's turn"),
        (
            json!({"prompt": "3 + 3?", "chosen": [ask, right], "rejected": "5"}),
            "chosen is a conversation that does not contain the row's prompt",
        ),
        (
            json!({"chosen": [ask, right], "rejected": [turn("user", "3 + 3?"), right]}),
            "chosen and rejected answer different prompts",
        ),
    ] {
        assert_eq!(of(row.clone()).unwrap_err(), problem, "{row}");
    }
    assert!(of(json!({"prompt": 4, "chosen": "4", "rejected": "5"})).unwrap_err().starts_with("prompt"));
    assert!(of(json!({"prompt": "4", "chosen": 4, "rejected": "5"})).unwrap_err().starts_with("chosen"));
    assert_eq!(
        of(json!({"prompt": "a", "chosen": "4", "rejected": "4"})).unwrap().doubt(),
        Some("a right response is equal to a wrong one")
    );
}

#[test]
fn plain_text_responses_become_a_group_with_one_prompt() {
    let (ask, right) = (turn("user", "2 + 2?"), turn("assistant", "4"));
    let pair = of(json!({"prompt": "2 + 2?", "chosen": "4", "rejected": "5"})).unwrap();
    let responses = vec!["4".to_owned(), "5".to_owned()];
    assert_eq!(pair.inputs(), [Input::Group { prompt: pair.prompt.clone(), responses }]);
    // messages with more than text, and responses of several messages, become separate conversations
    let named = json!({"role": "assistant", "content": "5", "name": "b"});
    let several = [ask.clone(), right.clone(), turn("user", "sure?"), turn("assistant", "no")];
    for rejected in [json!([ask, named]), json!(several)] {
        let pair = of(json!({"chosen": [ask, right], "rejected": rejected})).unwrap();
        assert_eq!(pair.inputs(), [Input::Messages(pair.conversation(0)), Input::Messages(pair.conversation(1))]);
    }
}
