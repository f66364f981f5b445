//! Tests the formats of pairs and groups, and rows that are refused.

use serde_json::json;

use super::*;
use crate::{Conversations, JsonRow};

/// Reads a row, and forgets whether its prompt was a string.
fn read(row: Value) -> Result<Comparison, String> {
    let mut pair = Comparison::from_row(&JsonRow::parse(row.to_string().as_bytes()).unwrap(), &Columns::default())?;
    pair.readings.iter_mut().for_each(|reading| reading.start.has_plain_prompt = false);
    Ok(pair)
}

fn message(role: &str, content: &str) -> Value {
    json!({ "role": role, "content": content })
}

#[test]
fn a_pair_is_the_same_in_all_forms() {
    let question = message("user", "2 + 2?");
    let correct = message("assistant", "4");
    let incorrect = message("assistant", "5");

    let pair = read(json!({"prompt": "2 + 2?", "chosen": "4", "rejected": "5"})).unwrap();
    assert_eq!((pair.prompt.len(), pair.responses.len(), pair.chosen), (1, 2, 1));
    assert_eq!(pair.conversation(1), [Message::new(Role::User, "2 + 2?"), Message::new(Role::Assistant, "5")]);

    for other in [
        json!({"prompt": [question], "chosen": "4", "rejected": "5"}),
        json!({"prompt": [question], "chosen": [correct], "rejected": [incorrect]}),
        json!({"prompt": "2 + 2?", "chosen": [question, correct], "rejected": [question, incorrect]}),
        json!({"chosen": [question, correct], "rejected": [question, incorrect]}),
        json!({"chosen": [question, correct], "rejected": "5"}),
        json!({"chosen": "4", "rejected": [question, incorrect]}),
        json!({"chosen": [question, correct], "rejected": ["5"]}),
        json!({"prompt": null, "chosen": [[question, correct]], "rejected": [[question, incorrect]]}),
    ] {
        assert_eq!(read(other.clone()).as_ref(), Ok(&pair), "{other}");
    }
}

#[test]
fn another_answer_replaces_the_last_one_of_a_chat_unless_the_row_has_a_prompt() {
    let turns = [("user", "2 + 2?"), ("assistant", "4"), ("user", "And 3 + 3?"), ("assistant", "6")];
    let mut row = json!({"messages": turns.map(|(role, text)| message(role, text)), "rejected_response": "7"});
    let names = ColumnNames::from_iter([("chosen", "messages"), ("rejected", "rejected_response")]);
    let rejected_texts = |row: &Value| {
        let inputs = Conversations::from_row(&JsonRow::parse(row.to_string().as_bytes()).unwrap(), &names).inputs;
        let rejected = inputs.last().map(|input| input.conversation(input.conversation_count() - 1)).unwrap();
        Vec::from_iter(rejected.iter().map(|message| message.text().to_owned()))
    };

    assert_eq!(rejected_texts(&row), ["2 + 2?", "4", "And 3 + 3?", "7"]);
    row["prompt"] = "2 + 2?".into();
    assert_eq!(rejected_texts(&row), ["2 + 2?", "7"]);
}

#[test]
fn a_long_chat_is_not_copied_for_many_answers() {
    let chat = [message("user", &"2 + 2? ".repeat(10_000)), message("assistant", "4")];
    let problem = read(json!({"chosen": chat, "rejected": vec!["5"; 1_000]})).unwrap_err();
    assert!(problem.starts_with("1000 responses each need a copy of the prompt"), "{problem}");
}

#[test]
fn several_responses_keep_their_order() {
    let group = read(json!({"prompt": "2 + 2?", "chosen": ["4"], "rejected": ["5", "6", ""]})).unwrap();
    assert_eq!((group.responses.len(), group.chosen, group.defect()), (4, 1, Some("a response is empty")));
    assert_eq!(group.responses[2], [Message::new(Role::Assistant, "6")]);
}

#[test]
fn invalid_comparisons_are_refused_with_a_reason() {
    let question = message("user", "2 + 2?");
    let correct = message("assistant", "4");

    for (row, problem) in [
        (json!({"prompt": "a", "chosen": "4"}), "no column rejected, it has prompt, chosen"),
        (
            json!({"chosen": "4", "rejected": "5"}),
            "chosen is text, but the row has no prompt: rename its column to prompt, or use --column if the command has it",
        ),
        (
            json!({"chosen": [question, correct, message("tool", "4"), correct], "rejected": "5"}),
            "chosen has several turns after its last question, so it is unclear which of them rejected replaces: write \
             rejected as a whole conversation too",
        ),
        (
            json!({"messages": [question, correct], "rejected_response": "5"}),
            "no column chosen, it has messages, rejected_response: pass --column chosen=messages --column \
             rejected=rejected_response, or rename messages to chosen",
        ),
        (json!({"prompt": "a", "chosen": [], "rejected": "5"}), "chosen is an empty list"),
        (json!({"chosen": [question], "rejected": [question]}), "chosen does not end with the assistant's turn"),
        (
            json!({"prompt": "3 + 3?", "chosen": [question, correct], "rejected": "5"}),
            "chosen is a conversation that does not contain the row's prompt",
        ),
        (
            json!({"chosen": [question, correct], "rejected": [message("user", "3 + 3?"), correct]}),
            "chosen and rejected answer different prompts",
        ),
    ] {
        assert_eq!(read(row.clone()).unwrap_err(), problem, "{row}");
    }

    assert!(read(json!({"prompt": 4, "chosen": "4", "rejected": "5"})).unwrap_err().starts_with("prompt"));
    assert!(read(json!({"prompt": "4", "chosen": 4, "rejected": "5"})).unwrap_err().starts_with("chosen"));
    assert_eq!(
        read(json!({"prompt": "a", "chosen": "4", "rejected": "4"})).unwrap().defect(),
        Some("a right response is equal to a wrong one")
    );
}

#[test]
fn plain_text_responses_become_a_group_with_one_prompt() {
    let question = message("user", "2 + 2?");
    let correct = message("assistant", "4");
    let pair = read(json!({"prompt": "2 + 2?", "chosen": "4", "rejected": "5"})).unwrap();
    let responses = vec!["4".to_owned(), "5".to_owned()];
    assert_eq!(pair.inputs(), [Input::group(pair.prompt.clone(), responses)]);

    // messages with more than text, and responses of several messages, become separate conversations
    let named = json!({"role": "assistant", "content": "5", "name": "b"});
    let several = [question.clone(), correct.clone(), message("user", "sure?"), message("assistant", "no")];
    for rejected in [json!([question, named]), json!(several)] {
        let pair = read(json!({"chosen": [question, correct], "rejected": rejected})).unwrap();
        let contents = Vec::from_iter(pair.inputs().into_iter().map(|input| input.content));
        assert_eq!(contents, [0, 1].map(|index| Content::Messages(pair.conversation(index))));
    }
}
