//! Sends a row on each route that can express it, and returns what the model reads of it.

use std::collections::BTreeMap;

use proto::v1;
use proto::v1::reward_service_client::RewardServiceClient;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tonic::transport::Channel;

use crate::support::assay::{assay, jsonl};
use crate::support::http::post;
use crate::support::up::UpServer;

/// A row with the options of its request.
#[derive(Deserialize)]
pub(super) struct Case {
    pub(super) name: String,
    row: Value,
    #[serde(default)]
    options: Map<String, Value>,
}

/// The answer of a route to a case.
pub(super) struct Answer {
    /// The checksum of the token ids, a reward, or [`REFUSED`].
    pub(super) value: String,
    /// The rendered texts, or the error.
    pub(super) text: String,
}

/// An HTTP route of a dialect.
#[derive(Deserialize)]
pub(super) struct DialectRoute {
    pub(super) name: String,
    pub(super) address: String,
    /// The body, in which a string such as `"$prompt"` stands for one of [`Case::placeholders`].
    body: Value,
    /// The start of the names of its cases.
    #[serde(default)]
    only: String,
}

pub(super) const REFUSED: &str = "refused";

// === impl Answer ===

impl Answer {
    fn refused(error: &impl ToString) -> Self {
        Self { value: REFUSED.to_owned(), text: error.to_string() }
    }

    /// Sums up the results of a case, which have `ids` and `text`, or `questions` with those.
    fn from_results(results: &[Value]) -> Self {
        let mut ids = String::new();
        let mut text = String::new();
        for result in results {
            let sequences = match result["questions"].as_array() {
                Some(questions) if !questions.is_empty() => questions,
                _ => std::slice::from_ref(result),
            };
            for sequence in sequences {
                if sequence["ids"].as_array().is_none_or(Vec::is_empty) {
                    return Self::refused(result);
                }
                ids += &sequence["ids"].to_string();
                text += &sequence["text"].to_string();
            }
        }
        Self { value: format!("{:08x}", crc32fast::hash(ids.as_bytes())), text }
    }

    fn from_post(up: &UpServer, address: &str, body: &Value) -> Self {
        let (status, response) = post(&up.endpoint, address, body);
        assert!(status < 500, "{address} {body}: {response}");
        let Some(items) = response["items"].as_array() else { return Self::refused(&response) };

        let results: Vec<_> = items.iter().flat_map(|item| item["results"].as_array().unwrap().clone()).collect();
        Self::from_results(&results)
    }
}

// === impl Case ===

impl Case {
    pub(super) fn through_rest(&self, up: &UpServer) -> Answer {
        Answer::from_post(up, "/assay/v1/tokenize", &json!({"items": [self.row], "options": self.options}))
    }

    /// Returns the first reward, which shows the weights of a rubric. Its last digits depend on the machine's `exp`.
    pub(super) fn reward(&self, up: &UpServer) -> Answer {
        let (_, response) = post(&up.endpoint, "/assay/v1/score", &json!({"items": [self.row]}));
        let result = &response["items"][0]["results"][0];
        match result["score"].as_f64() {
            Some(score) => Answer { value: format!("{score:.4}"), text: result.to_string() },
            None => Answer::refused(result),
        }
    }

    pub(super) fn through_dialect(&self, up: &UpServer, route: &DialectRoute) -> Option<Answer> {
        if !self.name.starts_with(&route.only) {
            return None;
        }
        let body = fill(&route.body, &self.placeholders())?;

        let mut address = format!("/assay/v1/explain{}", route.address);
        for option in self.option_pairs() {
            address.push(if address.contains('?') { '&' } else { '?' });
            address += &option;
        }
        Some(Answer::from_post(up, &address, &body))
    }

    pub(super) async fn through_grpc(&self, client: &mut RewardServiceClient<Channel>) -> Option<Answer> {
        let request = v1::TokenizeRequest { items: vec![self.wire_item()?], options: Some(self.wire_options()) };
        let item = client.tokenize(request).await.unwrap().into_inner().items.remove(0);

        let mut results = Vec::new();
        for v1::Tokenized { ids, text, error, questions, .. } in item.conversations {
            let questions: Value = questions.iter().map(|one| json!({"ids": one.ids, "text": one.text})).collect();
            results.push(json!({"ids": ids, "text": text, "error": error, "questions": questions}));
        }
        Some(Answer::from_results(&results))
    }

    /// Returns the options as `name=value`.
    fn option_pairs(&self) -> impl Iterator<Item = String> {
        self.options.iter().map(|(name, value)| format!("{name}={value}").replace('"', ""))
    }

    /// Returns the columns of the row, and the other forms that its prompt and response have in requests.
    fn placeholders(&self) -> Value {
        let mut values = self.row.clone();
        let prompt = &self.row["prompt"];
        let response = &self.row["response"];
        if let (Some(prompt), Some(response)) = (prompt.as_str(), response.as_str()) {
            values["prompt_text"] = json!(prompt);
            values["text"] = json!(format!("{prompt}{response}"));
        }
        if let (Some(before), Some(after)) = (as_messages("user", prompt), as_messages("assistant", response)) {
            values["response_messages"] = json!(after);
            values["messages"] = json!([before, after].concat());
        }
        values
    }

    fn wire_item(&self) -> Option<v1::Item> {
        let row = &self.row;
        let input = if let Some(text) = row["text"].as_str() {
            v1::item::Input::Text(text.to_owned())
        } else if let Some(messages) = row.get("messages") {
            v1::item::Input::Messages(wire_messages(messages)?)
        } else {
            let prompt = match &row["prompt"] {
                Value::String(text) => v1::group::Prompt::Text(text.clone()),
                messages => v1::group::Prompt::Messages(wire_messages(messages)?),
            };
            let responses = row.get("responses").cloned().unwrap_or_else(|| json!([row["response"]]));
            v1::item::Input::Group(v1::Group {
                prompt: Some(prompt),
                responses: serde_json::from_value(responses).ok()?,
            })
        };
        Some(v1::Item { tools: json_field(row, "tools"), rubric: json_field(row, "rubric"), ..input.into() })
    }

    fn wire_options(&self) -> v1::Options {
        let mut options = v1::Options::default();
        for (name, value) in &self.options {
            let variant = format!("{name}_{}", value.as_str().unwrap_or_default()).to_uppercase();
            match name.as_str() {
                "max_length" => options.max_length = u32::deserialize(value).unwrap(),
                "reasoning" => options.set_reasoning(v1::Reasoning::from_str_name(&variant).unwrap()),
                "system_message" => options.set_system_message(v1::SystemMessage::from_str_name(&variant).unwrap()),
                "truncation" => options.set_truncation(v1::Truncation::from_str_name(&variant).unwrap()),
                _ => panic!("{}: add the option {name} here", self.name),
            }
        }
        options
    }
}

/// Gives the cases to `assay inspect`, in one file for each set of options. Returns the answers by name.
pub(super) fn through_files<'c>(model_flags: &[&str], cases: &'c [Case]) -> BTreeMap<&'c str, Answer> {
    let mut files = BTreeMap::<Vec<String>, Vec<&Case>>::new();
    for case in cases {
        let flags =
            case.option_pairs().map(|pair| format!("--{pair}").replace('_', "-").replace("truncation", "truncate"));
        files.entry(flags.collect()).or_default().push(case);
    }

    let mut answers = BTreeMap::new();
    for (flags, cases) in files {
        let mut arguments = [&["inspect", "--json", "--input", "-"], model_flags].concat();
        arguments.extend(flags.iter().map(String::as_str));
        let output = assay(&arguments, jsonl(cases.iter().map(|case| case.row.clone())).as_bytes());

        let mut results = vec![Vec::new(); cases.len()];
        for line in output.stdout.lines() {
            let line: Value = serde_json::from_str(line).unwrap();
            let result = json!({"ids": line["input_ids"], "text": line["text"], "error": line["error"]});
            results[usize::deserialize(&line["line"]).unwrap() - 1].push(result);
        }
        for (case, results) in cases.iter().zip(results) {
            assert!(!results.is_empty(), "{}: {}", case.name, output.stderr);
            answers.insert(case.name.as_str(), Answer::from_results(&results));
        }
    }
    answers
}

/// Replaces the placeholders in a body. Returns `None` if one has no value.
fn fill(body: &Value, values: &Value) -> Option<Value> {
    match body {
        Value::String(text) if text.starts_with('$') => values.get(&text[1..]).cloned(),
        Value::Array(elements) => elements.iter().map(|element| fill(element, values)).collect(),
        Value::Object(fields) => fields.iter().map(|(name, field)| Some((name, fill(field, values)?))).collect(),
        _ => Some(body.clone()),
    }
}

fn as_messages(role: &str, value: &Value) -> Option<Vec<Value>> {
    match value {
        Value::String(text) => Some(vec![json!({"role": role, "content": text})]),
        _ => value.as_array().cloned(),
    }
}

fn json_field(object: &Value, name: &str) -> String {
    object.get(name).map(Value::to_string).unwrap_or_default()
}

fn wire_messages(list: &Value) -> Option<v1::Messages> {
    let mut messages = Vec::new();
    for message in list.as_array()? {
        let reasoning = message.get("reasoning_content");
        messages.push(v1::Message {
            role: message["role"].as_str()?.to_owned(),
            content: Option::<String>::deserialize(&message["content"]).ok()?.unwrap_or_default(),
            tool_calls: json_field(message, "tool_calls"),
            extra: reasoning.map(|text| json!({"reasoning_content": text}).to_string()).unwrap_or_default(),
            ..v1::Message::default()
        });
    }
    Some(v1::Messages { messages })
}
