//! Tests the text that a reward model reads of a rollout that its template cannot show.

use serde_json::{Value, json};
use tests::golden;

use crate::support::http::post;
use crate::support::workdir::Workdir;

const CALL: &str = "<tool_call>\n{\"name\": \"add\", \"arguments\": {\"a\": [1, \"é\"]}}\n</tool_call>";
const RESULT: &str = "<tool_response>\nt\n</tool_response>";

/// Returns a row with a message for each letter: system, user, assistant, tool, one call, parallel calls, or the user's call.
fn row(letters: &str) -> Value {
    let call = json!({"function": {"name": "add", "arguments": r#"{"a":[1,"é"]}"#}});
    let messages = letters.chars().map(|letter| match letter {
        's' => json!({"role": "system", "content": "s"}),
        'u' => json!({"role": "user", "content": "u"}),
        'a' => json!({"role": "assistant", "content": "a"}),
        't' => json!({"role": "tool", "content": "t"}),
        'c' => json!({"role": "assistant", "tool_calls": [call]}),
        'p' => json!({"role": "assistant", "content": "a", "tool_calls": [call, call]}),
        _ => json!({"role": "user", "tool_calls": [call]}),
    });
    json!({"messages": Vec::from_iter(messages)})
}

/// Returns what a server with these flags reads of each row.
fn tokenize(work: &Workdir, flags: &str, rows: &[Value]) -> Vec<Value> {
    let server = work.serve(&format!("{} {flags}", golden("gemma2-v5").display()));
    let (_, answer) = post(&server.endpoint, "/assay/v1/tokenize", &json!({"items": rows}));
    answer["items"].as_array().unwrap().iter().map(|item| item["results"][0].clone()).collect()
}

fn policy() -> String {
    format!("--policy {},turns", golden("qwen3").display())
}

#[test]
fn gemma_reads_any_rollout_as_a_dialogue_even_under_the_strictest_options() {
    let mut with_tools = row("ua");
    with_tools["tools"] = json!([{"name": "add", "description": "Adds.", "parameters": {}}]);
    let cases = [
        (row("uc"), format!("u|{CALL}")),
        (row("sucta"), format!("s\n\nu|{CALL}|{RESULT}|a")),
        (row("upttua"), format!("u|a\n{CALL}\n{CALL}|{RESULT}\n{RESULT}\n\nu|a")),
        (row("suuaa"), "s\n\nu\n\nu|a\n\na".to_owned()),
        (row("aua"), "|a|u|a".to_owned()),
        (row("uaxta"), format!("u|a|{RESULT}|a")),
        (with_tools, "u|a".to_owned()),
    ];

    let flags = format!("{} --system-message join --unread refuse --guesses refuse", policy());
    let results = tokenize(&Workdir::with_rows([]), &flags, &cases.clone().map(|(row, _)| row));
    for (result, (_, turns)) in results.iter().zip(cases) {
        let turns = ["user", "model"].into_iter().cycle().zip(turns.split('|'));
        let expected: String =
            turns.map(|(role, text)| format!("<start_of_turn>{role}\n{text}<end_of_turn>\n")).collect();
        assert_eq!(result["text"], format!("<bos>{expected}"), "{result}");
        assert_eq!(result["guesses"], json!(["template_fit"]), "{result}");
    }
}

#[test]
fn no_order_of_roles_after_the_question_is_an_error() {
    let letters = ["s", "u", "a", "t", "c"];
    let orders =
        letters.map(|first| letters.map(|second| letters.map(|third| row(&format!("u{first}{second}{third}a")))));
    let rows = orders.as_flattened().as_flattened();

    for action in ["refuse", "join", "drop"] {
        let results = tokenize(&Workdir::with_rows([]), &format!("{} --system-message {action}", policy()), rows);
        for (result, row) in results.iter().zip(rows) {
            assert!(result["status"] == "ok" && result["unread"].is_null(), "{action} {row} {result}");
        }
    }
}

#[test]
fn only_a_conversation_that_needs_it_is_rewritten() {
    let work = Workdir::with_rows([]);
    let template = "{% for m in messages %}{{ m.role }}: {{ m.content }}{% for call in m.tool_calls or [] %}\
        {{ call.function | tojson if loop.first else raise_exception('no') }}{% endfor %}{% endfor %}";
    work.write("one-call.jinja", template);
    let rows = ["sauucta", "uptta"].map(row);

    let plain = tokenize(&work, "--chat-template one-call.jinja", &rows);
    let named = tokenize(&work, &format!("--chat-template one-call.jinja {}", policy()), &rows);
    assert!(named[0]["status"] == "ok" && named[0] == plain[0], "{}", named[0]);
    assert_eq!(named[1]["guesses"], json!(["template_fit"]));
    assert!(plain[1].to_string().contains("parallel tool calls (messages[1]): name the policy"), "{}", plain[1]);
}
