//! The behaviour of a dialect's clients when a request fails, and the error responses that suit them.

use std::time::Duration;

use runtime::axum::Json;
use runtime::axum::http::StatusCode;
use runtime::axum::http::header::RETRY_AFTER;
use runtime::axum::response::{IntoResponse as _, Response};
use serde_json::{Value, json};

use crate::problem::Problem;

/// The behaviour of a dialect's clients.
pub(crate) struct ClientProfile {
    /// Timeout of clients that take a 429 for a permanent failure. Their requests wait for room, and get a 503 if the
    /// time is over. `None` for clients that retry after a 429.
    pub(crate) wait_timeout: Option<Duration>,
    /// Creates the body of an error response.
    pub(crate) error_body: fn(&Problem, StatusCode) -> Value,
}

impl ClientProfile {
    /// Creates the response to a request that has failed.
    pub(crate) fn error_response(&self, problem: &Problem) -> Response {
        let mut status = problem.http_status();
        let is_busy = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::GATEWAY_TIMEOUT);
        if is_busy && self.wait_timeout.is_some() && !problem.has_long_retry_delay() {
            status = StatusCode::SERVICE_UNAVAILABLE;
        }

        let retry_after = problem.retry_after.map(|delay| [(RETRY_AFTER, delay.as_secs_f64().ceil().to_string())]);
        (status, retry_after, Json((self.error_body)(problem, status))).into_response()
    }
}

/// Creates the body of an error that has only a message.
pub(crate) fn plain_error(problem: &Problem, _status: StatusCode) -> Value {
    json!({ "error": problem.to_string() })
}

/// Creates the body of an error as OpenAI's API does.
pub(crate) fn openai_error(problem: &Problem, status: StatusCode) -> Value {
    let kind = if status.is_client_error() { "BadRequestError" } else { "InternalServerError" };
    let param = Some(problem.path.to_string()).filter(|path| !path.is_empty());
    json!({ "error": { "message": problem.to_string(), "type": kind, "param": param, "code": status.as_u16() } })
}

#[cfg(test)]
mod tests;
