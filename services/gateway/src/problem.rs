//! Errors as values: a code to branch on, the place, and a message for people. They become gRPC or HTTP responses at
//! the edge. [`Problem::wire_codes`] is the one table that maps codes to both.
//!
//! Errors of a call:
//!
//! | cause | gRPC code | retry? |
//! |---|---|---|
//! | no items, invalid options or metadata, or an id that is still open in the stream | INVALID_ARGUMENT | no |
//! | the model is not served | NOT_FOUND | no |
//! | the call wants scores and the model is served for its features, or the reverse | INVALID_ARGUMENT | no |
//! | the queue is full | RESOURCE_EXHAUSTED | after `RetryInfo.retry_delay` |
//! | the call is too large for the queue or the tokenizer | RESOURCE_EXHAUSTED, no RetryInfo | in smaller parts |
//! | the call cannot be done by its deadline | DEADLINE_EXCEEDED | after `RetryInfo.retry_delay`, if there is one |
//! | the gateway is shutting down | UNAVAILABLE | at once, at another gateway |
//! | no valid key | UNAUTHENTICATED | with a valid key |
//! | a limit of the key is exceeded | RESOURCE_EXHAUSTED | after `RetryInfo.retry_delay`; without, in smaller parts |
//! | the key does not permit the call | PERMISSION_DENIED | no |
//! | the key is for other weights than those that are served | UNAVAILABLE | when its weights are served |
//! | an internal error of the gateway | INTERNAL | - |
//!
//! Over HTTP these are 400, 404, 400, 429 (with `Retry-After`), 413, 504, 503, 401, 429, 403, 503 and 500.
//!
//! tonic itself refuses messages above the size limit with OUT_OF_RANGE, and bytes that are no message with INTERNAL.
//! In a stream, an error of one item becomes the status of its conversations, and the stream goes on. A spent budget
//! ends the stream.
//!
//! Errors of a conversation:
//!
//! | cause | status |
//! |---|---|
//! | the conversation, or the options of its item, cannot be parsed | INVALID |
//! | the item wants scores and the model gives features, or the reverse | INVALID |
//! | the item alone is too large for the queue or the tokenizer | INVALID |
//! | the conversation has too many tokens | TOO_LONG |
//! | it was not computed by the deadline, and a replica was ready | DEADLINE_EXCEEDED |
//! | it was not computed, because no replica was ready or each went away | UNAVAILABLE |
//! | it was computed by weights that the key is not for | UNAVAILABLE |
//! | the queue was full until the deadline, in a stream | DEADLINE_EXCEEDED |
//! | a limit of the key left no room until the deadline, in a stream | INVALID |
//! | a judge gives its labels too little probability | LOW_MASS |
//! | the critique of a judge has no verdict | NO_VERDICT |
//! | an engine has failed in every attempt | INTERNAL |
//! | the ranks did not agree on a finite number | INTERNAL |

use std::time::Duration;

use conversation::{ErrorPath, ItemError, ItemErrorKind};
use dispatch::{AdmissionError, ScoringFailure};
use proto::MAX_BUDGET_WAIT;
use proto::v1::{self, ProblemCode as Code};
use reward::OptionError;
use runtime::axum::http::StatusCode;
use runtime::server::Refused;
use tonic::Status;
use tonic::metadata::MetadataValue;
use tonic_types::{ErrorDetails, StatusExt};

use crate::lengths::REPLICA_LIMIT_ADVICE;
use crate::tokenizers::{JobError, MEMORY_LIMIT};

/// The error of a call, an item or a conversation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}{message}{quote}", if path.is_empty() { String::new() } else { format!("{path}: ") })]
pub(crate) struct Problem {
    pub(crate) code: Code,
    /// The path of the invalid field, such as `messages[2].role`; empty for the whole input.
    pub(crate) path: ErrorPath,
    pub(crate) message: String,
    /// The end of the message if that quotes a response. Only the caller may see it, and not the log or the status.
    pub(crate) quote: Box<str>,
    /// Time after which a retry can succeed.
    pub(crate) retry_after: Option<Duration>,
}

/// The codes with which a problem is sent to clients.
struct WireCodes {
    grpc: tonic::Code,
    conversation: v1::Status,
    http: StatusCode,
}

// === impl Problem ===

impl Problem {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, path: ErrorPath::default(), message: message.into(), quote: Box::default(), retry_after: None }
    }

    /// Creates an error for an invalid value; `path` names the field.
    pub(crate) fn bad_request(path: &str, message: impl Into<String>) -> Self {
        Self::new(Code::BadRequest, message).within(path)
    }

    /// Creates an error for a call whose tokens and results take too much memory.
    pub(crate) fn too_large(bytes: usize) -> Self {
        let message = format!(
            "{bytes} bytes of conversations exceed the {MEMORY_LIMIT} that one call may take: send fewer items at a time"
        );
        Self::new(Code::TooLarge, message)
    }

    pub(crate) fn deadline() -> Self {
        Self::new(Code::DeadlineExceeded, "the deadline has passed")
    }

    pub(crate) fn shutting_down() -> Self {
        Self::new(Code::Ending, "the gateway is shutting down")
    }

    pub(crate) fn internal() -> Self {
        Self::new(Code::Internal, "internal error in the gateway")
    }

    pub(crate) fn no_answer() -> Self {
        Self::new(Code::NoAnswer, "the response ends without an answer")
    }

    /// Converts the failure of an admitted conversation. `outage` explains why no replica is ready, if none is.
    pub(crate) fn from_failure(failure: &ScoringFailure, outage: Option<&str>) -> Self {
        let code = match failure {
            ScoringFailure::DeadlineExceeded if outage.is_none() => Code::DeadlineExceeded,
            ScoringFailure::DeadlineExceeded
            | ScoringFailure::Unavailable
            | ScoringFailure::WeightsGone
            | ScoringFailure::RolledBack => Code::Unavailable,
            ScoringFailure::TooLong { .. } => Code::TooLong,
            ScoringFailure::Disagreement(_) => Code::Disagreement,
            ScoringFailure::Replica(_) | ScoringFailure::Engine(_) => Code::Replica,
        };

        let suffix = outage.filter(|_| code == Code::Unavailable).map(|outage| format!(": {outage}"));
        Self::new(code, format!("{failure}{}", suffix.unwrap_or_default()))
    }

    /// Returns the problem of a conversation with this many tokens that no replica holds.
    pub(crate) fn too_long_for_replicas(tokens: u64, limit: u64) -> Self {
        Self::new(Code::TooLong, format!("{tokens} tokens exceed the limit of {limit}, {REPLICA_LIMIT_ADVICE}"))
    }

    /// Prepends the path of the containing field.
    #[must_use]
    pub(crate) fn within(self, parent: &str) -> Self {
        Self { path: self.path.within(parent), ..self }
    }

    /// Prepends `options` to the name of an option.
    #[must_use]
    pub(crate) fn within_options(self) -> Self {
        if self.path.is_empty() { self } else { self.within("options") }
    }

    /// Returns true if the retry delay is too long to wait for, as with a spent budget.
    pub(crate) fn has_long_retry_delay(&self) -> bool {
        self.retry_after.is_some_and(|delay| delay > MAX_BUDGET_WAIT)
    }

    /// Returns the gRPC code of a call that fails with this.
    pub(crate) fn grpc_code(&self) -> tonic::Code {
        self.wire_codes().grpc
    }

    /// Returns the status of a conversation that fails with this.
    pub(crate) fn conversation_status(&self) -> v1::Status {
        self.wire_codes().conversation
    }

    /// Returns the HTTP status of a response with this error.
    pub(crate) fn http_status(&self) -> StatusCode {
        self.wire_codes().http
    }

    /// Maps the code to gRPC, to the status of a conversation, and to HTTP.
    fn wire_codes(&self) -> WireCodes {
        use tonic::Code as Rpc;

        let invalid = (Rpc::InvalidArgument, v1::Status::Invalid, StatusCode::BAD_REQUEST);
        let (grpc, conversation, http) = match self.code {
            Code::Empty | Code::WrongType | Code::UnknownRole | Code::NotText | Code::Unsupported => invalid,
            Code::LastTurn | Code::NoTemplate | Code::Template | Code::Tokenizer | Code::TokenId => invalid,
            Code::SpecialToken | Code::BadRequest | Code::OtherOutput | Code::Label | Code::NoAnswer => invalid,
            Code::NoEncoderInput => invalid,
            Code::LowMass => (Rpc::InvalidArgument, v1::Status::LowMass, StatusCode::UNPROCESSABLE_ENTITY),
            Code::NoVerdict => (Rpc::InvalidArgument, v1::Status::NoVerdict, StatusCode::UNPROCESSABLE_ENTITY),
            Code::TooLong => (Rpc::InvalidArgument, v1::Status::TooLong, StatusCode::BAD_REQUEST),
            Code::UnknownModel => (Rpc::NotFound, v1::Status::Invalid, StatusCode::NOT_FOUND),
            Code::TooLarge => (Rpc::ResourceExhausted, v1::Status::Invalid, StatusCode::PAYLOAD_TOO_LARGE),
            Code::QueueFull | Code::Limited => {
                (Rpc::ResourceExhausted, v1::Status::Invalid, StatusCode::TOO_MANY_REQUESTS)
            }
            Code::DeadlineExceeded => {
                (Rpc::DeadlineExceeded, v1::Status::DeadlineExceeded, StatusCode::GATEWAY_TIMEOUT)
            }
            Code::Unauthenticated => (Rpc::Unauthenticated, v1::Status::Invalid, StatusCode::UNAUTHORIZED),
            Code::Forbidden => (Rpc::PermissionDenied, v1::Status::Invalid, StatusCode::FORBIDDEN),
            Code::Unavailable | Code::Ending | Code::OtherWeights => {
                (Rpc::Unavailable, v1::Status::Unavailable, StatusCode::SERVICE_UNAVAILABLE)
            }
            Code::Unspecified | Code::Disagreement | Code::Replica | Code::Internal => {
                (Rpc::Internal, v1::Status::Internal, StatusCode::INTERNAL_SERVER_ERROR)
            }
        };
        WireCodes { grpc, conversation, http }
    }
}

impl From<Problem> for Status {
    fn from(problem: Problem) -> Self {
        if problem.code == Code::BadRequest && !problem.path.is_empty() {
            let details = ErrorDetails::with_bad_request_violation(problem.path.to_string(), &problem.message);
            return Self::with_error_details(problem.grpc_code(), problem.to_string(), details);
        }

        let Some(delay) = problem.retry_after else { return Self::new(problem.grpc_code(), problem.to_string()) };

        let details = ErrorDetails::with_retry_info(Some(delay));
        let mut status = Self::with_error_details(problem.grpc_code(), problem.to_string(), details);
        let seconds = delay.as_secs_f64().ceil() as u64;
        status.metadata_mut().insert("retry-after", MetadataValue::from(seconds));
        status
    }
}

impl From<Problem> for v1::Problem {
    fn from(problem: Problem) -> Self {
        Self { code: problem.code.into(), path: problem.path.to_string(), message: problem.message }
    }
}

impl From<&ItemError> for Problem {
    fn from(error: &ItemError) -> Self {
        let code = match error.kind {
            ItemErrorKind::EmptyConversation
            | ItemErrorKind::Empty(_)
            | ItemErrorKind::NoTokenIds
            | ItemErrorKind::NoResponses
            | ItemErrorKind::NoResponse
            | ItemErrorKind::NoStep(_) => Code::Empty,
            ItemErrorKind::Shape { .. } | ItemErrorKind::Row(_) => Code::WrongType,
            ItemErrorKind::UnreadVariable(_)
            | ItemErrorKind::UnreadTools
            | ItemErrorKind::Unread(_)
            | ItemErrorKind::Guess(_)
            | ItemErrorKind::ReservedVariable(_)
            | ItemErrorKind::NotForPairs(_)
            | ItemErrorKind::NotForPreferences(_)
            | ItemErrorKind::StepsAtEngine
            | ItemErrorKind::VariablesWithoutMessages
            | ItemErrorKind::RenderedSystemMessage
            | ItemErrorKind::RenderedReasoning => Code::Unsupported,
            ItemErrorKind::UnknownRole(_) => Code::UnknownRole,
            ItemErrorKind::NotText(_) => Code::NotText,
            ItemErrorKind::LastTurn(_) => Code::LastTurn,
            ItemErrorKind::NoTemplate => Code::NoTemplate,
            ItemErrorKind::NoEncoderInput => Code::NoEncoderInput,
            ItemErrorKind::Refused(_)
            | ItemErrorKind::SystemMessage(_)
            | ItemErrorKind::PolicySystemMessage(_)
            | ItemErrorKind::TemplateFailed(_)
            | ItemErrorKind::Lost(_)
            | ItemErrorKind::Rendered(_) => Code::Template,
            ItemErrorKind::Tokenizer(_) => Code::Tokenizer,
            ItemErrorKind::Position { .. } | ItemErrorKind::Rubric(_) | ItemErrorKind::IncompleteGroup => {
                Code::BadRequest
            }
            ItemErrorKind::Label(_) => Code::Label,
            ItemErrorKind::TooManyQuestions(_) | ItemErrorKind::TooLarge(_) => Code::TooLarge,
            ItemErrorKind::TooLong { .. } | ItemErrorKind::Unsplittable { .. } => Code::TooLong,
            ItemErrorKind::Cancelled => Code::DeadlineExceeded,
            ItemErrorKind::TokenId { .. } => Code::TokenId,
            ItemErrorKind::Strict(_) | ItemErrorKind::SeparatorInFirstText => Code::SpecialToken,
        };
        Self { path: error.path.clone(), ..Self::new(code, error.kind.to_string()) }
    }
}

impl From<OptionError> for Problem {
    fn from(error: OptionError) -> Self {
        Self::bad_request(&error.option, error.reason)
    }
}

impl From<JobError> for Problem {
    fn from(error: JobError) -> Self {
        match error {
            JobError::TooLate => Self::deadline(),
            JobError::Failed => Self::internal(),
        }
    }
}

impl From<&Refused> for Problem {
    fn from(refused: &Refused) -> Self {
        let code = match refused {
            Refused::TooLarge { .. } | Refused::TooHeavy { .. } => Code::TooLarge,
            Refused::Full => Code::QueueFull,
            Refused::BadEncoding | Refused::BadMessageEncoding => Code::BadRequest,
            Refused::Slow | Refused::Idle => Code::Unavailable,
        };
        Self { retry_after: refused.retry_after(), ..Self::new(code, refused.to_string()) }
    }
}

impl From<AdmissionError> for Problem {
    fn from(refusal: AdmissionError) -> Self {
        let (code, retry_after) = match refusal {
            AdmissionError::Empty { .. } => (Code::Empty, None),
            AdmissionError::TooLong { .. } => (Code::TooLong, None),
            AdmissionError::TooLarge { .. } => (Code::TooLarge, None),
            AdmissionError::Full { retry_after, .. } => (Code::QueueFull, Some(retry_after)),
            AdmissionError::Deadline { retry_after, .. } => (Code::DeadlineExceeded, retry_after),
            AdmissionError::NotLoaded(_) => (Code::Unavailable, None),
            AdmissionError::Duplicate => (Code::Internal, None),
        };

        let suffix = retry_after.map(|delay| format!(", retry in {:.1} s", delay.as_secs_f64()));
        Self { retry_after, ..Self::new(code, format!("{refusal}{}", suffix.unwrap_or_default())) }
    }
}

#[cfg(test)]
mod tests;
