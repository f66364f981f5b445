//! Tests that a row gives the same conversations, whatever other columns a data set has.

use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::{JsonRow, Role, VARIABLE_FIELDS};

fn read(row: &str) -> Conversations {
    read_named(&JsonRow::parse(row.as_bytes()).unwrap(), &ColumnNames::default())
}

/// Reads a row, and forgets whether its prompt was a string.
fn read_named(row: &JsonRow<'_>, names: &ColumnNames) -> Conversations {
    let mut found = Conversations::from_row(row, names);
    found.inputs.iter_mut().for_each(|input| input.start.has_plain_prompt = false);
    found
}

/// Returns the only input of a row, or its first error.
fn parse(row: Value) -> Result<Input, ItemError> {
    let Conversations { failures, mut inputs, .. } = read(&row.to_string());
    failures.into_iter().flatten().next().map_or_else(|| Ok(inputs.remove(0)), Err)
}

fn error(value: Value) -> String {
    parse(value).unwrap_err().to_string()
}

#[test]
fn messages_groups_text_and_token_ids_are_parsed() {
    let messages = vec![Message::new(Role::User, "q"), Message::new(Role::Assistant, "a")];
    let list = json!([{"role": "user", "content": "q"}, {"role": "assistant", "content": "a"}]);
    assert_eq!(parse(json!({"id": 1, "messages": list})), Ok(Input::messages(messages.clone())));
    let group = Input::group(messages[..1].to_vec(), vec!["a".to_owned(), String::new()]);
    assert_eq!(parse(json!({"prompt": "q", "responses": ["a", ""]})), Ok(group.clone()));
    assert_eq!(parse(json!({"prompt": [list[0]], "responses": ["a", ""]})), Ok(group));
    assert_eq!(parse(json!({"text": "q"})), Ok(Input::text("q".to_owned())));
    assert_eq!(parse(json!({"input_ids": [1, 4294967295_u32]})), Ok(Input::token_ids(vec![1, u32::MAX])));
}

#[test]
fn malformed_rows_are_refused_with_the_field_path() {
    let one_of = "input: expected exactly one of messages, prompt with responses, text, input_ids, found";
    let advice = "rename its columns, or name them as in --column prompt=question";
    assert_eq!(error(json!({"id": 3})), format!("{one_of} none of them; the row has id: {advice}"));
    assert_eq!(error(json!({"text": "a", "messages": []})), format!("{one_of} messages and text"));
    assert_eq!(error(json!({"messages": "x"})), "messages: expected a list of messages, found a string");
    assert_eq!(
        error(json!({"messages": [1]})),
        "messages[0]: expected an object with role and content, found the number 1"
    );
    assert_eq!(error(json!({"messages": [{"content": "x"}]})), "messages[0].role: expected a string, found nothing");
    let no_responses = "responses: expected a list of strings, found nothing; the row has prompt, answer: pass \
                        --column response=COLUMN, or responses= for several";
    assert_eq!(error(json!({"prompt": "q", "answer": "a"})), no_responses);
    assert_eq!(error(json!({"prompt": 3, "responses": []})), "prompt: expected a list of messages, found the number 3");
    assert_eq!(
        error(json!({"prompt": "q", "responses": ["a", 1]})),
        "responses[1]: content must be text, found the number 1"
    );
    assert_eq!(error(json!({"text": ["a"]})), "text: expected a string, found a list");
    assert_eq!(error(json!({"input_ids": [1, -1]})), "input_ids[1]: expected a token id, found the number -1");
    assert_eq!(
        error(json!({"input_ids": [4294967296_u64]})),
        "input_ids[0]: expected a token id, found the number 4294967296"
    );
    assert_eq!(parse(json!({"messages": []})), Err(ItemErrorKind::EmptyConversation.into()));
    assert_eq!(parse(json!({"prompt": [], "responses": ["a"]})), Err(ItemErrorKind::EmptyConversation.into()));
    assert_eq!(parse(json!({"prompt": "q", "responses": []})), Err(ItemErrorKind::NoResponses.into()));
}

#[test]
fn chosen_and_rejected_take_precedence_over_other_columns() {
    let message = |role: &str, content: &str| json!({"role": role, "content": content});
    let correct = message("assistant", "4");
    let incorrect = message("assistant", "5");
    let chosen = json!([message("user", "2 + 2?"), correct]);
    let rejected = json!([message("user", "2 + 2?"), incorrect]);
    let pair = read(r#"{"prompt": "2 + 2?", "responses": ["4", "5"]}"#);
    assert_eq!((pair.failures.len(), pair.inputs.len()), (2, 1));

    for row in [
        json!({"prompt": "2 + 2?", "chosen": "4", "rejected": "5"}),
        json!({"prompt": "2 + 2?", "chosen": [correct], "rejected": [incorrect], "text": "2 + 2 4"}),
        json!({"chosen": chosen, "rejected": rejected, "messages": chosen, "score_chosen": 8.0}),
        json!({"prompt": "2 + 2?", "chosen": chosen, "rejected": rejected, "messages": chosen}),
        json!({"chosen": chosen, "rejected": rejected, "responses": ["a", "b", "c"], "input_ids": [1]}),
        json!({"chosen": chosen, "rejected": rejected, "prompt": null, "messages": null, "tools": []}),
    ] {
        let Conversations { failures, inputs, .. } = read(&row.to_string());
        assert_eq!((&failures, &inputs), (&pair.failures, &pair.inputs), "{row}");
    }

    let several = json!({"prompt": "2 + 2?", "chosen": "4", "rejected": ["5", "6"], "text": "a"});
    assert_eq!(read(&several.to_string()).failures.len(), 3);

    // annotations of a pair are not a pair
    let annotated = json!({"messages": chosen, "chosen": 0.5, "rejected": 0.25});
    assert_eq!(parse(annotated), parse(json!({"messages": chosen})));
}

#[test]
fn null_columns_count_as_absent() {
    let expected = parse(json!({"prompt": "2 + 2?", "response": "4"}));
    assert!(expected.is_ok());
    for null in ["null", "NaN"] {
        let nulls = ["messages", "responses", "chosen", "rejected", "text", "input_ids", "tools", "attention_mask"];
        let nulls = nulls.map(|name| format!(r#", "{name}": {null}"#)).concat();
        let read = read(&format!(r#"{{"prompt": "2 + 2?", "response": "4"{nulls}}}"#));
        assert_eq!((read.failures, read.inputs), (vec![None], vec![expected.clone().unwrap()]), "{null}");
    }

    assert_eq!(
        parse(json!({"text": "a", "chosen": "b", "rejected": null, "prompt": null})),
        parse(json!({"text": "a"}))
    );
    let half_pair = error(json!({"prompt": "a", "chosen": "b", "rejected": null}));
    assert!(half_pair.ends_with("found chosen without rejected"), "{half_pair}");
    let no_prompt = error(json!({"responses": ["a"], "prompt": null}));
    assert!(no_prompt.starts_with("the prompt of responses is missing or empty: prompt is null;"), "{no_prompt}");
}

#[test]
fn messages_take_precedence_over_a_lone_prompt_column() {
    let messages = json!([{"role": "user", "content": "q"}, {"role": "assistant", "content": "a"}]);
    let expected = parse(json!({"messages": messages}));
    assert_eq!(parse(json!({"prompt": "q", "prompt_id": "1", "messages": messages})), expected);
    // the response can differ from the one in the messages
    let both = error(json!({"prompt": "q", "response": "b", "messages": messages}));
    assert!(both.ends_with("found messages and prompt"), "{both}");
}

#[test]
fn unsupported_template_columns_are_refused_unless_empty() {
    let rows = [
        json!({"messages": [{"role": "assistant", "content": "a"}]}),
        json!({"prompt": "q", "responses": ["a", "b"]}),
        json!({"prompt": "q", "chosen": "a", "rejected": "b"}),
    ];
    for (row, column) in rows.iter().flat_map(|row| VARIABLE_FIELDS.map(|column| (row, column))) {
        let read_with = |value: Value| {
            let mut row = row.clone();
            row[column] = value;
            read(&row.to_string())
        };
        for empty in [json!([]), json!({}), json!(""), json!("[]"), json!({"enable_thinking": null}), Value::Null] {
            assert_eq!(read_with(empty.clone()), read(&row.to_string()), "{row} with {column} {empty}");
        }

        let filled = if column == "chat_template_kwargs" { json!({"b": 1, "a": 2}) } else { json!([{"b": 1, "a": 2}]) };
        let inputs = read_with(filled.clone()).inputs;
        assert!(inputs[0].variables().unwrap().to_fields().contains(&filled.to_string()), "{row} {column}");
        assert_eq!(read_with(filled.to_string().into()).inputs, inputs);

        for invalid in [json!("[1]"), json!(0), json!("text")] {
            let Conversations { failures, inputs, .. } = read_with(invalid);
            assert!(inputs.is_empty() && failures.iter().all(|error| error.as_ref().unwrap().path.starts_with(column)));
        }
    }
}

#[test]
fn variables_are_read_beside_mapped_columns() {
    let row = r#"{"q": "2 + 2?", "a": "4", "documents": ["5"], "tools": [{"name": "f"}], "other": [{"name": "g"}]}"#;
    let row = JsonRow::parse(row.as_bytes()).unwrap();
    let read_tools = |names: &[(&str, &str)]| {
        let names = [("prompt", "q"), ("responses", "documents")].iter().chain(names);
        let names = names.map(|(name, column)| ((*name).to_owned(), (*column).to_owned())).collect();
        let Conversations { mut failures, inputs, .. } = Conversations::from_row(&row, &ColumnNames::new(names));
        match failures.remove(0) {
            Some(error) => error.to_string(),
            None => inputs[0].variables().cloned().unwrap_or_default().to_fields().concat(),
        }
    };

    assert_eq!(read_tools(&[]), r#"[{"name":"f"}]"#);
    assert_eq!(read_tools(&[("tools", "other")]), r#"[{"name":"g"}]"#);
    assert_eq!(read_tools(&[("tools", "")]), "");
    assert!(read_tools(&[("tools", "typo")]).starts_with("no column typo"));
}

#[test]
fn messages_that_start_with_the_assistant_continue_the_prompt() {
    let [system, user, assistant] = ["system", "user", "assistant"].map(|role| json!({"role": role, "content": role}));
    for (prompt, messages, whole) in [
        (json!("user"), json!([assistant]), json!([user, assistant])),
        (json!([system, user]), json!([assistant]), json!([system, user, assistant])),
        (json!("user"), json!([system, assistant]), json!([system, user, assistant])),
        (json!([system, user]), json!([system, assistant]), json!([system, user, assistant])),
        (json!("user"), json!([assistant, user, assistant]), json!([assistant, user, assistant])),
        (json!("a summary"), json!([user, assistant]), json!([user, assistant])),
    ] {
        let row = json!({"prompt": prompt, "messages": messages});
        assert_eq!(parse(row.clone()).unwrap().content, parse(json!({"messages": whole})).unwrap().content, "{row}");
    }
}

#[test]
fn only_mapped_columns_are_read_when_a_mapping_is_given() {
    let row = r#"{"": 3, "q": "2 + 2?", "a": "4", "b": "5", "c": null, "messages": NaN, "tools": [], "text": "t"}"#;
    let row = JsonRow::parse(row.as_bytes()).unwrap();
    let read_mapped = |names: &[(&str, &str)]| {
        let names = names.iter().map(|(name, column)| ((*name).to_owned(), (*column).to_owned())).collect();
        read_named(&row, &ColumnNames::new(names))
    };

    let pair = read_mapped(&[("prompt", "q"), ("chosen", "a"), ("rejected", "b")]);
    assert_eq!(pair, read(r#"{"prompt": "2 + 2?", "responses": ["4", "5"]}"#));
    assert_eq!(read_mapped(&[("prompt", "q"), ("response", "a")]), read(r#"{"prompt": "2 + 2?", "response": "4"}"#));
    // a table can contain rows of several kinds
    assert_eq!(read_mapped(&[("text", "a"), ("messages", "c")]), read(r#"{"text": "4"}"#));

    let problem = |names| read_mapped(names).failures[0].as_ref().unwrap().to_string();
    assert_eq!(problem(&[("text", "c")]), "c is null");
    assert!(problem(&[("response", "a")]).ends_with("add --column prompt=COLUMN"));
    assert!(problem(&[("prompt", "q"), ("responses", "x")]).starts_with("no column x, it has "));
}

#[test]
fn logged_rollouts_are_a_prompt_with_a_response() {
    let prompt = json!([{"role": "user", "content": "q"}]);
    let completion = json!([{"role": "assistant", "content": "a"}]);
    let whole = json!([prompt[0], completion[0]]);
    let expected = read(r#"{"prompt": "q", "response": "a"}"#);

    for row in [
        json!({"prompt": "q", "completion": "a"}),
        json!({"step": 5, "prompt": prompt, "completion": completion}),
        json!({"prompt": prompt, "response": whole}),
        json!({"prompt": "q", "responses": [completion]}),
        json!({"messages": prompt, "response": "a"}),
        json!({"input": "user\nq\nassistant\n", "output": "a", "gts": null, "score": 1.0, "step": 1}),
    ] {
        let mut found = read(&row.to_string());
        found.inputs[0].guesses[0] = found.inputs[0].guesses[0] - crate::Guess::PromptTurns.into();
        assert_eq!(found, expected, "{row}");
    }

    assert_eq!(parse(json!({"prompt": "q", "completion": "b", "messages": whole})), parse(json!({"messages": whole})));
    // tools would be rendered twice, so the guessed turns give way, and declared ones are an error
    let twice = json!({"prompt": "user\nq\nmodel\n", "response": "a", "tools": [{"name": "f"}]}).to_string();
    assert_eq!(read(&twice).inputs[0].guesses_of(0).names(), ["prompt_text"]);
    let options = ReadOptions { format: "gemma".parse().unwrap(), ..ReadOptions::default() };
    let declared = Conversations::read(&JsonRow::parse(twice.as_bytes()).unwrap(), &ColumnNames::default(), options);
    assert!(declared.failures[0].as_ref().unwrap().to_string().contains("would be rendered again"));

    let unknown = error(json!({"task": "Add.", "input": "2, 2", "output": "4"}));
    assert!(unknown.contains("the row has task, input, output"), "{unknown}");
}

#[test]
fn a_response_of_several_messages_keeps_its_place_in_the_group() {
    let message = |role: &str, content: &str| json!({"role": role, "content": content});
    let with_tool = [message("assistant", "b"), message("tool", "c"), message("assistant", "d")];
    let row = json!({"prompt": "q", "responses": ["a", with_tool, [message("tool", "e")], "f", "g"]});
    let Conversations { failures, inputs, .. } = read(&row.to_string());

    assert_eq!(failures.iter().map(Option::is_some).collect::<Vec<_>>(), [false, false, true, false, false]);
    assert_eq!(inputs.iter().map(Input::conversation_count).collect::<Vec<_>>(), [1, 1, 2]);
    let whole = [&[message("user", "q")][..], &with_tool].concat();
    assert_eq!(inputs[1].content, parse(json!({"messages": whole})).unwrap().content);
}

fn any_json() -> impl Strategy<Value = Value> {
    let words = prop::sample::select(vec!["role", "content", "user", "assistant", "text", "type", "é"]);
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        words.prop_map(Value::from)
    ];
    leaf.prop_recursive(4, 24, 4, |inner| {
        let keys = prop::sample::select(vec!["role", "content", "type", "text", "tool_calls", "x"]);
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::vec((keys, inner), 0..4)
                .prop_map(|pairs| pairs.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()),
        ]
    })
}

proptest! {
    #[test]
    fn arbitrary_rows_do_not_panic(key in prop::sample::select(vec!["messages", "prompt", "text", "input_ids"]), value in any_json(), responses in any_json()) {
        let read = read(&json!({key: value, "responses": responses, "chosen": responses}).to_string());
        let readable = read.failures.iter().filter(|failure| failure.is_none()).count();
        prop_assert_eq!(read.inputs.iter().map(Input::conversation_count).sum::<usize>(), readable);
    }
}

#[test]
fn step_positions_are_read_beside_any_kind_of_row() {
    for row in [
        r#"{"text": "a""#,
        r#"{"prompt": "a", "responses": ["b", "c"]"#,
        r#"{"chosen": "b", "rejected": "c", "prompt": "a""#,
    ] {
        let plain = read(&format!("{row}}}"));
        assert!(plain.step_positions.is_empty());

        let with_positions = read(&format!("{row}, \"step_positions\": [3, 7]}}"));
        assert_eq!(with_positions.step_positions, [3, 7]);
        assert_eq!((&with_positions.inputs, &with_positions.failures), (&plain.inputs, &plain.failures));

        let invalid = read(&format!("{row}, \"step_positions\": [3, -1]}}"));
        assert_eq!((invalid.inputs.len(), invalid.failures.len()), (0, plain.failures.len()));
        let problem = "step_positions[1]: expected a number of tokens, found the number -1";
        assert!(invalid.failures.iter().all(|error| error.as_ref().unwrap().to_string() == problem), "{invalid:?}");
    }
}
