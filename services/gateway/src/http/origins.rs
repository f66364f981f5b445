//! CORS: lets pages of other sites use the gateway if the settings list their origin. Browsers send preflight requests
//! without a key, so they are answered here, before the check of keys.

use std::sync::Arc;

use runtime::axum::extract::{Request, State};
use runtime::axum::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use runtime::axum::http::{HeaderValue, Method, StatusCode, Uri};
use runtime::axum::middleware::Next;
use runtime::axum::response::{IntoResponse as _, Response};

/// Seconds for which a browser may cache the answer to a preflight request.
const PREFLIGHT_MAX_AGE_SECONDS: &str = "600";

/// Returns true if the text has the form of an origin: a scheme and a host, perhaps with a port, in lower case.
pub(super) fn is_origin(text: &str) -> bool {
    let uri: Option<Uri> = text.parse().ok();
    let parts = uri.as_ref().and_then(|uri| Some((uri.scheme_str()?, uri.authority()?)));
    let has_only_these_parts = parts.is_some_and(|(scheme, authority)| format!("{scheme}://{authority}") == text);
    has_only_these_parts && !text.bytes().any(|letter| letter.is_ascii_uppercase())
}

/// Adds CORS headers to responses, and answers preflight requests.
pub(crate) async fn handle_cors(State(origins): State<Arc<[String]>>, request: Request, next: Next) -> Response {
    let headers = request.headers();
    let allowed_origin = headers.get(ORIGIN).filter(|origin| origins.iter().any(|allowed| allowed == *origin)).cloned();
    let requested_headers = headers.get(ACCESS_CONTROL_REQUEST_HEADERS).cloned();
    let is_preflight = request.method() == Method::OPTIONS && headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);

    let mut response = if is_preflight && allowed_origin.is_some() {
        StatusCode::NO_CONTENT.into_response()
    } else {
        next.run(request).await
    };

    let headers = response.headers_mut();
    headers.append(VARY, HeaderValue::from_static("origin"));
    let Some(origin) = allowed_origin else { return response };
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));

    if is_preflight {
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST"));
        headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static(PREFLIGHT_MAX_AGE_SECONDS));
        headers.extend(requested_headers.map(|names| (ACCESS_CONTROL_ALLOW_HEADERS, names)));
    }
    response
}

#[cfg(test)]
mod tests;
