//! The HTTP API: the page, and dialects over the [`ScoringService`], in a file each.
//!
//! A dialect is the API of another server. It defines the bodies of requests and responses, and the behaviour of its
//! clients. It does not know other dialects, protobuf or the core.
//!
//! | module | job |
//! |---|---|
//! | `paths`, `route` | select the dialect of a request |
//! | `dialects` | convert a body to [`ScoreParams`], and a [`ScoringResult`] to a response |
//! | `exchange` | everything between these two conversions |
//! | `labels` | requests for the probabilities of tokens, instead of scores |
//! | `params`, `scores` | the types that dialects and `exchange` pass to each other |
//! | `fields`, `inputs`, `items`, `json` | the parts of bodies that dialects have in common |
//! | `clients` | error responses |
//! | `hosts`, `origins` | middleware for browsers: host names and CORS |
//! | `page`, `openapi` | the status page, and the description of Assay's own API |

mod clients;
pub(crate) mod dialects;
mod exchange;
mod fields;
mod hosts;
mod inputs;
mod items;
mod json;
mod labels;
mod openapi;
pub(crate) mod origins;
mod page;
mod params;
mod paths;
mod route;
mod scores;

use std::sync::Arc;

use runtime::axum::extract::Request;
use runtime::axum::http::StatusCode;
use runtime::axum::middleware::from_fn_with_state;
use runtime::axum::response::{IntoResponse, Response};
use runtime::axum::routing::get;
use runtime::axum::{Json, Router};
use tonic::Status;

use self::clients::{ClientProfile, openai_error, plain_error};
pub(crate) use self::exchange::{DialectRequest, ScoreBody};
use self::exchange::{PreparedCall, score, unix_seconds};
pub(crate) use self::fields::{Document, Documents, OtherFields, Strings, Truncation};
use self::fields::{OpenAiList, TokenUsage, texts_to_rank};
pub(crate) use self::hosts::Hosts;
use self::inputs::{Inputs, TemplateFields, TextInput};
use self::items::QueryItems;
use self::json::{parse_json, parse_value};
use self::labels::{LabelParams, insert_mass_header, label_probabilities, read_labels};
pub(crate) use self::params::ScoreParams;
use self::params::{Activation, MissingSide, PartLimits};
pub(crate) use self::paths::describe_paths;
pub use self::paths::{check_dialects, endpoints};
use self::route::Route;
pub(crate) use self::scores::ConversationScore;
use self::scores::{ScoringResult, score_headers};
use crate::headers::speaks_grpc;
use crate::observer::Observer;
use crate::options::Dialects;
use crate::scoring::ScoringService;
use crate::versions::Versions;

/// State that all handlers share.
pub(crate) struct HttpState {
    pub(crate) scoring: Arc<ScoringService>,
    pub(crate) observer: Observer,
    pub(crate) versions: Arc<Versions>,
    /// Settings of the dialects.
    pub(crate) dialects: Dialects,
}

/// Creates the routes of the page and of all dialects. Requests have to use a known host name.
pub(crate) fn routes(state: Arc<HttpState>, hosts: Hosts) -> Router {
    page::routes()
        .merge(paths::routes(&state.dialects))
        .route("/openapi.json", get(async || Json(openapi::description())))
        .route_layer(from_fn_with_state(Arc::new(hosts), hosts::check_host))
        .with_state(state)
}

/// Handles requests to unknown paths, over HTTP or gRPC.
pub(crate) async fn not_found(request: Request) -> Response {
    if speaks_grpc(request.headers()) {
        return Status::unimplemented("").into_http();
    }

    let error = format!("nothing is served at {}", request.uri().path());
    (StatusCode::NOT_FOUND, Json(serde_json::json!({ "error": error }))).into_response()
}
