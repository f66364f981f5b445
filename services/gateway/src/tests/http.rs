//! Sends HTTP requests to the routes of a gateway, without a network.

use runtime::axum::Router;
use runtime::axum::body::{Body, to_bytes};
use runtime::axum::http::{HeaderMap, Request, StatusCode};
use runtime::axum::response::Response;
use serde_json::Value;
use tower::ServiceExt as _;

use super::cluster::TestCluster;

/// A response whose body was read.
pub(super) struct HttpAnswer {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) text: String,
}

/// The header of a JSON body.
pub(super) const JSON: (&str, &str) = ("content-type", "application/json");

/// Sends a POST request if there is a body, otherwise a GET request.
pub(super) async fn send(router: Router, path: &str, headers: &[(&str, &str)], body: Option<String>) -> HttpAnswer {
    let mut request = Request::builder().uri(path).method(if body.is_some() { "POST" } else { "GET" });
    for (name, value) in headers {
        request = request.header(*name, *value);
    }

    let request = request.body(Body::from(body.unwrap_or_default())).unwrap();
    HttpAnswer::read(router.oneshot(request).await.unwrap()).await
}

/// Posts JSON, or a text that should be JSON.
pub(super) async fn post(cluster: &TestCluster, path: &str, body: &(impl ToString + ?Sized)) -> HttpAnswer {
    send(cluster.router.clone(), path, &[JSON], Some(body.to_string())).await
}

pub(super) async fn get(cluster: &TestCluster, path: &str) -> HttpAnswer {
    send(cluster.router.clone(), path, &[], None).await
}

impl HttpAnswer {
    pub(super) async fn read(response: Response) -> Self {
        let (parts, body) = response.into_parts();
        let body = to_bytes(body, usize::MAX).await.unwrap();
        Self { status: parts.status, headers: parts.headers, text: String::from_utf8(body.to_vec()).unwrap() }
    }

    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap()
    }

    /// Returns the status and the message of an error response.
    #[track_caller]
    pub(super) fn error(&self) -> (u16, String) {
        let error = self.json()["error"].take();
        (self.status.as_u16(), error.as_str().or(error["message"].as_str()).unwrap().to_owned())
    }
}
