//! Tests which parts of a conversation count as reasoning.

use serde_json::json;

use super::*;

fn answer_in(format: &str, text: &str) -> String {
    let mut text = text.to_owned();
    drop_from_text(&mut text, format.parse().unwrap());
    text
}

#[test]
fn a_format_has_only_its_own_tags() {
    assert_eq!(answer_in("mistral", "[THINK]a[/THINK]b"), "b");
    assert_eq!(answer_in("chatml", "a[/THINK]b"), "a[/THINK]b");
}

#[test]
fn only_a_leading_block_is_removed_even_if_a_tag_is_missing() {
    for (text, answer) in [
        (" no tags\n", " no tags\n"),
        ("\n<think>\nhm\n</think>\n\n4 ", "4 "),
        ("hm\n</think>\n\n4", "4"),
        ("hm</think>no</think>4", "no</think>4"),
        ("<think>hm, and", ""),
        ("4<think>or", "4<think>or"),
        ("<think>a</think>It<think>b<think>c</think> is 4", "It<think>b<think>c</think> is 4"),
    ] {
        assert_eq!(answer_in("auto", text), answer, "{text:?}");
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
    assert_eq!(drop_reasoning(&with_reasoning, PolicyFormat::default()).unwrap().content, without.content);
}

#[test]
fn a_rendered_text_with_reasoning_is_refused() {
    let empty_block = Input::text(format!("assistant\n{EMPTY_REASONING}4"));
    assert_eq!(drop_reasoning(&empty_block, PolicyFormat::default()), Ok(empty_block));
    assert_eq!(
        drop_reasoning(&Input::text("<think>a".to_owned()), PolicyFormat::default()),
        Err(ItemErrorKind::RenderedReasoning.into())
    );
}

#[test]
fn the_reasoning_of_every_known_template_is_dropped() {
    for [open, close] in REASONING_TAGS.into_iter().chain([ANALYSIS_TAGS]) {
        assert_eq!(answer_in("auto", &format!("{open}a{close}b")), "b");
    }
}
