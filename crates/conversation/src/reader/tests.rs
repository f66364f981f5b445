//! Tests that rows with one meaning give the same conversations in all formats, and that no part is lost in silence.

use serde_json::{Value, json};

use super::*;
use crate::{Content, Input, Message, Probe, TextKind, Unread};

fn read_with(row: &Value, names: &[(&str, &str)]) -> Conversations {
    let text = row.to_string();
    Conversations::from_row(&JsonRow::parse(text.as_bytes()).unwrap(), &names.iter().copied().collect())
}

fn read(row: &Value) -> Conversations {
    read_with(row, &[])
}

/// Returns the messages of a row's first conversation, which must have all parts of the row.
#[track_caller]
fn messages(row: &Value) -> Value {
    let Conversations { failures, inputs, unread, .. } = read(row);
    assert_eq!((&failures[0], unread), (&None, Unread::default()), "{row}");

    let fields = |message: &Message| Value::Object(message.fields().clone());
    match &inputs[0].content {
        Content::Messages(messages) => messages.iter().map(fields).collect(),
        Content::Group { prompt, responses } => {
            prompt.iter().map(fields).chain([turn("assistant", responses[0].as_str())]).collect()
        }
        other => panic!("{other:?}"),
    }
}

fn turn(role: &str, content: impl Into<Value>) -> Value {
    json!({"role": role, "content": content.into()})
}

fn with(mut object: Value, fields: Value) -> Value {
    object.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    object
}

fn rollout(output: Value) -> Value {
    json!({"responses_create_params": {"input": "q"}, "response": {"output": output}})
}

fn call(arguments: Value) -> Value {
    json!({"id": "1", "type": "function", "function": {"name": "add", "arguments": arguments}})
}

#[test]
fn an_episode_with_tools_is_the_same_in_all_formats() {
    let [system, user, answer] = [turn("system", "s"), turn("user", "q"), turn("assistant", "a")];
    let calling = |call: Value| json!({"role": "assistant", "reasoning_content": "hm", "tool_calls": [call]});
    let result = json!({"role": "tool", "content": "4", "tool_call_id": "1"});
    let expected = json!([system, user, with(calling(call(json!({"x": 2}))), json!({"content": ""})), result, answer]);
    let tools =
        json!([{"type": "function", "function": {"name": "add", "description": "d", "parameters": {"y": null}}}]);

    let text = r#"{"x": 2}"#;
    let flat_call = json!({"arguments": text, "id": "1", "name": "add", "namespace": null});
    let flat_tools = json!([{"parameters": {"y": null}, "name": "add", "strict": true, "description": "d", "z": null}]);
    let blocks = json!([
        {"type": "thinking", "thinking": "hm", "signature": "x"},
        {"type": "tool_use", "id": "1", "name": "add", "input": {"x": 2}},
    ]);
    let result_block = json!([{"type": "tool_result", "tool_use_id": "1", "content": [{"type": "text", "text": "4"}]}]);
    let values = json!([{"type": "reasoning", "value": "hm"}, {"type": "tool_call", "value": flat_call.to_string()}]);
    let items = json!([
        {"type": "reasoning", "summary": [], "content": [{"type": "reasoning_text", "text": "hm"}]},
        {"type": "function_call", "id": "f", "call_id": "1", "name": "add", "arguments": text, "status": "completed"},
        {"type": "function_call_output", "call_id": "1", "output": "4"},
        {"type": "message", "id": "m", "role": "assistant", "content": [{"type": "output_text", "text": "a"}]},
    ]);
    let request = json!({"instructions": "s", "input": "q", "tools": flat_tools});

    for row in [
        json!({"messages": expected, "tools": tools}),
        json!({"traj": [system, user, calling(call(text.into())), result, answer], "tools": tools}),
        json!({"prompt": [system, user], "completion": [calling(flat_call), result, answer], "tool_defs": flat_tools}),
        json!({"messages": [system, user, turn("assistant", values), result, answer], "tools": tools.to_string()}),
        json!({
            "system": [{"type": "text", "text": "s"}],
            "messages": [user, turn("assistant", blocks), turn("user", result_block), answer],
            "tools": [{"name": "add", "description": "d", "input_schema": {"y": null}}],
        }),
        json!({"responses_create_params": request, "response": {"output": items}, "system": "pendulum", "text": "t"}),
        with(request, json!({"output": items})),
    ] {
        assert_eq!(messages(&row), expected, "{row}");
        // models read these as JSON, so the order of keys counts
        assert_eq!(messages(&row)[2]["tool_calls"].to_string(), expected[2]["tool_calls"].to_string());
        assert_eq!(read(&row).inputs[0].variables().unwrap().to_fields()[0], tools.to_string());
    }
}

#[test]
fn calls_in_turns_of_their_own_join_the_assistants_message() {
    let function = json!({"name": "add", "arguments": {}});
    let calls = vec![json!({"type": "function", "function": function}); 2];
    let calling = with(turn("assistant", "a"), json!({"tool_calls": calls}));
    let expected = json!([turn("user", "q"), calling, turn("tool", "4")]);

    let one = turn("tool_call", function.to_string());
    let swift = json!([turn("user", "q"), turn("assistant", "a"), one, one, turn("tool_response", "4")]);
    assert_eq!(messages(&json!({"messages": swift})), expected);

    let both = json!([function, function]).to_string();
    let turns = [("human", "q"), ("gpt", "a"), ("function_call", &both), ("observation", "4")];
    let share_gpt = turns.map(|(from, value)| json!({"from": from, "value": value}));
    assert_eq!(messages(&json!({"conversations": share_gpt})), expected);
}

#[test]
fn arguments_that_are_no_object_stay_text() {
    for text in ["{broken", "[1]", ""] {
        let item = json!({"type": "function_call", "call_id": "1", "name": "add", "arguments": text});
        assert_eq!(messages(&rollout(json!([item])))[1]["tool_calls"], json!([call(text.into())]));
    }
}

#[test]
fn the_assistant_needs_no_visible_text() {
    let thinking = |text: &str| with(turn("assistant", ""), json!({"reasoning_content": text}));
    let item = json!({"type": "reasoning", "summary": [{"text": "hm"}]});
    let blocks = json!([{"type": "thinking", "thinking": "hm"}]);

    for (output, expected) in [
        (json!([{"role": "assistant", "content": null, "reasoning_content": "hm"}]), thinking("hm")),
        (json!([{"role": "assistant", "thinking_blocks": blocks}]), thinking("hm")),
        (json!([{"role": "assistant", "thinking_blocks": blocks, "reasoning_content": "hm"}]), thinking("hm")),
        (json!([item]), thinking("hm")),
        (json!([item, turn("user", "go on")]), thinking("hm")),
        (json!([item, item]), thinking("hm\n\nhm")),
        (json!([{"role": "assistant", "refusal": "no"}]), turn("assistant", "no")),
        (json!([turn("assistant", json!([{"type": "refusal", "refusal": "no"}]))]), turn("assistant", "no")),
        (json!([{"role": "assistant", "tool_calls": []}]), turn("assistant", "")),
        (json!([]), turn("assistant", "")),
    ] {
        assert_eq!(messages(&rollout(output.clone()))[1], expected, "{output}");
    }
}

#[test]
fn the_parts_of_a_conversation_may_have_columns_of_their_own() {
    let turns = [("system", "s"), ("user", "1"), ("assistant", "2"), ("user", "q\nr"), ("assistant", "a")];
    let turns = turns.map(|(role, text)| turn(role, text));
    let pair = json!({"conversations": turns[1..4], "chosen": turns[4], "rejected": turn("gpt", "b"), "system": "s"});

    for row in [
        json!({"system": "s", "history": [["1", "2"]], "instruction": "q", "input": "r", "output": "a"}),
        json!({"system": "s", "history": [["1", "2"]], "query": "q\nr", "response": "a"}),
        json!({"System_Prompt": "s", "History": turns[1..3], "Prompt": "q\nr", "Response": "a"}),
        json!({"system": "s", "conversation": [{"human": "1", "assistant": "2"}, {"human": "q\nr", "assistant": "a"}]}),
        json!({"system": "s", "history": turns[1..3], "prompt": "1", "messages": turns, "id": "x", "answer": "y"}),
        json!({"responses_create_params": {"input": []}, "response": {"output": [turns[..3], turns]}}),
        pair.clone(),
    ] {
        assert_eq!(messages(&row), json!(turns), "{row}");
    }

    let for_training =
        Comparison::pair_from_row(&JsonRow::parse(pair.to_string().as_bytes()).unwrap(), &Default::default()).unwrap();
    assert_eq!(for_training.inputs(), read(&pair).inputs);

    let plain = json!({"prompt": "q", "response": "a"});
    let mut explicit_pair = read(&plain);
    explicit_pair.inputs[0].start.is_pair = true;
    explicit_pair.inputs[0].start.has_plain_prompt = false;
    assert_eq!(read(&json!({"text": "q", "text_pair": "a"})), explicit_pair);
    assert_eq!(read(&with(plain.clone(), json!({"conversation": "17"}))), read(&plain));
    assert_eq!(read_with(&with(plain.clone(), json!({"system": "s"})), &[("system", "")]), read(&plain));
}

#[test]
fn nested_fields_belong_to_their_message() {
    let fields = json!({"reasoning_content": "r", "tool_calls": [{"function": {"name": "f", "arguments": "{}"}}]});
    let row = |fields| json!({"messages": [turn("user", "q"), with(turn("assistant", "a"), fields)]});
    assert_eq!(read(&row(json!({"additional_kwargs": fields}))), read(&row(fields)));
}

#[test]
fn a_call_in_a_block_and_in_the_field_counts_once() {
    let calls = json!([{"id": "1", "function": {"name": "f", "arguments": "{}"}}]);
    let row = |content| json!({"messages": [turn("user", "q"), {"role": "assistant", "content": content, "tool_calls": calls}]});
    let blocks = json!([{"type": "tool_use", "id": "1", "name": "f", "input": {}}]);
    assert_eq!(read(&row(blocks)), read(&row(json!(""))));
}

#[test]
fn tools_that_only_a_response_lists_are_named() {
    let response = json!({"output": [turn("assistant", "a")], "tools": [{"name": "f"}]});
    let row = json!({"responses_create_params": {"input": "q", "tools": []}, "response": response});
    assert_eq!(read(&row).unread, TextKind::Tools.into());

    let tools = |name: &str| json!([{"type": "function", "name": name}]);
    for (name, expected) in [("f", Unread::default()), ("g", TextKind::Tools.into())] {
        let request = json!({"input": "q", "tools": tools("f")});
        let row = json!({"responses_create_params": request, "response": {"output": [], "tools": tools(name)}});
        assert_eq!(read(&row).unread, expected);
    }
}

#[test]
fn columns_without_a_place_are_named() {
    let row = json!({"messages": [turn("system", "s"), turn("user", "q"), turn("assistant", "a")]});
    for (columns, part) in [
        (json!({"system": "other"}), TextKind::System),
        (json!({"prompt": "other"}), TextKind::SecondText),
        (json!({"responses": ["a", "other"]}), TextKind::SecondText),
        (json!({"rejected_response": "other"}), TextKind::SecondText),
        (json!({"input": "other"}), TextKind::SecondText),
        (json!({"conversations": [turn("user", "other")]}), TextKind::OtherTurns),
        (json!({"history": "other"}), TextKind::OtherTurns),
        (json!({"text_pair": "other"}), TextKind::SecondText),
        (json!({"reasoning": "other"}), TextKind::Reasoning),
        (json!({"images": ["1.png"]}), TextKind::Media),
        (json!({"rubric": ""}), TextKind::Rubric),
        (json!({"rubric": "one", "criteria": "other"}), TextKind::Rubric),
    ] {
        assert_eq!(read(&with(row.clone(), columns.clone())).unread, part.into(), "{columns}");
    }
}

#[test]
fn reasoning_that_a_message_cannot_hold_is_unread() {
    for (fields, expected) in [
        (json!({"encrypted_content": "x"}), TextKind::Reasoning.into()),
        (json!({"content": "long", "summary": "short"}), TextKind::Reasoning.into()),
        (json!({"content": "same", "summary": "same"}), Unread::default()),
    ] {
        let inputs = read(&rollout(json!([with(json!({"type": "reasoning"}), fields)]))).inputs;
        let mut probe = Probe::default();
        let all_fields = format!("{:?}", probe.mark_input(&inputs[0]).unwrap());
        assert_eq!(probe.find_markers(&all_fields).unread, expected);
    }
}

#[test]
fn values_without_a_meaning_are_refused_with_their_place() {
    let image = json!({"type": "function_call_output", "output": [{"type": "input_image"}]});
    let plot = json!({"type": "code_interpreter_call", "outputs": [{"type": "image", "url": "data:"}]});
    let named_tools = json!({"responses_create_params": {"input": "q", "tools": 1}});
    for (row, expected) in [
        (rollout(json!([image])), "response.output[0].output[0]: content must be text"),
        (rollout(json!([{"type": "image_generation_call"}])), "response.output[0]: content must be text"),
        (rollout(json!([plot])), "response.output[0]: content must be text"),
        (rollout(json!([{"type": "function_call"}])), "response.output[0]: expected a name"),
        (rollout(json!([turn("tool_call", "add")])), "response.output[0].content: expected a name"),
        (rollout(json!([{"role": "assistant", "text": "a"}])), "response.output[0].content: content must be text"),
        (rollout(json!([[turn("user", "a")], [turn("user", "b")]])), "response.output[1] does not continue"),
        (with(rollout(json!([])), named_tools), "tools: expected a list"),
        (json!({"input_ids": [1, 5, 2, 6, 2], "token_type_ids": [0, 1, 1, 1, 1]}), "token_type_ids: expected 0"),
    ] {
        let error = read(&row).failures.remove(0).unwrap().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
    assert_eq!(read(&json!({"input_ids": [1, 5, 2, 6, 2], "token_type_ids": [0, 0, 0, 1, 1]})).failures, [None]);
}

#[test]
fn a_rubric_is_found_under_its_published_names() {
    let rubric = json!([{"text": "rude", "weight": -2}]);
    for row in [json!({"prompt": "q", "response": "a"}), rollout(json!([]))] {
        for columns in [
            json!({"rubrics": rubric}),
            json!({"Rubric": rubric}),
            json!({"rubric": "", "criteria": rubric}),
            json!({"extra_info": {"rubrics": rubric}}),
            json!({"metadata": json!({"rubric": rubric}).to_string()}),
            json!({"rubric": "rude", "weight": -2}),
            json!({"criteria": ["rude"], "weights": [-2]}),
            json!({"rubric": rubric, "weight": 0.5}),
        ] {
            let row = with(row.clone(), columns);
            assert_eq!(read(&row).rubric, Ok(Some(rubric.to_string())), "{row}");
            assert_eq!(read_with(&row, &[("rubric", "")]).rubric, Ok(None), "{row}");
        }

        let scored = with(row.clone(), json!({"tokens": [9], "status": ["ok"], "criteria": [[{"value": 0.5}]]}));
        assert_eq!(read(&scored), read(&row));

        let error = read(&with(row, json!({"rubric": ["a", "b"], "weight": -1}))).rubric.unwrap_err();
        assert!(error.to_string().contains("--column weight="), "{error}");
    }
}

#[test]
fn texts_around_another_block_stay_apart() {
    let text = |text: &str| json!({"type": "text", "text": text});
    let call = json!({"type": "tool_use", "name": "f", "input": {}});
    let row = json!({"prompt": "q", "response": [call, text("a"), text("b"), call, text(""), text("c")]});
    assert_eq!(messages(&row)[1]["content"], "ab\n\nc");
}

#[test]
fn a_document_is_a_response_only_after_a_query() {
    let row = |role| json!({"messages": [turn(role, "q"), turn("document", "a")]});
    assert_eq!(messages(&row("query")), json!([turn("user", "q"), turn("assistant", "a")]));
    assert!(read(&row("user")).failures[0].is_some());

    let with_context = json!({"query": "q", "documents": [{"text": "d"}], "conversations": row("query")["messages"]});
    assert_eq!(messages(&with_context), messages(&row("query")));
}

#[test]
fn messages_and_documents_keep_their_end_tokens() {
    for row in [
        json!({"prompt": "q", "response": turn("assistant", "a</s>")}),
        json!({"query": "q", "documents": ["a</s>"]}),
        json!({"text": "q", "text_pair": "a</s>"}),
    ] {
        assert_eq!(read(&row).inputs[0].conversation(0)[1].text(), "a</s>", "{row}");
    }
}

#[test]
fn a_response_may_answer_an_instruction_or_be_a_chat_completion() {
    let choice = json!({"message": turn("assistant", "a")});
    for row in [json!({"instruction": "q", "response": "a"}), json!({"prompt": "q", "response": {"choices": [choice]}})]
    {
        assert_eq!(messages(&row), json!([turn("user", "q"), turn("assistant", "a")]));
    }

    assert!(read(&json!({"prompt": "q", "response": {"choices": [choice, choice]}})).failures[0].is_some());
    assert_eq!(read(&json!({"prompt": "q", "context": "c", "response": "a"})).unread, TextKind::SecondText.into());
}

#[test]
fn messages_in_a_string_are_messages_unless_a_policy_may_have_written_them() {
    let prompt = json!([turn("user", "q")]).to_string();
    let response = json!([turn("assistant", "a")]).to_string();
    let whole = json!([turn("user", "q"), turn("assistant", "a")]);

    assert_eq!(messages(&json!({"prompt": prompt, "completion": response})), whole);
    assert_eq!(messages(&json!({"chosen": whole.to_string(), "rejected": whole.to_string()})), whole);
    assert_eq!(messages(&json!({"prompt": "q", "response": response}))[1]["content"], response);
}

#[test]
fn a_column_of_another_layout_is_read_or_named() {
    assert_eq!(messages(&json!({"instruction": "q", "context": "c", "response": "a"}))[0]["content"], "q\nc");
    for column in ["instruction", "output", "generation"] {
        assert_eq!(read(&json!({"prompt": "q", "response": "a", column: "b"})).unread, TextKind::SecondText.into());
    }
}

#[test]
fn a_rubric_is_found_inside_two_objects() {
    let row = json!({"prompt": "q", "response": "a", "reward_model": {"ground_truth": {"rubrics": ["b"]}}});
    assert_eq!(read(&row).rubric, Ok(Some(r#"["b"]"#.to_owned())));
}

#[test]
fn the_copies_of_a_prompt_are_bounded() {
    let long = "a".repeat(100_000);
    let rows = |count: usize| {
        [
            json!({"prompt": long, "responses": vec![json!([turn("assistant", "b"), turn("assistant", "c")]); count]}),
            json!({"system": long, "prompt": "q", "responses": vec![json!([turn("assistant", "b"), turn("assistant", "c")]); count]}),
            json!({"prompt": long, "chosen": "a", "rejected": vec!["b"; count - 1]}),
            json!({"prompt": format!("user\nq\nassistant\n{long}"), "responses": vec!["b"; count]}),
        ]
    };
    for (accepted, refused) in rows(64).iter().zip(&rows(1000)) {
        assert_eq!(read(accepted).failures, vec![None; 64]);
        assert!(read(refused).failures[0].as_ref().unwrap().to_string().contains("each need a copy"));
    }
}

#[test]
fn labels_separate_the_turns_of_a_transcript_but_not_of_a_query() {
    let pair = json!({"chosen": "\n\nHuman: q\n\nAssistant: a", "rejected": "\n\nHuman: q\n\nAssistant: b"});
    assert_eq!(messages(&pair), json!([turn("user", "q"), turn("assistant", "a")]));

    let query = "User: q\nAssistant:";
    assert_eq!(messages(&json!({"query": query, "document": "a"}))[0], turn("user", query));
    assert_eq!(read(&json!({"query": "q", "text": "a"})).unread, TextKind::SecondText.into());
}

#[test]
fn tools_that_a_server_has_run_are_ordinary_calls() {
    let ordinary = |name: &str, arguments: Value, result: &str| {
        let call = json!({"type": "function_call", "call_id": "1", "name": name, "arguments": arguments});
        messages(&rollout(json!([call, {"type": "function_call_output", "call_id": "1", "output": result}])))
    };

    let mcp = json!({"type": "mcp_call", "id": "1", "name": "f", "arguments": "a", "error": null, "output": "b"});
    assert_eq!(messages(&rollout(json!([mcp]))), ordinary("f", json!("a"), "b"));

    let call = json!({"id": "1", "type": "custom", "custom": {"name": "f", "input": "a"}});
    let custom = json!([{"role": "assistant", "tool_calls": [call]}]);
    assert_eq!(messages(&rollout(custom))[1], ordinary("f", json!("a"), "b")[1]);

    let logs = json!([{"logs": "b", "file": null}]);
    let blocks = json!([
        {"type": "server_tool_use", "id": "1", "name": "code_interpreter", "input": {"code": "a"}},
        {"type": "code_execution_tool_result", "tool_use_id": "1", "content": logs},
    ]);
    let item = json!({"type": "code_interpreter_call", "id": "1", "container_id": "2", "code": "a", "outputs": logs});
    for entry in [item, turn("assistant", blocks)] {
        let expected = ordinary("code_interpreter", json!({"code": "a"}), r#"[{"logs":"b"}]"#);
        assert_eq!(messages(&rollout(json!([entry]))), expected);
    }
}

#[test]
fn citations_and_encrypted_pages_are_named() {
    let sources = json!([{"title": "A page"}]);
    for response in [
        with(turn("assistant", "b"), json!({"annotations": sources})),
        turn("assistant", json!([{"type": "text", "text": "b", "citations": sources}])),
        turn("assistant", json!([{"type": "output_text", "text": "b", "annotations": sources}])),
        turn("assistant", json!([{"type": "web_search_tool_result", "content": [{"encrypted_content": "E1"}]}])),
    ] {
        let mut probe = Probe::default();
        let Ok(Input { content: Content::Messages(marked), .. }) =
            probe.mark_input(&read(&rollout(json!([response]))).inputs[0])
        else {
            panic!()
        };
        let contents: String = marked.iter().map(Message::text).collect();
        assert_eq!(probe.find_markers(&contents).unread, TextKind::OtherFields.into(), "{response}");
    }
}

#[test]
fn messages_that_python_has_printed_are_refused_unless_a_policy_may_have_written_them() {
    let printed = "{'role': 'assistant', 'content': 'b'}";
    for row in [
        json!({"prompt": format!("[{printed}]"), "completion": "b"}),
        json!({"prompt": "a", "chosen": printed, "rejected": "c"}),
    ] {
        assert!(read(&row).failures[0].as_ref().unwrap().to_string().contains("json.dumps"), "{row}");
    }
    assert_eq!(read(&json!({"prompt": "a", "completion": printed})).inputs[0].guesses_of(0).names(), ["response_text"]);
    assert_eq!(messages(&json!({"prompt": "a", "responses": [printed]}))[1]["content"], printed);
}

#[test]
fn a_second_rubric_beside_that_of_the_metadata_is_named() {
    let row = json!({"prompt": "a", "response": "b", "metadata": {"rubric": "c"}});
    for (column, rubric) in [("evaluation_criteria", r#""c""#), ("criteria", r#""d""#)] {
        let found = read(&with(row.clone(), json!({column: "d"})));
        assert_eq!((found.rubric, found.unread), (Ok(Some(rubric.to_owned())), TextKind::Rubric.into()));
    }
    assert!(read(&with(row, json!({"rubric": "c"}))).unread.is_empty());
}
