//! Tests the names of unread parts, with templates that leave out texts by role, position, field and content.

use conversation::{MessageOptions, Reasoning, SystemMessage, TemplateVariables, UnreadAction};
use serde_json::{Value, json};

use super::*;
use crate::Sources;

const CONTENT: &str = "{{ m.content }}";

/// Returns an encoder whose template writes `body` for each message `m`.
fn encoder(body: &str) -> Encoder {
    let template = ["{% for m in messages %}{{ m.role }}: ", body, " {% endfor %}"].concat();
    let tokenizer = include_bytes!("../../../tests-data/qwen.json").to_vec();
    Encoder::new(&Sources { tokenizer, chat_template: Some(template.into()), ..Sources::default() }).unwrap()
}

fn conversation(messages: Value) -> Input {
    Input::messages(Message::list_from_json("messages", messages).unwrap())
}

/// Parses `role:content` pairs with spaces between them.
fn turns(text: &str) -> Input {
    let turns = text.split(' ').map(|turn| turn.split_once(':').unwrap());
    conversation(turns.map(|(role, content)| json!({"role": role, "content": content})).collect())
}

/// Returns an episode in which all texts are the same, so that a search finds each of them.
fn episode() -> Input {
    let call = json!({"id": "c", "type": "function", "function": {"name": "a", "arguments": {"a": 1}}});
    conversation(json!([
        {"role": "system", "content": "a"},
        {"role": "user", "content": "a"},
        {"role": "assistant", "content": "a", "reasoning_content": "a", "tool_calls": [call]},
        {"role": "tool", "content": "a", "tool_call_id": "c", "name": "a"},
        {"role": "assistant", "content": "a", "reasoning_content": "a", "reasoning": "a", "loss": 1},
    ]))
}

/// Returns the unread parts or the error of each conversation, with semicolons between them.
fn unread_with(body: &str, input: &Input, messages: MessageOptions) -> String {
    let describe = |item: Result<Encoded, ItemError>| match item {
        Ok(encoded) => encoded.unread.to_string(),
        Err(error) => error.to_string(),
    };
    let items = encoder(body).encode(input, &Options { messages, ..Options::default() }).items;
    items.into_iter().map(describe).collect::<Vec<_>>().join("; ")
}

fn unread(body: &str, input: &Input) -> String {
    unread_with(body, input, MessageOptions::default())
}

#[test]
fn the_parts_of_an_episode_are_named_exactly() {
    for (body, expected) in [
        ("{{ m | tojson | upper }}", ""),
        (CONTENT, "reasoning, earlier_reasoning, tool_calls"),
        ("{{ m.content }}{{ m.tool_calls }}{{ m.thinking if loop.last }}", "earlier_reasoning"),
        ("{{ m.thinking }}{{ m.tool_calls or m.content }}", "text_beside_tool_calls"),
        ("{{ m.thinking }}{{ m.content }}{{ m.tool_calls[0].function.name if m.tool_calls }}", "tool_calls"),
        ("{{ m if m.role in ['user', 'assistant'] }}", "system, tool_results"),
    ] {
        assert_eq!(unread(body, &episode()), expected, "{body}");
    }
}

#[test]
fn plain_conversations_are_checked_beyond_the_samples() {
    let long = (0..6).map(|turn| format!("user:q{turn} assistant:r{turn}")).collect::<Vec<_>>().join(" ");
    let late_system = "{{ m.content if loop.first or m.role != 'system' }}";
    for (body, text, expected) in [
        ("{{ m.content if loop.revindex <= 10 }}", long.as_str(), "other_turns"),
        ("{{ m.content if loop.revindex <= 2 }}", "user:s assistant:s user:s assistant:s", "other_turns"),
        ("{{ m.content if m.role != 'system' }}", "system:s user:s assistant:s", "system"),
        (late_system, "user:s system:s assistant:s", "system"),
        (late_system, "system:s user: assistant:", "no_answer"),
        ("{{ m.content[:60] }}", &format!("user:a assistant:{}", "é".repeat(61)), "response"),
        ("{{ m.content[:60] }}", &format!("user:a assistant:{}", "é".repeat(60)), ""),
        ("{{ m.content | trim | tojson }}", "user:\"é\"\n assistant:[A]", ""),
    ] {
        assert_eq!(unread(body, &turns(text)), expected, "{body} {text}");
    }
}

#[test]
fn each_response_of_a_group_has_its_own_parts() {
    let responses = ["a", "<think>a</think>a", "a</think>a", "<think>\n\n</think>a", "<think>a", "a<think></think>"];
    let input = Input::group(vec![Message::new(Role::User, "a")], responses.map(Into::into).into());

    assert_eq!(
        unread("{{ m.content.split('</think>')[-1] }}", &input),
        "; reasoning; reasoning; ; no_answer; response"
    );
}

#[test]
fn text_between_unknown_tags_is_checked_too() {
    let body = "{% for piece in m.content.split('</x>') %}{{ piece.split('<x>')[0] }}{% endfor %}";
    assert_eq!(unread(body, &turns("user:a assistant:a<x>a</x>a")), "response");
    assert_eq!(unread(body, &turns("user:a assistant:a<x></x>a")), "");
}

#[test]
fn a_conversation_that_loses_its_prompt_or_its_response_is_refused() {
    for (roles, lost) in [("[]", "prompt and the response"), ("['user']", "response"), ("['assistant']", "prompt")] {
        let body = format!("{{{{ m.content if m.role in {roles} }}}}");
        let error = format!("the chat template leaves out the {lost},");

        assert!(encoder(&body).warnings().concat().contains(&error), "{body}");
        assert!(unread(&body, &turns("user:s assistant:s")).starts_with(&error), "{body}");
        assert!(unread(&body, &turns("user:<b>s assistant:<b>s")).starts_with(&error), "{body}");
        assert_eq!(unread(&body, &Input::text("s".to_owned())), "");
    }

    let first_two = "{{ m.content if loop.index <= 2 }}";
    assert_eq!(unread(first_two, &turns("user:s assistant:s")), "");
    assert!(unread(first_two, &turns("system:s user:s assistant:s")).contains("leaves out the response"));
}

#[test]
fn a_template_that_refuses_markers_is_searched_for_the_texts() {
    let body = "{{ m.content if m.content in ['yes', 'no'] else raise_exception('yes or no') }}";
    let response = json!({"role": "assistant", "content": "no", "reasoning": "unsure"});

    assert_eq!(unread(body, &conversation(json!([{"role": "user", "content": "yes"}, response]))), "reasoning");
}

#[test]
fn tools_without_their_descriptions_are_named() {
    let row = json!({"tools": [{"type": "function", "function": {"name": "add", "description": "Adds."}}]});
    let variables = TemplateVariables::from_fields(|name| Ok(row[name].clone())).unwrap();
    let input = turns("user:a assistant:b").with_variables(variables);

    assert_eq!(unread("{{ tools }}{{ m.content }}", &input), "");
    assert_eq!(unread("{{ tools[0].function.name }}{{ m.content }}", &input), "tools");
}

#[test]
fn the_option_refuses_only_what_was_not_asked_for() {
    let body = "{{ m.content if m.role != 'system' }}{{ m.tool_calls }}";
    let refusing = MessageOptions { unread: Some(UnreadAction::Refuse), ..MessageOptions::default() };
    let error = unread_with(body, &episode(), refusing);
    assert!(error.contains("does not reach the model (system, reasoning, earlier_reasoning)"), "{error}");

    for (choice, start) in [(SystemMessage::Drop, "system:  user: a "), (SystemMessage::Join, "user: a\n\na ")] {
        let messages = MessageOptions { system_message: Some(choice), reasoning: Some(Reasoning::Drop), ..refusing };
        assert_eq!(unread_with(body, &episode(), messages), "");

        let text = encoder(body).render(&episode(), &Options { messages, ..Options::default() }).remove(0).unwrap();
        assert!(text.starts_with(start), "{text}");
    }
}

#[test]
fn text_in_unknown_fields_is_read_or_named() {
    for (name, value, expected) in [
        ("context", json!("A \"text\"."), "other_fields"),
        ("hint", json!("word"), "other_fields"),
        ("files", json!([{"text": "4"}]), "other_fields"),
        ("raw", json!("The question"), ""),
        ("extra", json!({"turn_id": "T1", "weight": 2, "note": ""}), ""),
        ("timestamp", json!("12:00"), ""),
    ] {
        let user = json!({"role": "user", "content": "The question", name: value});
        let input = conversation(json!([user, {"role": "assistant", "content": "a"}]));
        assert_eq!(unread(CONTENT, &input), expected, "{name}");
        assert_eq!(unread("{{ m | tojson }}", &input), "", "{name}");
        assert_eq!(unread("{{ m if m.hint is not defined or m.hint == 'word' }}", &input), "", "{name}");
    }

    let call = json!({"role": "tool_call", "content": r#"{"name": "f"}"#, "plan": "A text."});
    let input = conversation(json!([{"role": "user", "content": "a"}, call]));
    assert_eq!(unread("{{ m.content }}{{ m.tool_calls }}", &input), "other_fields");
}
