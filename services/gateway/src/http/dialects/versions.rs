//! Lists and changes the versions of a model. vLLM's routes for sleeping do the same for all models, so that a
//! trainer can use the devices itself between its steps.
//!
//! | route | effect |
//! |---|---|
//! | `GET /assay/v1/versions?model=NAME` | returns the versions |
//! | `POST /assay/v1/versions/ACTION` | `load`, `promote`, `rollback`, `unload`, `sleep` or `wake`; returns the versions |
//! | `POST /assay/v1/versions/compare` | compares a loaded version with the served one on live traffic; returns when done |
//! | `POST /sleep` | returns when replicas have freed the memory of their weights |
//! | `POST /wake_up` | returns when a replica is ready again |
//! | `GET /is_sleeping` | `{"is_sleeping": false}` |

use proto::v1::{ChangeVersionsRequest, CompareVersionsRequest, VersionAction};
use runtime::axum::Json;
use runtime::axum::extract::Query;
use runtime::axum::response::{IntoResponse as _, Response};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use super::assay;
use crate::exchange::{ClientProfile, DialectRequest, openai_error};
use crate::http::Route;
use crate::problem::Problem;
use crate::versions::wait_until_ended;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::get("/v1/versions", &assay::CLIENTS, |request| Box::pin(list(request))),
    Route::post("/v1/versions/load", &assay::CLIENTS, |request| Box::pin(change(request, VersionAction::Load))),
    Route::post("/v1/versions/promote", &assay::CLIENTS, |request| Box::pin(change(request, VersionAction::Promote))),
    Route::post("/v1/versions/rollback", &assay::CLIENTS, |request| Box::pin(change(request, VersionAction::Rollback))),
    Route::post("/v1/versions/unload", &assay::CLIENTS, |request| Box::pin(change(request, VersionAction::Unload))),
    Route::post("/v1/versions/sleep", &assay::CLIENTS, |request| Box::pin(change(request, VersionAction::Sleep))),
    Route::post("/v1/versions/wake", &assay::CLIENTS, |request| Box::pin(change(request, VersionAction::Wake))),
    Route::post("/v1/versions/compare", &assay::CLIENTS, |request| Box::pin(compare(request))),
];

pub(in crate::http) const SLEEP: &[Route] = &[
    Route::post("/sleep", &CLIENTS, |request| Box::pin(sleep(request))).without_conversations(),
    Route::post("/wake_up", &CLIENTS, |request| Box::pin(wake_up(request))).without_conversations(),
    Route::get("/is_sleeping", &CLIENTS, |request| Box::pin(is_sleeping(request))),
];

const CLIENTS: ClientProfile = ClientProfile { wait_timeout: None, error_body: openai_error };

/// Returns true for the paths of these routes, with any prefix.
pub(crate) fn is_control_path(path: &str) -> bool {
    ROUTES.iter().chain(SLEEP).any(|route| path.ends_with(route.path))
}

/// vLLM's default level of sleep.
const DEFAULT_SLEEP_LEVEL: u32 = 1;

/// The model whose versions are listed.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ListedModel {
    model: String,
}

/// The parameters of `/sleep`.
#[derive(Deserialize)]
struct SleepParameters {
    /// Only repeated in the response: replicas free all weights at any level.
    level: Option<u32>,
}

/// A change. Which fields it needs depends on the action.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(in crate::http) struct ChangeBody {
    /// Name of the model. Not required if only one is served.
    model: String,
    /// Generation to promote or unload. For `load`, by default the next free number.
    generation: u64,
    /// Checkpoint to load: a folder of the replicas, or owner/name on the hub.
    source: String,
    /// Adapter to load.
    adapter: String,
    /// Loads the weights instead of the served ones, one replica after another.
    replace: bool,
    /// Digest that the loaded files must have.
    digest: String,
    /// Refuses the change unless this generation is served.
    expect: u64,
    /// Unloads or replaces a generation even if a pinned API key has had its scores in the last ten minutes.
    force: bool,
}

/// A comparison of a version with the one that is served.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(in crate::http) struct CompareBody {
    /// Name of the model. Not required if only one is served.
    model: String,
    /// Generation of the loaded version.
    generation: u64,
    /// Share of the conversations to compare, from 0 to 1.
    share: f64,
    /// Number of conversations after which the comparison ends.
    conversations: u64,
    /// Time after which the comparison ends.
    seconds: f64,
}

async fn list(request: DialectRequest) -> Result<Response, Problem> {
    let query = Query::<ListedModel>::try_from_uri(&request.uri);
    let Query(ListedModel { model }) = query.map_err(|error| Problem::bad_request("", error.to_string()))?;
    Ok(Json(request.state.versions.list(&request.headers, &model).await?).into_response())
}

async fn change(request: DialectRequest, action: VersionAction) -> Result<Response, Problem> {
    let ChangeBody { model, generation, source, adapter, replace, digest, expect, force } =
        if request.body.is_empty() { ChangeBody::default() } else { request.parse_body()? };
    let change = ChangeVersionsRequest {
        model,
        action: action.into(),
        generation,
        source,
        adapter,
        replace,
        digest,
        expect,
        force,
    };

    let changed = request.state.versions.change(&request.headers, change).await?;
    Ok(Json(changed.versions).into_response())
}

async fn compare(request: DialectRequest) -> Result<Response, Problem> {
    let CompareBody { model, generation, share, conversations, seconds } = request.parse_body()?;
    let compare = CompareVersionsRequest { model, generation, share, conversations, seconds };

    let mut comparison = request.state.versions.compare(&request.headers, &compare).await?;
    wait_until_ended(&mut comparison).await;
    let comparison = comparison.borrow().clone();
    Ok(Json(comparison).into_response())
}

async fn sleep(request: DialectRequest) -> Result<Response, Problem> {
    let query = Query::<SleepParameters>::try_from_uri(&request.uri);
    let Query(SleepParameters { level }) = query.map_err(|error| Problem::bad_request("level", error.to_string()))?;

    request.state.versions.sleep(&request.headers, true).await?;
    Ok(Json(json!({ "status": "sleeping", "level": level.unwrap_or(DEFAULT_SLEEP_LEVEL) })).into_response())
}

/// Wakes the replicas. The response has no tags, because they always load everything.
async fn wake_up(request: DialectRequest) -> Result<Response, Problem> {
    request.state.versions.sleep(&request.headers, false).await?;
    Ok(Json(json!({ "status": "awake", "tags": null })).into_response())
}

async fn is_sleeping(request: DialectRequest) -> Result<Response, Problem> {
    let is_sleeping = request.state.versions.is_asleep(&request.headers).await?;
    Ok(Json(json!({ "is_sleeping": is_sleeping })).into_response())
}
