//! The HTTP endpoints of the admin port, for orchestrators and Prometheus.

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::http::header::{CONTENT_TYPE, HOST};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse as _, Redirect};
use axum::routing::get;

use crate::{Health, Metrics};

/// The content type of Prometheus's text format.
const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Redirects `/` to the status page on the public port. `address` is the address of that port once it is open. `secure`
/// is true if it uses TLS.
pub fn redirect_to_status_page(secure: bool, address: Arc<OnceLock<String>>) -> Router {
    let scheme = if secure { "https" } else { "http" };
    let redirect = move |uri: Uri, headers: HeaderMap| async move {
        let Some((listen_host, port)) = address.get().and_then(|address| address.rsplit_once(':')) else {
            return (StatusCode::SERVICE_UNAVAILABLE, "the public port is not open yet\n").into_response();
        };

        let host = host(&uri, &headers);
        Redirect::temporary(&format!("{scheme}://{}:{port}/", host.as_deref().unwrap_or(listen_host))).into_response()
    };

    Router::new().route("/", get(redirect))
}

/// Returns the host of a request: from the URI in HTTP/2, from the `host` header in HTTP/1.1.
pub fn host(uri: &Uri, headers: &HeaderMap) -> Option<String> {
    let header = || Some(headers.get(HOST)?.to_str().ok()?.parse::<Authority>().ok()?.host().to_owned());
    uri.host().map(str::to_owned).or_else(header)
}

/// Serves `/metrics` for Prometheus, `/livez`, which always succeeds, and `/readyz`, which returns the reason if the
/// process is not ready.
pub fn admin(metrics: Metrics, health: Health) -> Router {
    let scrape = move || async move { ([(CONTENT_TYPE, METRICS_CONTENT_TYPE)], metrics.render()) };
    let readiness = move || async move {
        match health.unready().await {
            None => (StatusCode::OK, "ready\n".to_owned()),
            Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        }
    };

    Router::new()
        .route("/metrics", get(scrape))
        .route("/livez", get(async || "alive\n"))
        .route("/readyz", get(readiness))
}

#[cfg(test)]
mod tests;
