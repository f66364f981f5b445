//! The errors of an engine's address, and of calls.

use std::time::Duration;

use hyper::StatusCode;

/// An endpoint cannot be used. No message repeats the URL or the key, because both may hold a secret.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// The URL is invalid.
    #[error("expected a URL such as http://host:8000, without a user, a password or a query")]
    Url,
    /// The key is no value for a header.
    #[error("the key must be one line of text, and not empty")]
    Key,
    /// The system has no CAs.
    #[error("https needs the certificates of CAs: set SSL_CERT_FILE ({0})")]
    Certificates(#[from] std::io::Error),
}

/// A call has failed. Each message follows the words "the engine".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// There is no connection, so the engine has not seen the call.
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    /// The connection ended before the answer.
    #[error("broke the connection: {0}")]
    Broken(String),
    /// The caller has stopped waiting after this time.
    #[error("did not answer within {0:?}: if it is only busy, lower engine.window or raise engine.timeout")]
    Timeout(Duration),
    /// The engine takes calls, but has computed nothing for this time.
    #[error("hangs: it has answered no question and no probe for {0:.0?}")]
    Hung(Duration),
    /// The engine has no room, and may say for how long.
    #[error("has no room for more questions")]
    Busy(Option<Duration>),
    /// The engine has answered with an error.
    #[error("answered {status}: {body}")]
    Status {
        /// The status of HTTP.
        status: StatusCode,
        /// The start of the body. It may quote the call.
        body: String,
    },
    /// The answer is too large, has another form, or does not fit the call.
    #[error("sent an invalid answer: {0}")]
    Malformed(String),
    /// The engine does not fit the settings.
    #[error("{0}")]
    Mismatch(String),
}

impl Error {
    /// Returns the kind of the error as one word, for metrics and logs.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Unreachable(_) => "unreachable",
            Self::Broken(_) => "broken",
            Self::Timeout(_) => "timeout",
            Self::Hung(_) => "hung",
            Self::Busy(_) => "busy",
            Self::Status { .. } => "error",
            Self::Malformed(_) => "malformed",
            Self::Mismatch(_) => "mismatch",
        }
    }
}

/// Returns the start of an engine's text as one printable line.
pub(crate) fn excerpt(text: &str) -> String {
    const MAX_CHARS: usize = 300;
    text.chars().filter(|character| !character.is_control()).take(MAX_CHARS).collect()
}
