//! Checks the host name of requests, against DNS rebinding: a foreign page can make its name point to this machine, but
//! its requests then carry that name.

use std::net::IpAddr;
use std::sync::Arc;

use runtime::axum::Json;
use runtime::axum::extract::{Request, State};
use runtime::axum::http::StatusCode;
use runtime::axum::middleware::Next;
use runtime::axum::response::{IntoResponse as _, Response};
use runtime::http::host;
use runtime::net::is_loopback;

/// The names of a gateway, besides addresses and `localhost`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Hosts {
    /// Any name.
    Any,
    /// Only these names.
    Only(Vec<String>),
}

// === impl Hosts ===

impl Hosts {
    /// Creates the names from the settings. Without any, all names are accepted, or none if the gateway listens only to
    /// its own machine.
    pub(crate) fn new(names: &[String], listen_address: &str) -> Self {
        match names {
            [] if !is_loopback(listen_address) => Self::Any,
            names => Self::Only(names.to_vec()),
        }
    }

    fn accepts(&self, host: &str) -> bool {
        let Self::Only(names) = self else { return true };

        let name = host.trim_end_matches('.').to_ascii_lowercase();
        let is_address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().is_ok();
        let is_localhost = name == "localhost" || name.ends_with(".localhost");
        is_address || is_localhost || names.iter().any(|known| known.eq_ignore_ascii_case(&name))
    }
}

/// Rejects requests with an unknown host name. All browsers send one.
pub(super) async fn check_host(State(hosts): State<Arc<Hosts>>, request: Request, next: Next) -> Response {
    match host(request.uri(), request.headers()) {
        Some(host) if !hosts.accepts(&host) => {
            let error = format!("{host:?} is not a host name of this gateway: add it to `hosts` in its settings");
            (StatusCode::MISDIRECTED_REQUEST, Json(serde_json::json!({ "error": error }))).into_response()
        }
        _ => next.run(request).await,
    }
}

#[cfg(test)]
mod tests;
