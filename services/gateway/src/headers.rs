//! The headers of gRPC that are also read outside of the gRPC services.

use std::time::Duration;

use runtime::axum::http::HeaderMap;
use runtime::axum::http::header::CONTENT_TYPE;

use crate::problem::Problem;

/// Header with the timeout of the client.
const TIMEOUT_HEADER: &str = "grpc-timeout";
/// Maximum number of digits in a timeout.
const MAX_TIMEOUT_DIGITS: usize = 8;

/// Returns true if the request uses gRPC.
pub(crate) fn speaks_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|content_type| content_type.as_bytes().starts_with(b"application/grpc"))
}

/// Returns the timeout of a request; None if the client has set none.
pub(crate) fn grpc_timeout(headers: &HeaderMap) -> Result<Option<Duration>, Problem> {
    let Some(value) = headers.get(TIMEOUT_HEADER) else { return Ok(None) };

    match value.to_str().ok().and_then(parse_timeout) {
        Some(timeout) => Ok(Some(timeout)),
        None => Err(Problem::bad_request(TIMEOUT_HEADER, "expected up to 8 digits and a unit (H, M, S, m, u or n)")),
    }
}

/// Parses digits and a unit, such as `250m`.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > MAX_TIMEOUT_DIGITS || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }

    let count: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(count * 3600)),
        "M" => Some(Duration::from_secs(count * 60)),
        "S" => Some(Duration::from_secs(count)),
        "m" => Some(Duration::from_millis(count)),
        "u" => Some(Duration::from_micros(count)),
        "n" => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

/// Returns the text of a header whose sender may have percent-encoded it, as in a URL. Any other is taken as it is.
pub(crate) fn percent_encoded(headers: &HeaderMap, name: &str) -> Option<String> {
    let text = String::from_utf8_lossy(headers.get(name)?.as_bytes());
    Some(percent_decode(&text).unwrap_or_else(|| text.into_owned()))
}

/// Decodes percent-encoded UTF-8. Returns `None` if a percent sign begins no code, as in `50%`.
pub(crate) fn percent_decode(text: &str) -> Option<String> {
    let decoded = percent_encoding::percent_decode_str(text).decode_utf8().ok()?;
    let has_only_codes = decoded.len() + 2 * text.matches('%').count() == text.len();
    has_only_codes.then(|| decoded.into_owned())
}

#[cfg(test)]
mod tests;
