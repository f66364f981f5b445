//! Failures of requests to the hub: whether to retry them, and the errors that users see.

use std::fmt;
use std::io::ErrorKind;
use std::time::{Duration, SystemTime};

use ureq::Body;
use ureq::http::Response;

use super::Repository;
use crate::Error;

/// The longest delay before a retry that is accepted from the hub. Its rate limits are per 5 minutes.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);
/// The message that the hub sends, without an error code, for a disabled repository.
const DISABLED_MESSAGE: &str = "Access to this resource is disabled.";

/// The failure of one attempt.
pub(super) enum FetchFailure {
    Status(HubErrorResponse),
    Network(String),
    Certificate(String),
    Protocol(String),
    Local(Error),
}

/// A response with an error status.
pub(super) struct HubErrorResponse {
    status: u16,
    /// The hub's error code.
    code: String,
    /// The time after which the hub permits a retry.
    retry_delay: Option<Duration>,
}

// === impl HubErrorResponse ===

impl HubErrorResponse {
    pub(super) fn new(response: &Response<Body>) -> Self {
        let code = match header(response, "x-error-message") {
            Some(DISABLED_MESSAGE) => "DisabledRepo",
            _ => header(response, "x-error-code").unwrap_or_default(),
        };
        Self { status: response.status().as_u16(), code: code.to_owned(), retry_delay: retry_delay(response) }
    }

    fn is_transient(&self) -> bool {
        matches!(self.status, 408 | 429 | 500..=599)
            && self.retry_delay.is_none_or(|retry_delay| retry_delay <= MAX_RETRY_DELAY)
    }

    /// Returns advice for a 401 or 403.
    fn hint(&self, has_token: bool) -> &'static str {
        match (self.code.as_str(), self.status, has_token) {
            ("EgressLimitReached", ..) => {
                "the account has reached its download limit: raise the limit on the hub, or wait"
            }
            ("DisabledRepo", ..) => "the hub has disabled it: choose another",
            ("GatedRepo", _, false) => {
                "it is gated: accept the model's terms on the hub, and pass a token of that account"
            }
            (_, _, false) => {
                "it does not exist, or is private or gated: check the name, or pass a token with read access"
            }
            ("GatedRepo", ..) | (_, 403, true) => {
                "the token has no read access: accept the model's terms on the hub, or pass another token"
            }
            _ => "the token is not valid: pass one with read access",
        }
    }
}

impl fmt::Display for HubErrorResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "status {}", self.status)?;
        match self.retry_delay {
            Some(retry_delay) => write!(f, ", the hub asks to wait {} s", retry_delay.as_secs()),
            None => Ok(()),
        }
    }
}

impl fmt::Display for FetchFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(response) => response.fmt(f),
            Self::Network(reason) | Self::Certificate(reason) | Self::Protocol(reason) => f.write_str(reason),
            Self::Local(error) => error.fmt(f),
        }
    }
}

// === impl FetchFailure ===

impl FetchFailure {
    /// Returns true if a retry may succeed.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Network(_) => true,
            Self::Status(response) => response.is_transient(),
            Self::Certificate(_) | Self::Protocol(_) | Self::Local(_) => false,
        }
    }

    /// Returns true if a token is missing or invalid.
    pub(super) fn is_unauthorized(&self) -> bool {
        matches!(self, Self::Status(HubErrorResponse { status: 401, .. }))
    }

    /// Returns the time after which the hub permits a retry.
    pub(super) fn retry_delay(&self) -> Option<Duration> {
        match self {
            Self::Status(response) => response.retry_delay,
            _ => None,
        }
    }

    /// Converts the failure to the error that users see. `resource` is the file or list that was requested.
    pub(super) fn into_error(self, resource: &str, repository: &Repository, has_token: bool) -> Error {
        let resource = resource.to_owned();
        let repo = repository.name.clone();
        let revision = repository.revision.clone();
        let cache = repository.cache_dir.clone();

        match self {
            Self::Local(error) => error,
            Self::Network(reason) => Error::Unreachable { resource, repo, reason, cache },
            Self::Certificate(reason) => Error::Untrusted { repo, reason },
            Self::Protocol(reason) => Error::Protocol { resource, repo, reason },
            Self::Status(response) => match (response.status, response.code.as_str()) {
                (404, "RepoNotFound") => Error::NoRepository(repo),
                (404, "RevisionNotFound") => Error::NoRevision { repo, revision },
                (404, "EntryNotFound") => Error::NoFile { file: resource, repo, revision },
                (404, _) => Error::NotFound { repo, revision },
                (status @ (401 | 403), _) => Error::Refused { repo, revision, status, hint: response.hint(has_token) },
                (408 | 429 | 500..=599, _) => {
                    Error::Unreachable { resource, repo, reason: response.to_string(), cache }
                }
                _ => Error::Protocol { resource, repo, reason: response.to_string() },
            },
        }
    }
}

impl From<ureq::Error> for FetchFailure {
    fn from(error: ureq::Error) -> Self {
        let reason = error.to_string();
        match error {
            ureq::Error::BadUri(_) | ureq::Error::Http(_) | ureq::Error::Json(_) => Self::Protocol(reason),
            ureq::Error::Io(io) if io.kind() == ErrorKind::InvalidData && reason.contains("certificate") => {
                Self::Certificate(reason)
            }
            _ => Self::Network(reason),
        }
    }
}

impl From<Error> for FetchFailure {
    fn from(error: Error) -> Self {
        Self::Local(error)
    }
}

pub(super) fn header<'r>(response: &'r Response<Body>, name: &str) -> Option<&'r str> {
    response.headers().get(name)?.to_str().ok()
}

/// Returns the delay that a response demands before a retry.
fn retry_delay(response: &Response<Body>) -> Option<Duration> {
    rate_limit_reset(response).or_else(|| retry_after(response))
}

/// Returns the time until a used-up rate limit is reset. In `RateLimit: "api";r=0;t=55`, `r` is the number of remaining
/// requests, and `t` the time in seconds.
fn rate_limit_reset(response: &Response<Body>) -> Option<Duration> {
    let value = header(response, "ratelimit").filter(|_| response.status() == 429)?;
    let field = |name: &str| value.split(';').find_map(|field| field.trim().strip_prefix(name)?.trim().parse().ok());
    if field("r=")? == 0 { field("t=").map(Duration::from_secs) } else { None }
}

/// Parses `Retry-After`, which has seconds or a date.
fn retry_after(response: &Response<Body>) -> Option<Duration> {
    let value = header(response, "retry-after")?.trim();
    match value.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::now()).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delay_seconds(status: u16, headers: &[(&str, &str)]) -> Option<u64> {
        let mut response = Response::builder().status(status);
        for (name, value) in headers {
            response = response.header(*name, *value);
        }
        retry_delay(&response.body(Body::builder().data("")).unwrap()).map(|retry_delay| retry_delay.as_secs())
    }

    #[test]
    fn the_retry_delay_is_read_from_rate_limit_and_retry_after_headers() {
        assert_eq!(delay_seconds(429, &[("RateLimit", "\"api\";r=0;t=55")]), Some(55));
        assert_eq!(delay_seconds(429, &[("RateLimit", "\"api\"; r=0; t=55"), ("Retry-After", "9")]), Some(55));
        assert_eq!(delay_seconds(429, &[("RateLimit", "\"api\";r=12;t=55"), ("Retry-After", "9")]), Some(9));
        assert_eq!(delay_seconds(503, &[("RateLimit", "\"api\";r=0;t=55"), ("Retry-After", " 120 ")]), Some(120));
        assert_eq!(delay_seconds(429, &[("RateLimit", "api"), ("Retry-After", "soon")]), None);
        assert_eq!(delay_seconds(429, &[("Retry-After", "Wed, 21 Oct 2015 07:28:00 GMT")]), None);

        let start = SystemTime::now();
        let date = httpdate::fmt_http_date(start + Duration::from_secs(100));
        let delay = delay_seconds(503, &[("Retry-After", &date)]).unwrap();
        assert!((98 - start.elapsed().unwrap().as_secs()..=100).contains(&delay));
    }

    #[test]
    fn responses_with_a_very_long_retry_delay_are_not_retried() {
        let refused = |retry_delay: Option<u64>| HubErrorResponse {
            status: 429,
            code: String::new(),
            retry_delay: retry_delay.map(Duration::from_secs),
        };
        assert!(refused(None).is_transient() && refused(Some(300)).is_transient());
        assert!(!refused(Some(3600)).is_transient());
        assert_eq!(refused(Some(3600)).to_string(), "status 429, the hub asks to wait 3600 s");
    }
}
