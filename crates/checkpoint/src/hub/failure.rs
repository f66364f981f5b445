//! Failures of requests to the hub: whether to retry them, and the errors that users see.

use std::fmt;
use std::io::ErrorKind;
use std::time::{Duration, SystemTime};

use ureq::Body;
use ureq::http::Response;

use super::Repository;
use crate::Error;

/// The longest pause that is accepted from the hub. Its rate limits are per 5 minutes.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// The message that the hub sends, without an error code, for a disabled repository.
const DISABLED: &str = "Access to this resource is disabled.";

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
    pause: Option<Duration>,
}

// === impl HubErrorResponse ===

impl HubErrorResponse {
    pub(super) fn new(response: &Response<Body>) -> Self {
        let code = match header(response, "x-error-message") {
            Some(DISABLED) => "DisabledRepo",
            _ => header(response, "x-error-code").unwrap_or_default(),
        };
        Self { status: response.status().as_u16(), code: code.to_owned(), pause: pause(response) }
    }

    fn may_pass(&self) -> bool {
        matches!(self.status, 408 | 429 | 500..=599) && self.pause.is_none_or(|pause| pause <= LONGEST_PAUSE)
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
        match self.pause {
            Some(pause) => write!(f, ", the hub asks to wait {} s", pause.as_secs()),
            None => Ok(()),
        }
    }
}

impl fmt::Display for FetchFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(refusal) => refusal.fmt(f),
            Self::Network(reason) | Self::Certificate(reason) | Self::Protocol(reason) => f.write_str(reason),
            Self::Local(error) => error.fmt(f),
        }
    }
}

// === impl FetchFailure ===

impl FetchFailure {
    /// Returns true if a retry may succeed.
    pub(super) fn may_pass(&self) -> bool {
        match self {
            Self::Network(_) => true,
            Self::Status(refusal) => refusal.may_pass(),
            Self::Certificate(_) | Self::Protocol(_) | Self::Local(_) => false,
        }
    }

    /// Returns the time after which the hub permits a retry.
    pub(super) fn pause(&self) -> Option<Duration> {
        match self {
            Self::Status(refusal) => refusal.pause,
            _ => None,
        }
    }

    /// Converts the failure to the error for a file or list, `what`.
    pub(super) fn into_error(self, what: &str, repository: &Repository, has_token: bool) -> Error {
        let (repo, revision, what) = (repository.name.clone(), repository.revision.clone(), what.to_owned());
        let unreachable = |reason, what| {
            let cache = repository.cache.clone();
            Error::Unreachable { what, repo: repo.clone(), reason, cache }
        };
        match self {
            Self::Local(error) => error,
            Self::Network(reason) => unreachable(reason, what),
            Self::Certificate(reason) => Error::Untrusted { repo, reason },
            Self::Protocol(reason) => Error::Protocol { what, repo, reason },
            Self::Status(refusal) => match (refusal.status, refusal.code.as_str()) {
                (404, "RepoNotFound") => Error::NoRepository(repo),
                (404, "RevisionNotFound") => Error::NoRevision { repo, revision },
                (404, "EntryNotFound") => Error::NoFile { file: what, repo, revision },
                (404, _) => Error::Unknown { repo, revision },
                (status @ (401 | 403), _) => Error::Refused { repo, revision, status, hint: refusal.hint(has_token) },
                (408 | 429 | 500..=599, _) => unreachable(refusal.to_string(), what),
                _ => Error::Protocol { what, repo, reason: refusal.to_string() },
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

/// Returns the pause that a response demands: `RateLimit: "api";r=0;t=55`, or `Retry-After` in seconds or as a date.
fn pause(response: &Response<Body>) -> Option<Duration> {
    let limited = header(response, "ratelimit").filter(|_| response.status() == 429).and_then(|limit| {
        let field = |name: &str| limit.split(';').find_map(|it| it.trim().strip_prefix(name)?.trim().parse().ok());
        field("t=").filter(|_| field("r=") == Some(0))
    });
    limited.map(Duration::from_secs).or_else(|| {
        let after = header(response, "retry-after")?.trim();
        let date = || httpdate::parse_http_date(after).ok()?.duration_since(SystemTime::now()).ok();
        after.parse().ok().map(Duration::from_secs).or_else(date)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paused(status: u16, headers: &[(&str, &str)]) -> Option<u64> {
        let mut response = Response::builder().status(status);
        for (name, value) in headers {
            response = response.header(*name, *value);
        }
        pause(&response.body(Body::builder().data("")).unwrap()).map(|pause| pause.as_secs())
    }

    #[test]
    fn the_retry_delay_is_read_from_rate_limit_and_retry_after_headers() {
        assert_eq!(paused(429, &[("RateLimit", "\"api\";r=0;t=55")]), Some(55));
        assert_eq!(paused(429, &[("RateLimit", "\"api\"; r=0; t=55"), ("Retry-After", "9")]), Some(55));
        assert_eq!(paused(429, &[("RateLimit", "\"api\";r=12;t=55"), ("Retry-After", "9")]), Some(9));
        assert_eq!(paused(503, &[("RateLimit", "\"api\";r=0;t=55"), ("Retry-After", " 120 ")]), Some(120));
        assert_eq!(paused(429, &[("RateLimit", "api"), ("Retry-After", "soon")]), None);
        assert_eq!(paused(429, &[("Retry-After", "Wed, 21 Oct 2015 07:28:00 GMT")]), None);
        let date = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(100));
        assert!((98..=100).contains(&paused(503, &[("Retry-After", &date)]).unwrap()));
    }

    #[test]
    fn responses_with_a_very_long_retry_delay_are_not_retried() {
        let refused = |pause: Option<u64>| HubErrorResponse {
            status: 429,
            code: String::new(),
            pause: pause.map(Duration::from_secs),
        };
        assert!(refused(None).may_pass() && refused(Some(300)).may_pass());
        assert!(!refused(Some(3600)).may_pass());
        assert_eq!(refused(Some(3600)).to_string(), "status 429, the hub asks to wait 3600 s");
    }
}
