//! The middleware in front of all routes of the public port, both HTTP and gRPC. It rejects requests without a valid
//! key, except for the few routes in `is_open`.

use std::sync::Arc;
use std::time::Duration;

use limits::{Balance, KeyStatus};
use runtime::axum::Json;
use runtime::axum::extract::{Request, State};
use runtime::axum::http::header::WWW_AUTHENTICATE;
use runtime::axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use runtime::axum::middleware::Next;
use runtime::axum::response::{IntoResponse as _, Response};
use tonic::Status;

use super::accounts::Accounts;
use super::current_time;
use super::key_set::ApiKey;
use crate::headers::speaks_grpc;
use crate::metrics;
use crate::problem::Problem;

const GRPC_HEALTH_PATH: &str = "/grpc.health.v1.Health/";

/// Admits requests that have a valid key or need none. Responses carry the state of the key's limits.
pub(crate) async fn check(State(accounts): State<Arc<Accounts>>, request: Request, next: Next) -> Response {
    if is_open(request.method(), request.uri().path()) {
        return next.run(request).await;
    }

    let account = match accounts.identify(request.headers()) {
        Ok(account) => account,
        Err(problem) => {
            metrics::count_turned_away();
            return error_response(problem, request.headers());
        }
    };

    let mut response = next.run(request).await;
    if let Some(authenticated) = &account.key {
        let status = accounts.limit_status(&authenticated.key);
        insert_rate_limit_headers(response.headers_mut(), &authenticated.key, status);
        if let Some(balance) = accounts.lowest_balance(&authenticated.key) {
            insert_budget_headers(response.headers_mut(), balance);
        }
    }
    response
}

/// Returns true for routes that reveal nothing about tenants: health, and the page, which is empty until its script has
/// sent requests.
fn is_open(method: &Method, path: &str) -> bool {
    if path.starts_with(GRPC_HEALTH_PATH) {
        return true;
    }

    let segments: Vec<&str> = path.split('/').skip(1).collect();
    let is_page = segments == [""];
    // Health checks also exist below the name of each dialect.
    let is_health = matches!(segments[..], ["health" | "ping"] | [_, "health" | "ping"] | ["v2", "health", _]);

    (is_page || is_health) && (method == Method::GET || method == Method::HEAD)
}

/// Returns true for the routes that show what was scored, by whom and with which files. Scoring needs none of them.
pub(crate) fn shows_activity(path: &str) -> bool {
    const PREFIXES: [&str; 3] = ["/api/", "/assay.v1.StatusService/", "/assay.v1.VersionService/"];
    PREFIXES.iter().any(|prefix| path.starts_with(prefix)) || path.ends_with("/v1/versions")
}

/// Formats an error in the protocol of the request.
fn error_response(problem: Problem, request_headers: &HeaderMap) -> Response {
    if speaks_grpc(request_headers) {
        return Status::from(problem).into_http();
    }

    let status = problem.http_status();
    let challenge = (status == StatusCode::UNAUTHORIZED).then_some([(WWW_AUTHENTICATE, "Bearer")]);
    let body = Json(serde_json::json!({ "error": problem.to_string() }));
    (status, challenge, body).into_response()
}

/// Adds the state of a key's limits as the `x-ratelimit` headers that LiteLLM and dashboards read.
fn insert_rate_limit_headers(headers: &mut HeaderMap, key: &ApiKey, status: KeyStatus) {
    let limits = key.quota.limits;

    for (unit, status) in [("requests", status.conversations), ("tokens", status.tokens)] {
        let Some(status) = status else { continue };
        let fields = [
            ("limit", limits.get(status.limit).unwrap_or_default().to_string()),
            ("remaining", status.remaining.to_string()),
            ("reset", format_duration(status.reset_after)),
        ];

        for (field, value) in fields {
            if let Ok(name) = format!("x-ratelimit-{field}-{unit}").parse::<HeaderName>()
                && let Ok(value) = value.parse::<HeaderValue>()
            {
                headers.append(name, value);
            }
        }
    }
}

/// Adds the state of a budget, which a rate hides in the `x-ratelimit` headers.
fn insert_budget_headers(headers: &mut HeaderMap, balance: Balance) {
    headers.insert("x-assay-budget-limit", balance.tokens.into());
    headers.insert("x-assay-budget-remaining", balance.remaining.into());
    headers.insert("x-assay-budget-reset-seconds", current_time().until(balance.renews_at).as_secs().into());
}

/// Formats a duration as OpenAI does, such as `6m0s` or `20ms`.
fn format_duration(duration: Duration) -> String {
    let total_seconds = duration.as_secs();
    match (total_seconds / 3600, total_seconds / 60 % 60, total_seconds % 60) {
        (0, 0, 0) => format!("{}ms", duration.subsec_millis()),
        (0, 0, seconds) => format!("{seconds}s"),
        (0, minutes, seconds) => format!("{minutes}m{seconds}s"),
        (hours, minutes, seconds) => format!("{hours}h{minutes}m{seconds}s"),
    }
}
