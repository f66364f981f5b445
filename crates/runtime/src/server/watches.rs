//! Ends the streams of health checks and reflection at shutdown. They never end by themselves.

use std::convert::Infallible;
use std::future::ready;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, Request, Response};
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyStream, StreamBody};
use hyper::body::{Body as _, Frame};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tower::Service as _;

/// A gRPC method whose stream stays open as long as the client likes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Watch {
    Health,
    Reflection,
}

/// A gRPC message of two bytes: a `HealthCheckResponse` with the status `NOT_SERVING`.
const NOT_SERVING: &[u8] = &[0, 0, 0, 0, 2, 0x08, 2];

impl Watch {
    pub(super) fn from_path(path: &str) -> Option<Self> {
        if path == "/grpc.health.v1.Health/Watch" {
            return Some(Self::Health);
        }
        path.starts_with("/grpc.reflection.").then_some(Self::Reflection)
    }

    /// Handles a request until `closing` is cancelled.
    pub(super) async fn call(
        self,
        mut router: Router,
        request: Request<Body>,
        closing: CancellationToken,
    ) -> Result<Response<Body>, Infallible> {
        // a handler that goes on reading would keep the connection open
        let end = closing.clone().cancelled_owned();
        let request = request.map(|body| Body::from_stream(body.into_data_stream().take_until(end)));

        let response = router.call(request).await?;
        Ok(if response.status().is_success() { response.map(|body| self.end_at(closing, body)) } else { response })
    }

    /// Returns a response body that ends with `UNAVAILABLE` when `closing` is cancelled.
    fn end_at(self, closing: CancellationToken, body: Body) -> Body {
        // the status of a refused call is in its headers
        if body.is_end_stream() {
            return body;
        }

        let mut trailers = HeaderMap::new();
        // it fails only for a message that is no valid header
        let _ = Status::unavailable("the server is shutting down").add_header(&mut trailers);
        let last_message = (self == Self::Health).then(|| Frame::data(Bytes::from_static(NOT_SERVING)));
        let ending = stream::iter(last_message).chain(stream::once(ready(Frame::trailers(trailers))));

        // a stream that ends earlier has its own trailers, after which nothing is sent
        let frames = BodyStream::new(body).take_until(closing.cancelled_owned());
        Body::new(StreamBody::new(frames.chain(ending.map(Ok))))
    }
}
