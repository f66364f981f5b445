//! Errors that end all scoring. The error of a single conversation is a [`ScoreFailure`](crate::ScoreFailure).

use std::time::Duration;

use proto::MAX_BUDGET_WAIT;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

/// An error that ends all scoring.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The list of endpoints is empty.
    #[error("no gateway endpoint was given")]
    NoEndpoint,
    /// The gateway does not serve the model, or serves several and none was named.
    #[error("{endpoint}: {}", describe_missing_model(.wanted, .served))]
    Model {
        /// Endpoint of the gateway.
        endpoint: String,
        /// The requested model; empty if none was named.
        wanted: String,
        /// The models that are served.
        served: Vec<String>,
    },
    /// The requested maximum length exceeds the limit of the model.
    #[error("{endpoint}: a maximum length of {wanted} tokens exceeds the model's limit of {limit} tokens")]
    Length {
        /// Endpoint of the gateway.
        endpoint: String,
        /// The requested maximum length, in tokens.
        wanted: u32,
        /// The limit of the model, in tokens.
        limit: u32,
    },
    /// The model does not support an option.
    #[error("{endpoint}: {option} is not supported: {reason}")]
    Unsupported {
        /// Endpoint of the gateway.
        endpoint: String,
        /// Name of the option in the protocol.
        option: &'static str,
        /// The reason.
        reason: &'static str,
    },
    /// An option of the caller or of the gateway cannot be used.
    #[error(transparent)]
    Option(#[from] reward::OptionError),
    /// A later gateway sets an option that the scores before do not have.
    #[error("{endpoint}: this gateway sets {option} to {value}, so its rewards differ from the earlier ones")]
    OtherReward {
        /// Endpoint of the gateway.
        endpoint: String,
        /// Name of the option.
        option: String,
        /// Its value there.
        value: String,
    },
    /// A score was computed by another version of the model than the scores before.
    #[error(
        "{endpoint}: another version of the model is served now, with generation {} and fingerprint {}; the earlier \
         scores have generation {} and fingerprint {}, and cannot be compared with new ones",
        now.0, now.1, before.0, before.1
    )]
    Version {
        /// Endpoint of the gateway.
        endpoint: String,
        /// Generation and fingerprint of the scores before.
        before: (u64, String),
        /// Generation and fingerprint of the new score.
        now: (u64, String),
    },
    /// The model returns scores where features are requested, or the reverse.
    #[error("{endpoint}: the model is served for its {}", if *wanted { "scores, not its features" } else { "features, not its scores" })]
    Output {
        /// Endpoint of the gateway.
        endpoint: String,
        /// True if features are requested.
        wanted: bool,
    },
    /// The gateway rejects the request, and so would any other, or it has done so for too long.
    #[error("{endpoint}: {}", status_text(.status))]
    Refused {
        /// Endpoint of the gateway.
        endpoint: String,
        /// The status that it returned.
        status: Box<Status>,
    },
    /// No gateway has answered for too long.
    #[error("{endpoint}: {}; no gateway has answered for {} s", status_text(.status), patience.as_secs_f64())]
    Unreachable {
        /// The endpoint that was tried last.
        endpoint: String,
        /// The status of the last attempt.
        status: Box<Status>,
        /// The limit on the time without an answer.
        patience: Duration,
    },
    /// Gateways answer, but the model had no ready replica for too long.
    #[error("no replica of the model was ready for {} s{}", patience.as_secs_f64(), in_brackets(.reason))]
    NoReplica {
        /// The endpoints of all gateways.
        endpoints: Vec<String>,
        /// The reason that the gateway gave; may be empty.
        reason: String,
        /// The limit on the time without a replica.
        patience: Duration,
    },
}

fn describe_missing_model(wanted: &str, served: &[String]) -> String {
    let names = served.join(", ");
    match (wanted, served) {
        (_, []) => "no model is served".to_owned(),
        ("", _) => format!("several models are served: name one of {names}"),
        _ => format!("the model {wanted} is not served: name one of {names}"),
    }
}

fn in_brackets(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(" ({reason})") }
}

/// Returns the message of a status, or the description of its code if the message is empty.
pub fn status_text(status: &Status) -> String {
    match status.message() {
        "" => status.code().description().to_owned(),
        message => message.to_owned(),
    }
}

/// Returns the time after which the gateway accepts a retry, if it names one.
pub fn retry_after(status: &Status) -> Option<Duration> {
    status.get_details_retry_info()?.retry_delay
}

/// Returns the problem with a field of the request, such as `options.max_length`, if that is why the call was refused.
pub fn field_problem(status: &Status, field: &str) -> Option<String> {
    let violations = status.get_details_bad_request()?.field_violations;
    violations.into_iter().find(|violation| violation.field == field).map(|violation| violation.description)
}

/// Returns true if a retry is of no use, at this gateway or another one.
pub(crate) fn is_final(status: &Status) -> bool {
    use Code::{FailedPrecondition, InvalidArgument, NotFound, PermissionDenied, Unauthenticated, Unimplemented};

    match status.code() {
        Code::ResourceExhausted => retry_after(status).is_some_and(|delay| delay > MAX_BUDGET_WAIT),
        FailedPrecondition | InvalidArgument | NotFound | PermissionDenied | Unauthenticated | Unimplemented => true,
        _ => false,
    }
}
