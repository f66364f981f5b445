//! The middleware in front of all routes of the public port, both HTTP and gRPC. It rejects requests without a valid
//! key, except for the few routes in `is_open`.

use std::sync::Arc;

use runtime::axum::Json;
use runtime::axum::extract::{Request, State};
use runtime::axum::http::header::WWW_AUTHENTICATE;
use runtime::axum::http::{Method, StatusCode};
use runtime::axum::middleware::Next;
use runtime::axum::response::{IntoResponse as _, Response};
use tonic::Status;

use super::{Account, Accounts};
use crate::headers::speaks_grpc;
use crate::metrics;
use crate::problem::Problem;

/// Path of the gRPC health service.
const HEALTH: &str = "/grpc.health.v1.Health/";

/// Admits requests that have a valid key or need none. Responses carry the state of the key's limits.
pub(crate) async fn check(State(accounts): State<Arc<Accounts>>, request: Request, next: Next) -> Response {
    if is_open(request.method(), request.uri().path()) {
        return next.run(request).await;
    }
    match accounts.identify(request.headers()) {
        Ok(Account { key, .. }) => {
            let mut response = next.run(request).await;
            response.headers_mut().extend(key.iter().flat_map(|key| accounts.standing(key)));
            response
        }
        Err(problem) => {
            metrics::turned_away();
            refuse(problem, speaks_grpc(request.headers()))
        }
    }
}

/// Returns true for routes that reveal nothing about tenants: health, and the page, which is empty until its script has
/// sent requests.
fn is_open(method: &Method, path: &str) -> bool {
    if path.starts_with(HEALTH) {
        return true;
    }
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    // health checks also exist below the name of each dialect
    let shown = matches!(segments[..], [""] | ["health" | "ping"] | [_, "health" | "ping"] | ["v2", "health", _]);
    shown && (method == Method::GET || method == Method::HEAD)
}

fn refuse(problem: Problem, grpc: bool) -> Response {
    if grpc {
        return Status::from(problem).into_http();
    }
    let (status, error) = (problem.http(), problem.to_string());
    let scheme = (status == StatusCode::UNAUTHORIZED).then_some([(WWW_AUTHENTICATE, "Bearer")]);
    (status, scheme, Json(serde_json::json!({ "error": error }))).into_response()
}
