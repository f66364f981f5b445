//! Tests that a process reward model reads the text after the last step token.

use serde_json::{Value, json};

use crate::support::assay::{jsonl, score};
use crate::support::heads::with_head;

const QUESTION: &str = "Six boxes hold five eggs each. Two break. How many are left?";
const ENDED: &str = "Six boxes hold 30.<extra_0>So 28 are left.<extra_0>";

fn messages(response: &str) -> Value {
    json!({"messages": [{"role": "user", "content": QUESTION}, {"role": "assistant", "content": response}]})
}

#[test]
fn text_after_the_last_step_token_is_a_step() {
    let model = with_head("process", false);
    let open = ENDED.strip_suffix("<extra_0>").unwrap();
    let same = [ENDED, open, &format!("{ENDED}\n"), &format!("{ENDED}<|im_end|>")];
    let group = json!({"prompt": QUESTION, "responses": same});

    let scored = score(model.path(), &[], jsonl(same.map(messages).into_iter().chain([group])));
    let scores = scored.all_scores();
    assert_eq!(scores, [scores[0]; 8]);
    assert_eq!(scored.lines[1]["steps"], scored.lines[0]["steps"]);
}

#[test]
fn a_step_token_in_the_prompt_does_not_give_all_responses_one_score() {
    let model = with_head("process", false);
    let row =
        json!({"prompt": "End each step with <extra_0>. What is 12 - 4?", "responses": ["8.", "16.", "8.<extra_0>"]});

    let scores = score(model.path(), &[], jsonl([row])).all_scores();
    assert!(scores[0] != scores[1] && scores[0] == scores[2], "{scores:?}");
}

#[test]
fn a_text_and_a_conversation_without_steps_stay() {
    let model = with_head("process", false);
    let rows = [json!({"text": "a<extra_0>"}), json!({"text": "a<extra_0>b"}), messages("So 28 are left.")];

    let scores = score(model.path(), &[], jsonl(rows)).scores();
    assert!(scores[0].is_some() && scores[0] == scores[1] && scores[2].is_none(), "{scores:?}");
}
