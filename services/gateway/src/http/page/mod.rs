//! The page for people, and its data as JSON.
//!
//! | route | response |
//! |---|---|
//! | `GET /` | `page.html` with its style and scripts: one document, without a build step or external resources |
//! | `GET /api/status` | the status from `StatusService`, without the curves of runs |
//! | `GET /api/usage` | the usage of the month |
//! | `GET /api/gateways` | the gateways of the cluster, and whether this one keeps samples |
//! | `GET /api/run` | the curves of one run |
//! | `GET /api/samples` | the samples of one run |
//!
//! The page gets scores from Assay's own REST API. Enums are in lower case and without their prefix, as in the output
//! of `assay score`.

mod runs;

use std::sync::{Arc, LazyLock};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use runtime::axum::extract::State;
use runtime::axum::http::HeaderMap;
use runtime::axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS};
use runtime::axum::middleware::map_response;
use runtime::axum::response::{Html, IntoResponse, Response};
use runtime::axum::routing::get;
use runtime::axum::{Json, Router};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tower_http::compression::CompressionLayer;

use crate::exchange::GatewayState;
use crate::problem::Problem;

/// A problem as the page's routes report it.
struct PageError(Problem);

/// The scripts share one scope. Each uses only those before it.
const SCRIPT: &str = concat!(
    include_str!("elements.js"),
    include_str!("gateway.js"),
    include_str!("address.js"),
    include_str!("responses.js"),
    include_str!("form.js"),
    include_str!("samples.js"),
    include_str!("axes.js"),
    include_str!("curves.js"),
    include_str!("runs.js"),
    include_str!("health.js"),
    include_str!("status.js"),
);

static PAGE: LazyLock<String> = LazyLock::new(|| {
    include_str!("page.html").replace("/* style */", include_str!("page.css")).replace("/* script */", SCRIPT)
});

/// Content security policy. Only the script of the page may run, identified by its digest.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    format!(
        "default-src 'none'; script-src 'sha256-{}'; style-src 'unsafe-inline'; img-src data:; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        BASE64.encode(Sha256::digest(SCRIPT))
    )
});

/// Creates the routes.
pub(super) fn routes() -> Router<Arc<GatewayState>> {
    Router::new()
        .route("/", get(async || Html(PAGE.as_str())))
        .route("/api/status", get(status))
        .route("/api/usage", get(usage))
        .route("/api/gateways", get(gateways))
        .route("/api/run", get(runs::figures))
        .route("/api/samples", get(runs::samples))
        .layer(map_response(add_headers))
        .layer(CompressionLayer::new())
}

async fn status(State(state): State<Arc<GatewayState>>, headers: HeaderMap) -> Result<Response, PageError> {
    let mut status = state.observer.status_for(&headers).await?;
    // they would be nine tenths of the response, and the page reads those of `/api/run`
    status.usage.iter_mut().chain(&mut status.named_runs).for_each(|row| row.curve.clear());
    Ok(Json(status).into_response())
}

async fn usage(State(state): State<Arc<GatewayState>>, headers: HeaderMap) -> Result<Response, PageError> {
    let accounts = &state.scoring.accounts;
    let report = accounts.monthly_usage(&accounts.identify(&headers)?, "")?;
    Ok(Json(json!({ "month": report.month, "usage": report.usage, "durable": report.durable })).into_response())
}

async fn gateways(State(state): State<Arc<GatewayState>>) -> Json<Value> {
    let names = state.versions.gateway_names().await;
    let own = state.scoring.runs.statistics.peers().own_gateway.clone();
    Json(json!({ "gateways": names, "gateway": own, "keeps_samples": state.scoring.runs.samples.is_some() }))
}

async fn add_headers(response: Response) -> Response {
    let headers = [
        (CONTENT_SECURITY_POLICY, POLICY.as_str()),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        (CACHE_CONTROL, "no-store"),
    ];
    (headers, response).into_response()
}

// === impl PageError ===

impl From<Problem> for PageError {
    fn from(problem: Problem) -> Self {
        Self(problem)
    }
}

impl IntoResponse for PageError {
    fn into_response(self) -> Response {
        (self.0.http_status(), Json(json!({ "error": self.0.to_string() }))).into_response()
    }
}

#[cfg(test)]
mod tests;
