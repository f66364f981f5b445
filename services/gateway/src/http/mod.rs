//! The HTTP API: the page, and dialects over the [`ScoringService`], in a file each.
//!
//! A dialect is the API of another server. It defines the bodies of requests and responses, and the behaviour of its
//! clients. It does not know other dialects, protobuf or the core. Shared code is in `exchange` and `fields`, and
//! `paths` maps paths to dialects.

pub(crate) mod dialects;
mod exchange;
mod fields;
mod hosts;
mod openapi;
pub(crate) mod origins;
mod page;
mod paths;

use std::sync::Arc;

use runtime::axum::extract::Request;
use runtime::axum::http::StatusCode;
use runtime::axum::middleware::from_fn_with_state;
use runtime::axum::response::{IntoResponse, Response};
use runtime::axum::routing::get;
use runtime::axum::{Json, Router};
use tonic::Status;

pub(crate) use self::exchange::{ConversationScore, DialectRequest, ScoreBody, ScoringRequest};
pub(crate) use self::fields::{Document, Documents, Others, Strings, Truncation};
pub(crate) use self::hosts::Hosts;
pub(crate) use self::paths::described;
pub use self::paths::{check_dialects, endpoints};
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
    /// Maximum size of a request body, in bytes.
    pub(crate) largest: usize,
    /// Settings of the dialects.
    pub(crate) dialects: Dialects,
}

/// Creates the routes of the page and of all dialects. Requests have to use a known host name.
pub(crate) fn routes(state: Arc<HttpState>, hosts: Hosts) -> Router {
    let description = get(async || Json(openapi::description()));
    let routes = page::routes().merge(paths::routes(&state.dialects)).route("/openapi.json", description);
    routes.route_layer(from_fn_with_state(Arc::new(hosts), hosts::check)).with_state(state)
}

/// Handles requests to unknown paths, over HTTP or gRPC.
pub(crate) async fn nothing(request: Request) -> Response {
    if speaks_grpc(request.headers()) {
        return Status::unimplemented("").into_http();
    }
    let error = format!("nothing is served at {}", request.uri().path());
    (StatusCode::NOT_FOUND, Json(serde_json::json!({ "error": error }))).into_response()
}
