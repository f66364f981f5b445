//! Tests that the texts of real templates are parsed back into their messages, or refused.

use conversation::{Input, Message, Role, parse_rendered};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use serde_json::Value;

use crate::{Encoder, Options, Sources};

/// A model in tests-data, and the name that the parser returns for its template.
struct KnownTemplate {
    model: &'static str,
    name: &'static str,
    has_system: bool,
}

const TEMPLATES: [KnownTemplate; 4] = [
    KnownTemplate { model: "qwen3", name: "chatml", has_system: true },
    KnownTemplate { model: "llama3.1", name: "llama-3", has_system: true },
    KnownTemplate { model: "gemma2", name: "gemma", has_system: false },
    KnownTemplate { model: "mistral-like", name: "mistral", has_system: false },
];
/// A newer template of Mistral.
const TEKKEN: &str = "<s>{% for m in messages %}{% if m.role == 'system' %}[SYSTEM_PROMPT]{{ m.content }}[/SYSTEM_PROMPT]\
    {% elif m.role == 'user' %}[INST]{{ m.content }}[/INST]{% else %}{{ m.content }}</s>{% endif %}{% endfor %}";

/// Returns the name and the encoder of each template, and true if it supports system messages.
fn encoders() -> Vec<(&'static str, Encoder, bool)> {
    let expected: Value = serde_json::from_str(include_str!("../../../tests-data/expected.json")).unwrap();
    let encoder = |template: &str, config: &Value| {
        let tokenizer = include_bytes!("../../../tests-data/qwen.json").to_vec();
        let tokenizer_config = Some(config.to_string().into_bytes());
        let chat_template = Some(template.as_bytes().to_vec());
        Encoder::new(&Sources { tokenizer, tokenizer_config, chat_template, ..Sources::default() }).unwrap()
    };

    let known = TEMPLATES.into_iter().map(|KnownTemplate { model, name, has_system }| {
        let spec = &expected["templates"][model];
        (name, encoder(spec["template"].as_str().unwrap(), &spec["config"]), has_system)
    });
    let tekken = ("mistral", encoder(TEKKEN, &serde_json::json!({})), true);
    known.chain([tekken]).collect()
}

/// Content with markers of all templates, but without a whole turn or break, which could not be told from a real one.
fn content() -> impl Strategy<Value = String> {
    let pieces = [
        "a", "ü\nb", "x y", "<|im_start|>", "<|im_end|>", "<|eot_id|>", "<|start_header_id|>", "<start_of_turn>",
        "<end_of_turn>", "[INST]", "[/INST]", "</s>", "<eos>",
    ];
    let weighted =
        (0..24_usize).prop_map(move |number| pieces[if number < pieces.len() { number } else { number % 3 }]);
    let is_turn = |content: &String| ["[INST]", "[/INST]", "</s>"].iter().all(|marker| content.contains(marker));
    let content = proptest::collection::vec(weighted, 1..6).prop_map(|pieces| pieces.concat());
    content.prop_filter("a whole turn", move |content| !is_turn(content) && !content.contains("</s>[INST]"))
}

#[test]
fn rendered_conversations_round_trip_or_are_refused() {
    let encoders = encoders();
    let system = proptest::option::of(content());
    let turns = proptest::collection::vec((content(), content()), 1..4);

    let result = TestRunner::default().run(&(system, turns), |(system, turns)| {
        for (name, encoder, has_system) in &encoders {
            let system = system.iter().filter(|_| *has_system).map(|text| Message::new(Role::System, text.as_str()));
            let turns = turns.iter().flat_map(|(question, answer)| {
                [Message::new(Role::User, question.as_str()), Message::new(Role::Assistant, answer.as_str())]
            });
            let messages: Vec<_> = system.chain(turns).collect();
            let text = encoder.render(&Input::messages(messages.clone()), &Options::default()).remove(0).unwrap();

            let has_markers =
                messages.iter().any(|message| message.fields()["content"].as_str().unwrap().contains(['<', '[']));
            match parse_rendered(&text) {
                Ok(parsed) => prop_assert_eq!(parsed, (*name, messages), "{}", text),
                Err(error) => prop_assert!(has_markers, "{} {}", error, text),
            }
        }
        Ok(())
    });
    result.unwrap();
}
