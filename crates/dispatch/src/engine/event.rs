//! The events that the core of an engine's model handles, and the actions that it returns.

use std::time::Duration;

use super::question::{Question, QuestionId};
use crate::{AdmissionError, ComputedScore, RequestId, ScoringOutcome, ScoringRequest};

/// An input of the core. Servers are the URLs of the engine, numbered from 0.
#[derive(Debug)]
pub enum EngineEvent {
    /// A client requests scores.
    Admit {
        /// The request.
        request: ScoringRequest,
        /// Maximum number of tokens that a judge writes about each question; None if it writes nothing.
        critique_tokens: Option<u64>,
    },
    /// The client no longer waits for a request.
    Cancel(RequestId),
    /// A request ends now, as at its deadline. It keeps the scores that it has.
    Expire(RequestId),
    /// A server has passed its check.
    Ready {
        /// The server.
        server: usize,
        /// The limit of its window.
        limit: WindowLimit,
        /// The duration of the check. It shows a queue of other callers.
        check_time: Duration,
    },
    /// A server gets no more questions. It may still answer those that it has.
    Lost(usize),
    /// A server gets no more questions, and its answers do not count.
    Rejected(usize),
    /// A server has answered a probe. The caller sends one after each failed call, and during a silence.
    Alive(usize),
    /// A call has ended.
    Ended(AttemptId, AttemptEnd),
    /// Time has passed.
    Tick,
}

/// The number of questions that a server may have at a time.
#[derive(Debug, Clone, Copy)]
pub enum WindowLimit {
    /// The engine gets as few questions as keep it busy.
    Adaptive {
        /// Number of its slots.
        slots: usize,
        /// Number of its data-parallel ranks.
        ranks: usize,
    },
    /// The settings have chosen this number.
    Chosen(usize),
}

/// The call in which a question is at a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AttemptId {
    /// The server.
    pub server: usize,
    pub(super) question: QuestionId,
    pub(super) number: u64,
}

/// The result of a call.
#[derive(Debug)]
pub enum AttemptEnd {
    /// The server has answered.
    Answered(Box<ComputedScore>),
    /// It has no room, and may say for how long.
    Refused(Option<Duration>),
    /// It has not seen the call.
    Undelivered,
    /// The call has failed for this reason.
    Failed(String),
}

/// An output of the core, for its caller to carry out.
#[derive(Debug)]
pub enum EngineAction {
    /// Ask a server a question of a request.
    Send(AttemptId, RequestId, Question),
    /// Close the connection of a call.
    Abort(AttemptId),
    /// Warn that a question was stuck at this server for so long.
    ReportStuck(usize, Duration),
    /// Answer a request. That happens exactly once, unless it is cancelled.
    Answer(RequestId, Result<Vec<ScoringOutcome>, AdmissionError>),
}
