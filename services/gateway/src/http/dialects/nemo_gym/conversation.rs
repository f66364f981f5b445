//! Converts a request and a response of OpenAI's Responses API to the messages and tools that chat templates read.

use prompt::{Input, ItemError, Message, TemplateVariables};
use serde_json::{Map, Value, json};

use crate::problem::Problem;

const TOOLS_PATH: &str = "responses_create_params.tools";
/// The fields of a function in the order in which chat templates usually get them.
const FUNCTION_FIELDS: [&str; 3] = ["name", "description", "parameters"];

/// Returns the conversation of a rollout. `params` is the request to the policy.
pub(super) fn conversation(params: &Map<String, Value>, response: &Map<String, Value>) -> Result<Input, Problem> {
    let mut messages = Vec::new();
    if let Some(Value::String(instructions)) = params.get("instructions") {
        messages.push(json!({ "role": "system", "content": instructions }));
    }
    match params.get("input") {
        Some(Value::String(text)) => messages.push(json!({ "role": "user", "content": text })),
        input => append_messages("responses_create_params.input", input, &mut messages)?,
    }
    append_messages("response.output", response.get("output"), &mut messages)?;

    // a template that does not read tools refuses them, but would leave out their calls in silence
    let tools = convert_tools(params.get("tools"))?;
    if tools.is_empty() && messages.iter().any(|message| message.get("tool_calls").is_some()) {
        return Err(Problem::bad_request(TOOLS_PATH, "the rollout calls functions: list their definitions"));
    }

    to_input(messages, tools.into()).map_err(|error| Problem::from(&error))
}

fn to_input(messages: Vec<Value>, mut tools: Value) -> Result<Input, ItemError> {
    let parse = |(index, message)| Message::from_json(&format!("messages[{index}]"), message);
    let messages = messages.into_iter().enumerate().map(parse).collect::<Result<_, _>>()?;
    let variables =
        TemplateVariables::from_fields(|field| Ok(if field == "tools" { tools.take() } else { Value::Null }))?;
    Ok(Input::Messages(messages).with_variables(variables))
}

/// Converts the definitions of functions to those of chat completions.
fn convert_tools(tools: Option<&Value>) -> Result<Vec<Value>, Problem> {
    let tools = match tools {
        None | Some(Value::Null) => return Ok(Vec::new()),
        Some(Value::Array(tools)) => tools,
        Some(_) => return Err(Problem::bad_request(TOOLS_PATH, "expected a list of tools")),
    };

    let mut converted = Vec::new();
    for (index, tool) in tools.iter().enumerate() {
        let Some(fields) = tool.as_object().filter(|_| tool["type"] == "function" && tool["name"].is_string()) else {
            let problem = "expected a tool of type \"function\" with a name: chat templates know no others";
            return Err(Problem::bad_request(&format!("{TOOLS_PATH}[{index}]"), problem));
        };

        let mut function: Map<_, _> = FUNCTION_FIELDS.into_iter().map(|name| (name.to_owned(), Value::Null)).collect();
        function.extend(fields.clone());
        // `strict` constrains the sampling of the policy, and is not part of its prompt
        function.retain(|name, value| !value.is_null() && name != "type" && name != "strict");
        converted.push(json!({ "type": "function", "function": function }));
    }
    Ok(converted)
}

/// Converts the items of a list to messages. Reasoning is added to the message that follows it, and calls of functions
/// to the assistant's message before them.
fn append_messages(path: &str, items: Option<&Value>, messages: &mut Vec<Value>) -> Result<(), Problem> {
    let items =
        items.and_then(Value::as_array).ok_or_else(|| Problem::bad_request(path, "expected a list of items"))?;

    let mut reasoning = None;
    for (index, item) in items.iter().enumerate() {
        let invalid = |message: &str| Problem::bad_request(&format!("{path}[{index}]"), message);
        let text = |field: &str| content_text(&item[field]).ok_or_else(|| invalid(&format!("expected text {field}")));

        let mut message = match item["type"].as_str() {
            None | Some("message") => json!({ "role": item["role"], "content": text("content")? }),
            Some("reasoning") => {
                reasoning = content_text(&item["summary"]);
                continue;
            }
            Some("function_call") => {
                let call = tool_call(item).ok_or_else(|| invalid("expected a name and arguments as text"))?;
                let open_turn = messages.pop_if(|last| last["role"] == "assistant" && reasoning.is_none());
                with_call(open_turn.unwrap_or_else(|| json!({ "role": "assistant", "content": "" })), call)
            }
            Some("function_call_output") => {
                json!({ "role": "tool", "content": text("output")?, "tool_call_id": item["call_id"] })
            }
            Some(kind) => return Err(invalid(&format!("items of type {kind:?} are not supported"))),
        };

        if let Some(reasoning) = reasoning.take() {
            message["reasoning_content"] = Value::String(reasoning);
        }
        messages.push(message);
    }
    Ok(())
}

/// Converts an item of the type `function_call`.
fn tool_call(item: &Value) -> Option<Value> {
    let text = item["arguments"].as_str()?;
    // templates expect an object, but a policy can write anything
    let arguments = serde_json::from_str(text).ok().filter(Value::is_object).unwrap_or_else(|| Value::from(text));

    let function = json!({ "name": item["name"].as_str()?, "arguments": arguments });
    Some(json!({ "id": item["call_id"], "type": "function", "function": function }))
}

fn with_call(mut message: Value, call: Value) -> Value {
    match &mut message["tool_calls"] {
        Value::Array(calls) => calls.push(call),
        absent => *absent = json!([call]),
    }
    message
}

/// Returns a text, or the texts of its parts.
fn content_text(content: &Value) -> Option<String> {
    match content {
        Value::String(text) => Some(text.clone()),
        Value::Array(parts) => parts.iter().map(|part| part.get("text")?.as_str()).collect(),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
