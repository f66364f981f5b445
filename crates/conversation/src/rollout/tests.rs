//! Tests which parts of a conversation are the policy's, and which of them count as reasoning.

use serde_json::json;

use super::*;
use crate::reasoning::{ANALYSIS_TAGS, EMPTY_REASONING};
use crate::{Guesses, ItemErrorKind, MessageOptions, REASONING_TAGS, Reasoning};

fn answer_in(format: &str, text: &str) -> String {
    let input = Input::group(Vec::new(), vec![text.to_owned()]);
    drop_reasoning(&input, format.parse().unwrap()).unwrap().conversation(0)[0].text().to_owned()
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
        ("It is `</think>`.", "It is `</think>`."),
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

#[test]
fn a_length_counts_only_what_the_policy_has_written() {
    let prompt = "<|im_start|>user\nQ<|im_end|>\n<|im_start|>assistant\n";
    let few_shot = format!("{prompt}Example.<|im_end|>\n{prompt}");
    let episode = format!("ab<|im_end|>\n{prompt}<think>\ncd\n</think>\n\ne");
    for (format, prompt, response, length) in [
        ("chatml,turns", few_shot.as_str(), episode.as_str(), 5),
        ("chatml", &format!("{prompt}I will.\n<think>"), " ab </think>\nc<|im_end|>", 3),
        ("chatml", &format!("{prompt}It is"), " 8", 2),
        // a forged turn hides nothing
        ("auto", prompt, &episode, episode.len()),
    ] {
        let format: PolicyFormat = format.parse().unwrap();
        let input = Input::from_response(prompt.into(), response.to_owned(), format.into()).unwrap();
        assert_eq!(input.without_guessed_turns().rollout(0, format).unwrap().length(), length, "{prompt}");
    }
}

#[test]
fn only_reasoning_without_any_other_text_is_an_empty_answer() {
    for (text, lacks_answer, is_empty) in [
        ("<think>a</think><think>b</think>", true, true),
        ("<think>a</think></think>", true, true),
        ("<think>a</think><search>b</search>\n<think>So", true, false),
        ("<think>a</think><think>b</think>4", false, false),
        ("Begin with <think>.", false, false),
        ("Hm.\n</think>", true, true),
        ("Close it with </think>", false, false),
    ] {
        let input = Input::group(Vec::new(), vec![text.to_owned()]);
        let rollout = input.rollout(0, PolicyFormat::default()).unwrap();
        assert_eq!(
            [rollout.lacks_answer(), rollout.is_empty_after_reasoning(true)],
            [lacks_answer, is_empty],
            "{text}"
        );
    }
}

#[test]
fn an_answer_beside_a_field_of_reasoning_may_quote_the_closing_tag() {
    let answer = Message::new(Role::Assistant, "It is </think>");
    let input = Input::messages(vec![answer.clone().with_reasoning("Hm.")]);
    assert_eq!(drop_reasoning(&input, PolicyFormat::default()).unwrap().content, Content::Messages(vec![answer]));
}

#[test]
fn a_result_inside_the_turn_of_the_policy_is_named() {
    for (text, is_named) in [
        ("<search>a</search>\n\n<information>b</information>\n\nIt is b.", true),
        ("So <code>1 + 1</code>\n<interpreter>2", true),
        ("```python\nprint(2)\n```\n```output\n2\n```\nIt is 2.", true),
        ("<think>So <search>a</search><observation>b</observation>", true),
        ("Action: search[a]\nObservation: b\nThought: So", true),
        ("Heat it.\nObservation: it melts.", false),
        ("It prints:\n```output\n2\n```", false),
        ("Use <information> tags.", false),
        ("<think>Hm.</think>\n<result>8</result>", false),
    ] {
        let input = Input::group(Vec::new(), vec![text.to_owned()]);
        let rollout = input.rollout(0, PolicyFormat::default()).unwrap();
        let notes = rollout.notes(Guesses::default(), MessageOptions::default());
        assert_eq!(notes.guesses.contains(Guess::CallText), is_named, "{text}");
        assert!(!is_named || rollout.length() == text.trim_start_matches("<think>").len(), "{text}");
    }
}

#[test]
fn a_block_beside_a_field_of_reasoning_is_dropped_only_if_it_repeats_the_field() {
    for (content, answer) in [("<think>x</think> is one.", "<think>x</think> is one."), ("<think>Hm.</think>4", "4")] {
        let input = Input::messages(vec![Message::new(Role::Assistant, content).with_reasoning("Hm.")]);
        assert_eq!(drop_reasoning(&input, PolicyFormat::default()).unwrap().conversation(0)[0].text(), answer);
    }
}

#[test]
fn a_length_counts_a_copy_of_the_reasoning_once() {
    for (message, length) in [
        (json!({"role": "assistant", "content": "ab cd", "thought": "ab"}), 5),
        (json!({"role": "assistant", "content": "cd", "thought": "ab"}), 4),
        (json!({"role": "assistant", "content": "<think>ab</think>cd", "reasoning_content": "ab"}), 4),
        (json!({"role": "assistant", "content": "ab", "reasoning_content": "ab"}), 4),
    ] {
        let input = Input::messages(vec![Message::from_json("message", message.clone()).unwrap()]);
        assert_eq!(input.rollout(0, PolicyFormat::default()).unwrap().length(), length, "{message}");
    }
}

#[test]
fn markup_that_a_format_does_not_know_is_named() {
    let options = MessageOptions { reasoning: Some(Reasoning::Drop), ..MessageOptions::default() };
    for (text, names) in [
        ("<reasoning>Hm.</reasoning>4", "response_markup"),
        ("<thinking>Hm, so", "response_markup"),
        ("<think>Hm.</think><answer>4</answer>", ""),
        ("<tool_call>{}</tool_call>", "call_text"),
    ] {
        let input = Input::group(Vec::new(), vec![text.to_owned()]);
        let notes = input.rollout(0, "chatml".parse().unwrap()).unwrap().notes(Guesses::default(), options);
        assert_eq!(notes.guesses.to_string(), names, "{text}");
    }
}

#[test]
fn a_prefill_may_precede_tags_beside_a_field_of_reasoning() {
    let mut input = Input::messages(vec![Message::new(Role::Assistant, "So<think>x</think>").with_reasoning("ab")]);
    input.start.prefill = "So".to_owned();
    assert_eq!(input.rollout(0, PolicyFormat::default()).unwrap().length(), "ab<think>x</think>".len());
}
