//! Tests the conversion of rollouts with tools.

use super::*;

fn convert(tools: &Value, output: &Value) -> Result<Input, String> {
    let params = json!({ "input": "2 + 2?", "tools": tools });
    let response = json!({ "output": output });
    conversation(params.as_object().unwrap(), response.as_object().unwrap()).map_err(|problem| problem.to_string())
}

fn call(id: &str, arguments: &str) -> Value {
    json!({ "type": "function_call", "call_id": id, "name": "add", "arguments": arguments, "status": null })
}

#[test]
fn functions_and_their_calls_get_the_form_of_chat_templates() {
    let parameters = json!({ "type": "object", "default": null });
    let tools = json!([
        { "name": "add", "parameters": parameters, "strict": true, "type": "function", "description": "Adds", "x": null },
    ]);
    let output = json!([
        { "type": "reasoning", "summary": [{ "text": "hm" }] },
        call("1", r#"{"b": 2, "a": 2}"#),
        call("2", "{broken"),
        { "type": "function_call_output", "call_id": "1", "output": "4" },
        { "type": "message", "role": "assistant", "content": [{ "type": "output_text", "text": "again" }] },
        call("3", "{}"),
    ]);

    let chat_call = |id: &str, arguments: Value| json!({ "id": id, "type": "function", "function": { "name": "add", "arguments": arguments } });
    let calls = [chat_call("1", json!({ "b": 2, "a": 2 })), chat_call("2", json!("{broken"))];
    let messages = json!([
        { "role": "user", "content": "2 + 2?" },
        { "role": "assistant", "content": "", "tool_calls": calls, "reasoning_content": "hm" },
        { "role": "tool", "content": "4", "tool_call_id": "1" },
        { "role": "assistant", "content": "again", "tool_calls": [chat_call("3", json!({}))] },
    ]);
    let function = json!({ "name": "add", "description": "Adds", "parameters": parameters });

    let input = convert(&tools, &output).unwrap();
    assert_eq!(*input.without_variables(), Input::Messages(Message::list_from_json("", messages).unwrap()));
    let [tools_text, ..] = input.variables().unwrap().to_fields();
    assert_eq!(tools_text, json!([{ "type": "function", "function": function }]).to_string());
}

#[test]
fn tools_that_a_template_cannot_show_are_refused() {
    let answer = json!([{ "role": "assistant", "content": "4" }]);
    let tools = json!([{ "type": "function", "name": "add" }]);
    let image = json!([{ "type": "function_call_output", "output": [{ "type": "input_image" }] }]);

    for (tools, output, expected) in [
        (json!([{ "type": "web_search" }]), answer.clone(), "responses_create_params.tools[0]: expected a tool of"),
        (json!("add"), answer, "responses_create_params.tools: expected a list"),
        (json!([]), json!([call("1", "{}")]), "responses_create_params.tools: the rollout calls functions"),
        (tools.clone(), json!([{ "type": "function_call" }]), "response.output[0]: expected a name"),
        (tools, image, "response.output[0]: expected text output"),
    ] {
        let error = convert(&tools, &output).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
}
