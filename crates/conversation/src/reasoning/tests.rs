//! Tests which parts of a conversation count as reasoning.

use serde_json::json;

use super::*;

#[test]
fn blocks_are_removed_even_if_a_tag_is_missing() {
    for (text, answer) in [
        (" no tags\n", " no tags\n"),
        ("\n<think>\nhm\n</think>\n\n4 ", "4 "),
        ("hm\n</think>\n\n4", "4"),
        ("hm</think>no</think>4", "4"),
        ("<think>hm, and", ""),
        ("4<think>or", "4"),
        ("<think>a</think>It<think>b<think>c</think> is 4", "It is 4"),
    ] {
        assert_eq!(drop_from_text(text), answer, "{text:?}");
    }
}

#[test]
fn only_the_assistant_loses_its_reasoning() {
    let conversation = |messages| Input::messages(Message::list_from_json("messages", messages).unwrap());
    let user = json!({"role": "user", "content": "Use <think> and </think>."});
    let with_reasoning = conversation(json!([
        user,
        {"role": "assistant", "content": [{"type": "text", "text": "<think>a</think>3"}]},
        {"role": "assistant", "tool_calls": [1], "thinking": "b"},
        {"role": "assistant", "content": "4", "reasoning_content": "c", "reasoning": "c"},
    ]));
    let without = conversation(json!([
        user,
        {"role": "assistant", "content": "3"},
        {"role": "assistant", "tool_calls": [1]},
        {"role": "assistant", "content": "4"},
    ]));
    assert_eq!(drop_reasoning(&with_reasoning), Ok(without));
}

#[test]
fn a_rendered_text_with_reasoning_is_refused() {
    let empty_block = Input::text(format!("assistant\n{EMPTY_REASONING}4"));
    assert_eq!(drop_reasoning(&empty_block), Ok(empty_block));
    assert_eq!(drop_reasoning(&Input::text("<think>a".to_owned())), Err(ItemErrorKind::RenderedReasoning.into()));
}

#[test]
fn the_reasoning_of_every_known_template_is_dropped() {
    for [open, close] in REASONING_TAGS.into_iter().chain([ANALYSIS_TAGS]) {
        assert_eq!(drop_from_text(&format!("{open}a{close}b")), "b");
    }
}
