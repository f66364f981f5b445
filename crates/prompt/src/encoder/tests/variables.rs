//! Compares conversations that have variables with transformers (`tests-data/variables.json`), and tests which
//! variables are refused.

use conversation::{
    ColumnNames, Comparison, Conversations, DOCUMENTS, Input, ItemError, JsonRow, KWARGS, RESERVED_NAMES, TOOLS,
};
use serde_json::{Value, json};

use crate::{Encoder, Options, Sources};

fn sources(config: &Value) -> Sources {
    let tokenizer = include_bytes!("../../../tests-data/qwen.json").to_vec();
    Sources { tokenizer, tokenizer_config: Some(config.to_string().into_bytes()), ..Sources::default() }
}

fn read(row: &Value) -> Result<Input, ItemError> {
    let text = row.to_string();
    let mut read = Conversations::from_row(&JsonRow::parse(text.as_bytes()).unwrap(), &ColumnNames::default());
    read.failures.remove(0).map_or_else(|| Ok(read.inputs.remove(0)), Err)
}

/// Renders a short conversation with one field of variables. Returns the text or the error.
fn render(sources: &Sources, field: &str, value: &Value) -> String {
    let input = read(&json!({"prompt": "q", "response": "a", field: value}));
    let text = input.and_then(|input| Encoder::new(sources).unwrap().render(&input, &Options::default()).remove(0));
    text.unwrap_or_else(|error| error.to_string())
}

#[test]
fn texts_and_ids_match_transformers() {
    let fixture: Value = serde_json::from_str(include_str!("../../../tests-data/variables.json")).unwrap();
    for case in fixture["cases"].as_array().unwrap() {
        let encoder = Encoder::new(&sources(&fixture["configs"][case["config"].as_str().unwrap()])).unwrap();
        // all cases share one prompt, so a cache that ignored variables would show
        let encoder = encoder.with_cache(1 << 20);
        let plain = read(&json!({"messages": case["row"]["messages"]})).unwrap();
        encoder.encode(&plain, &Options::default());

        let mut group = case["row"].clone();
        let messages = group["messages"].take();
        group["prompt"] = messages[0]["content"].clone();
        group["responses"] = json!([messages[1]["content"], "5"]);

        for input in [&case["row"], &group].map(|row| read(row).unwrap()) {
            assert_eq!(encoder.render(&input, &Options::default()).remove(0).unwrap(), case["text"]);
            for (strict_special_tokens, ids) in [(false, &case["ids"]), (true, &case["strict_ids"])] {
                let options = Options::default().or_strict(strict_special_tokens);
                assert_eq!(json!(encoder.encode(&input, &options).items.remove(0).unwrap().ids), *ids, "{case}");
            }
        }
    }
}

#[test]
fn variables_that_do_not_reach_the_text_are_refused() {
    let list = json!([{"name": "f"}]);
    for (template, field, value, name) in [
        ("tools {{ messages[0].tools }}", TOOLS, &list, "tools"),
        ("a{% if messages[0].role == 'system' %}{{ tools }}{% endif %}", TOOLS, &list, "tools"),
        ("{{ tools }}", DOCUMENTS, &list, "documents"),
        ("a{{ enable_thinking }}", KWARGS, &json!({"thinking": false}), "chat_template_kwargs.thinking"),
    ] {
        let error = render(&sources(&json!({"chat_template": template})), field, value);
        assert!(error.contains(&format!("the chat template does not read {name}:")), "{template}: {error}");
    }
}

#[test]
fn parameters_of_apply_chat_template_are_refused() {
    let sources = sources(&json!({"chat_template": "{{ messages }}{{ add_generation_prompt }}"}));
    for name in RESERVED_NAMES {
        let error = render(&sources, KWARGS, &json!({name: true}));
        assert!(error.starts_with(&format!("chat_template_kwargs: {name} is a parameter")), "{error}");
    }
}

#[test]
fn a_damaged_template_for_tools_fails_only_conversations_with_tools() {
    let sources = sources(&json!({"chat_template": {"default": "plain", "tool_use": "{% if"}}));
    assert_eq!(render(&sources, TOOLS, &json!([])), "plain");
    assert!(render(&sources, TOOLS, &json!([{"name": "f"}])).contains("does not compile"));
}

#[test]
fn pairs_with_other_tools_have_another_prompt() {
    let hash = |tools: Value| {
        let row = json!({"prompt": "q", "chosen": "a", "rejected": "b", "tools": tools}).to_string();
        Comparison::pair_from_row(&JsonRow::parse(row.as_bytes()).unwrap(), &Default::default()).unwrap().prompt_hash()
    };
    assert_eq!(hash(json!([])), hash(Value::Null));
    assert_ne!(hash(json!([{"name": "f"}])), hash(json!([{"name": "g"}])));
}
