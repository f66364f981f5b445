//! NeMo Gym's resources servers, which verifiers supports as well. `/verify` returns its request with a reward. At the
//! end, an agent gets a summary of all rollouts from `/aggregate_metrics`.

use std::collections::BTreeMap;
use std::time::Duration;

use runtime::axum::Json;
use runtime::axum::response::IntoResponse as _;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use crate::exchange::{ClientProfile, ConversationScore, DialectRequest, ScoreBody, ScoreParams, ScoringResult, score};
use crate::http::Route;
use crate::problem::Problem;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::post("/seed_session", &CLIENTS, |_| Box::pin(async { Ok(Json(json!({})).into_response()) })),
    Route::post("/verify", &CLIENTS, score::<Rollout>),
    Route::post("/aggregate_metrics", &CLIENTS, |request| {
        Box::pin(async move { Ok(Json(aggregate_metrics(&request.parse_body::<Rollouts>()?)).into_response()) })
    }),
    // a rollout can be scored at any time
    Route::get("/reverify_mode", &CLIENTS, |_| Box::pin(async { Ok(Json("stateless").into_response()) })),
];

const CLIENTS: ClientProfile = ClientProfile {
    wait_timeout: Some(Duration::from_secs(300)),
    error_body: |problem, _| Value::String(problem.to_string()),
};

/// A row of a data set, with the request to the policy and its response, as in OpenAI's Responses API.
#[derive(Deserialize, Serialize)]
struct Rollout {
    responses_create_params: Box<RawValue>,
    response: Box<RawValue>,
    #[serde(flatten)]
    row: Map<String, Value>,
}

/// The response of `/verify`.
#[derive(Serialize)]
struct VerifiedRollout {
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
const TASK_INDEX_FIELD: &str = "_ng_task_index";
/// Field with the number of a rollout within its task.
const ROLLOUT_INDEX_FIELD: &str = "_ng_rollout_index";

impl ScoreBody for Rollout {
    type Response = VerifiedRollout;

    fn take_params(&mut self, request: &DialectRequest) -> Result<ScoreParams, Problem> {
        let row = serde_json::to_vec(self).map_err(|_| Problem::internal())?;
        ScoreParams::from_row("response", &row, request.reading(None)?)
    }

    fn into_response(self, scores: ScoringResult) -> VerifiedRollout {
        VerifiedRollout {
            rollout: self,
            reward: scores.conversations.first().map_or(f32::NAN, ConversationScore::score),
        }
    }
}

// === /aggregate_metrics ===

/// Summarizes the numbers of the rollouts, over all of them and for each task.
fn aggregate_metrics(rollouts: &Rollouts) -> Value {
    let mut overall = Columns::new();
    let mut by_task = BTreeMap::<u64, Columns<'_>>::new();
    for rollout in &rollouts.verify_responses {
        let task_index = rollout.get(TASK_INDEX_FIELD).and_then(Value::as_u64).unwrap_or_default();
        let task = by_task.entry(task_index).or_default();
        for (name, number) in numeric_fields(rollout) {
            overall.entry(name).or_default().push(number);
            task.entry(name).or_default().push(number);
        }
    }

    let mut task_summaries = Vec::new();
    for (task_index, columns) in by_task {
        let mut summary = summarize(columns);
        summary.insert(TASK_INDEX_FIELD.to_owned(), task_index.into());
        task_summaries.push(summary);
    }

    let summary = summarize(overall);
    let means: Map<String, Value> = summary.clone().into_iter().filter(|(name, _)| name.starts_with("mean/")).collect();
    json!({ "group_level_metrics": task_summaries, "agent_metrics": summary, "key_metrics": means })
}

/// Returns the numbers of a rollout, including the policy's tokens. A flag becomes 0 or 1.
fn numeric_fields(rollout: &Map<String, Value>) -> BTreeMap<&str, f64> {
    let usage = rollout.get("response").and_then(|response| response.get("usage")?.as_object());
    let fields = rollout.iter().chain(usage.into_iter().flatten());
    let numbers = fields.filter_map(|(name, value)| {
        let number = value.as_bool().map_or_else(|| value.as_f64(), |flag| Some(f64::from(flag)))?;
        Some((name.as_str(), number)).filter(|(name, _)| ![TASK_INDEX_FIELD, ROLLOUT_INDEX_FIELD].contains(name))
    });
    numbers.collect()
}

/// Returns the mean, extremes, median and standard deviation of each column. No column may be empty.
fn summarize(columns: Columns<'_>) -> Map<String, Value> {
    let mut summary = Map::new();
    for (name, mut values) in columns {
        values.sort_by(f64::total_cmp);

        let last = values.len() - 1;
        let count = values.len() as f64;
        let mean = values.iter().sum::<f64>() / count;
        let squares: f64 = values.iter().map(|value| (value - mean).powi(2)).sum();
        let median = f64::midpoint(values[last / 2], values[last.div_ceil(2)]);
        let deviation = (squares / (count - 1.0).max(1.0)).sqrt();

        let statistics =
            [("mean", mean), ("max", values[last]), ("min", values[0]), ("median", median), ("std", deviation)];
        summary.extend(statistics.map(|(statistic, value)| (format!("{statistic}/{name}"), value.into())));
    }
    summary
}
