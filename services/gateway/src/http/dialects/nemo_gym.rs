//! NeMo Gym's resources servers, which verifiers supports as well. `/verify` returns its request with a reward. At the
//! end, an agent gets a summary of all rollouts from `/aggregate_metrics`.

use std::collections::BTreeMap;
use std::time::Duration;

use prompt::{Input, Message};
use runtime::axum::Json;
use runtime::axum::response::IntoResponse as _;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::exchange::{Clients, ConversationScore, Route, ScoreBody, ScoringRequest, ScoringResult, score};
use super::fields::Inputs;
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::post("/seed_session", &CLIENTS, |_| Box::pin(async { Ok(Json(json!({})).into_response()) })),
    Route::post("/verify", &CLIENTS, score::<Rollout>),
    Route::post("/aggregate_metrics", &CLIENTS, |call| {
        Box::pin(async move { Ok(Json(metrics(&call.read::<Rollouts>()?)).into_response()) })
    }),
    // a rollout can be scored at any time
    Route::get("/reverify_mode", &CLIENTS, |_| Box::pin(async { Ok(Json("stateless").into_response()) })),
];

const CLIENTS: Clients =
    Clients { patience: Some(Duration::from_secs(300)), error: |problem, _| Value::String(problem.to_string()) };

/// A row of a data set, with the request to the policy and its response, as in OpenAI's Responses API.
#[derive(Deserialize, Serialize)]
struct Rollout {
    responses_create_params: Map<String, Value>,
    response: Map<String, Value>,
    #[serde(flatten)]
    row: Map<String, Value>,
}

#[derive(Serialize)]
struct Verified {
    #[serde(flatten)]
    rollout: Rollout,
    reward: f32,
}

/// The responses of `/verify` for a whole data set.
#[derive(Deserialize)]
struct Rollouts {
    verify_responses: Vec<Map<String, Value>>,
}

/// The numbers of several rollouts, by the names of their fields.
type Columns<'a> = BTreeMap<&'a str, Vec<f64>>;

/// Field with the number of a rollout's task.
const TASK: &str = "_ng_task_index";
/// Field with the number of a rollout within its task.
const ROLLOUT: &str = "_ng_rollout_index";

impl ScoreBody for Rollout {
    type Answer = Verified;

    fn request(&mut self) -> Result<ScoringRequest, Problem> {
        let request = &self.responses_create_params;
        let is_empty = |tools: &Value| tools.is_null() || tools.as_array().is_some_and(Vec::is_empty);
        if !request.get("tools").is_none_or(is_empty) {
            return Err(Problem::bad_request("responses_create_params.tools", "tools are not supported"));
        }
        let mut messages = Vec::new();
        if let Some(Value::String(instructions)) = request.get("instructions") {
            messages.push(json!({ "role": "system", "content": instructions }));
        }
        match request.get("input") {
            Some(Value::String(text)) => messages.push(json!({ "role": "user", "content": text })),
            input => turns("responses_create_params.input", input, &mut messages)?,
        }
        turns("response.output", self.response.get("output"), &mut messages)?;
        let messages =
            messages.into_iter().enumerate().map(|(number, it)| Message::from_json(&format!("messages[{number}]"), it));
        let turns = messages.collect::<Result<_, _>>().map_err(|error| Problem::from(&error))?;
        Ok(ScoringRequest {
            inputs: Inputs { list: vec![Input::Messages(turns)], field: "response", is_list: false },
            ..ScoringRequest::default()
        })
    }

    fn answer(self, scores: ScoringResult) -> Verified {
        Verified { rollout: self, reward: scores.each.first().map_or(f32::NAN, ConversationScore::score) }
    }
}

/// Converts the items of a list to messages. Reasoning is added to the message that follows it.
fn turns(at: &str, items: Option<&Value>, messages: &mut Vec<Value>) -> Result<(), Problem> {
    let items = items.and_then(Value::as_array).ok_or_else(|| Problem::bad_request(at, "expected a list of items"))?;
    let mut thought = None;
    for (number, item) in items.iter().enumerate() {
        let wrong = |message: &str| Problem::bad_request(&format!("{at}[{number}]"), message);
        match item.get("type").and_then(Value::as_str) {
            None | Some("message") => {
                let content = item.get("content").and_then(text).ok_or_else(|| wrong("expected text content"))?;
                let mut message = json!({ "role": item.get("role"), "content": content });
                if let Some(thought) = thought.take() {
                    message["reasoning_content"] = Value::String(thought);
                }
                messages.push(message);
            }
            Some("reasoning") => thought = item.get("summary").and_then(text),
            Some(kind) => return Err(wrong(&format!("items of type {kind:?} are not supported"))),
        }
    }
    Ok(())
}

/// Returns a text, or the texts of its parts.
fn text(content: &Value) -> Option<String> {
    match content {
        Value::String(text) => Some(text.clone()),
        Value::Array(parts) => parts.iter().map(|part| part.get("text")?.as_str()).collect(),
        _ => None,
    }
}

// === /aggregate_metrics ===

/// Summarizes the numbers of the rollouts, over all of them and for each task.
fn metrics(Rollouts { verify_responses: rollouts }: &Rollouts) -> Value {
    let (mut all, mut tasks) = (Columns::new(), BTreeMap::<u64, Columns<'_>>::new());
    for rollout in rollouts {
        let task = tasks.entry(rollout.get(TASK).and_then(Value::as_u64).unwrap_or_default()).or_default();
        for (name, number) in numbers(rollout) {
            all.entry(name).or_default().push(number);
            task.entry(name).or_default().push(number);
        }
    }
    let tasks = tasks.into_iter().map(|(task, columns)| {
        let mut summary = summary(columns);
        summary.insert(TASK.to_owned(), task.into());
        summary
    });
    let (tasks, all) = (tasks.collect::<Vec<_>>(), summary(all));
    let means: Map<String, Value> = all.clone().into_iter().filter(|(name, _)| name.starts_with("mean/")).collect();
    json!({ "group_level_metrics": tasks, "agent_metrics": all, "key_metrics": means })
}

/// Returns the numbers of a rollout, including the policy's tokens. A flag becomes 0 or 1.
fn numbers(rollout: &Map<String, Value>) -> BTreeMap<&str, f64> {
    let usage = rollout.get("response").and_then(|response| response.get("usage")?.as_object());
    let fields = rollout.iter().chain(usage.into_iter().flatten());
    let numbers = fields.filter_map(|(name, value)| {
        let number = value.as_bool().map_or_else(|| value.as_f64(), |flag| Some(f64::from(flag)))?;
        Some((name.as_str(), number)).filter(|(name, _)| ![TASK, ROLLOUT].contains(name))
    });
    numbers.collect()
}

/// Returns the mean, extremes, median and standard deviation of each column. No column may be empty.
fn summary(columns: Columns<'_>) -> Map<String, Value> {
    let mut summary = Map::new();
    for (name, mut values) in columns {
        values.sort_by(f64::total_cmp);
        let (last, count) = (values.len() - 1, values.len() as f64);
        let mean = values.iter().sum::<f64>() / count;
        let squares: f64 = values.iter().map(|value| (value - mean).powi(2)).sum();
        let median = f64::midpoint(values[last / 2], values[last.div_ceil(2)]);
        let deviation = (squares / (count - 1.0).max(1.0)).sqrt();
        let all = [("mean", mean), ("max", values[last]), ("min", values[0]), ("median", median), ("std", deviation)];
        summary.extend(all.map(|(what, value)| (format!("{what}/{name}"), value.into())));
    }
    summary
}
