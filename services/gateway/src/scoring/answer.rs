//! The answers to a call: a score or a problem for each conversation, and the time that they took.

use std::time::Duration;

use conversation::{Guess, Guesses, ItemError, ItemErrorKind, Named, TextKind, Unread};
use dispatch::{ComputedScore, Version};
use judge::Verdict;
use proto::v1;
use reward::FallbackReason;
use schemars::JsonSchema;
use serde::Serialize;

use super::cache::{CacheKey, Promise};
use super::readout::ScorePlace;
use super::saturating_u32;
use crate::problem::Problem;
use crate::runs::{Outline, ScoredResponse};
use crate::tenants::ScoredConversation;

/// The answers to a call.
#[derive(Default)]
pub(crate) struct CallAnswers {
    /// The answers for each input in order, one for each of its conversations.
    pub(crate) answers: Vec<Vec<Answer>>,
    /// As in [`RawAnswers`].
    pub(crate) weights: Option<Vec<Version>>,
    pub(crate) times: StageTimes,
    /// Warnings about the reward, for the caller's log.
    pub(crate) warnings: Vec<v1::Warning>,
}

/// The answers to a call before substitutes and normalization.
pub(super) struct RawAnswers {
    pub(super) answers: Vec<Vec<Answer>>,
    /// The outlines of the conversations, in the places of their answers. A refused input has none.
    pub(super) outlines: Vec<Vec<Outline>>,
    /// The weights with which each model has scored; None if one has no score.
    pub(super) weights: Option<Vec<Version>>,
    pub(super) times: StageTimes,
}

/// The answer for one conversation.
#[derive(Debug, Clone)]
pub(crate) struct Answer {
    /// The score with its provenance, or the reason why there is none.
    pub(crate) result: Result<ComputedScore, Problem>,
    /// Number of tokens that were scored. For a conversation that is too long, its full length.
    pub(crate) tokens: u32,
    /// Number of tokens before truncation; 0 if nothing was cut.
    pub(crate) truncated_from: u32,
    /// The parts of the input that do not reach the model.
    pub(crate) unread: Unread,
    /// The readings that come from the text of the input.
    pub(crate) guesses: Guesses,
    /// The cause of its failure.
    pub(crate) blame: Blame,
    /// True if the score was computed for another call of the tenant. It is not charged again.
    pub(crate) cached: bool,
    /// The verdict of a judge on each criterion. A response with a low label mass has them too.
    pub(crate) verdicts: Vec<Verdict>,
    /// Number of tokens that a judge has written for this call.
    pub(crate) generated_tokens: u32,
    /// The critiques that show this response first, if the judge keeps them.
    pub(crate) critiques: Box<[KeptCritique]>,
    /// The reward in place of a score, with the option `missing`. It also replaces a score in `result`.
    pub(crate) substitute: Option<f32>,
    /// The score of each part of the reward, also if another has none.
    pub(crate) part_scores: Box<[v1::PartScore]>,
}

/// The cause of a failure.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Blame {
    /// The set-up or an outage, or a cause that the problem's code tells.
    Other,
    /// The response may be the cause, but no trial has shown that.
    Suspected(FallbackReason),
    /// A cause that `missing` covers.
    Covered(FallbackReason),
}

/// The text that a judge has written about one question.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub(crate) struct KeptCritique {
    /// The name of the criterion, or else the start of its text.
    pub(crate) criterion: String,
    /// For a pair, the index of the response that was shown second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) opponent: Option<u32>,
    /// The text.
    pub(crate) text: String,
}

/// The destinations of a score that is not there yet: its answer in the call, and its entry in the cache.
pub(super) struct AnswerPlace {
    /// Index of the input in the call.
    pub(super) input: usize,
    /// Index of the conversation in that input.
    pub(super) conversation: usize,
    pub(super) score_place: ScorePlace,
    pub(super) cache_entry: CacheEntry,
}

/// The entry of a conversation in the score cache.
pub(super) enum CacheEntry {
    /// The call does not use the cache.
    Unused,
    Key(CacheKey),
    /// The call computes the conversation for other calls as well.
    Promised(Promise),
}

/// Durations of a call's stages.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StageTimes {
    /// Time until the request was admitted.
    pub(super) until_admitted: Duration,
    /// Time from admission until the last conversation was sent.
    pub(super) in_queue: Duration,
    pub(super) total: Duration,
}

// === impl Answer ===

impl Answer {
    pub(super) fn new(result: Result<ComputedScore, Problem>) -> Self {
        Self {
            result,
            tokens: 0,
            truncated_from: 0,
            unread: Unread::default(),
            guesses: Guesses::default(),
            blame: Blame::Other,
            cached: false,
            verdicts: Vec::new(),
            generated_tokens: 0,
            critiques: Box::default(),
            substitute: None,
            part_scores: Box::default(),
        }
    }

    /// Returns the answer for a conversation that was not processed.
    pub(crate) fn failed(problem: Problem) -> Self {
        Self::new(Err(problem))
    }

    /// Returns the answer for a conversation that cannot be encoded.
    pub(super) fn invalid(error: &ItemError) -> Self {
        let tokens = match error.kind {
            ItemErrorKind::TooLong { tokens, .. } => saturating_u32(tokens),
            _ => 0,
        };
        Self { tokens, blame: Blame::of(&error.kind), ..Self::failed(error.into()) }
    }

    /// Returns the score for the tenant's accounting; None for a failure or a cached score.
    pub(super) fn accounted(&self) -> Option<ScoredConversation<'_>> {
        if self.cached {
            return None;
        }

        let score = self.result.as_ref().ok()?;
        Some(ScoredConversation {
            tokens: self.tokens + self.generated_tokens,
            computed_tokens: score.tokens + self.generated_tokens,
            reused_tokens: score.reused_tokens,
            generation: score.stamp.generation,
            fingerprint: &score.fingerprint,
        })
    }

    /// Returns the score for the statistics, whether or not it is cached; None for a failure.
    pub(super) fn scored_response(&self, outline: Outline) -> Option<ScoredResponse> {
        let score = self.result.as_ref().ok()?.outputs.score;
        Some(ScoredResponse { score, tokens: self.tokens, truncated: self.truncated_from > 0, outline })
    }

    /// Returns the name of the reason for its substitute, if it has one.
    pub(crate) fn substitute_reason(&self) -> Option<&'static str> {
        self.substitute.and(self.blame.reason()).map(Named::as_str)
    }

    /// Returns the status in terms of the protocol.
    pub(crate) fn status(&self) -> v1::Status {
        match &self.result {
            Ok(_) if self.truncated_from > 0 => v1::Status::Truncated,
            Ok(_) => v1::Status::Ok,
            Err(problem) => problem.conversation_status(),
        }
    }
}

// === impl Blame ===

impl Blame {
    fn of(error: &ItemErrorKind) -> Self {
        use ItemErrorKind as Kind;

        Self::Suspected(match error {
            Kind::Guess(guesses) if *guesses == Guess::ControlToken.into() => FallbackReason::SpecialToken,
            Kind::Unread(parts) if *parts == TextKind::EndToken.into() => FallbackReason::SpecialToken,
            Kind::Unread(_) => FallbackReason::StrayTags,
            Kind::NoStep(_) => FallbackReason::NoStep,
            Kind::TooLarge(_) | Kind::NoResponse => FallbackReason::TooLong,
            Kind::TokenId { .. } => FallbackReason::SpecialToken,
            Kind::Refused(_) | Kind::TemplateFailed(_) | Kind::Lost(_) | Kind::Rubric(_) => FallbackReason::BrokenTurn,
            Kind::Empty(_) | Kind::Tokenizer(_) | Kind::Label(_) => FallbackReason::BrokenTurn,
            _ => return Self::Other,
        })
    }

    /// Returns the reason, if `missing` covers it.
    pub(super) fn reason(self) -> Option<FallbackReason> {
        if let Self::Covered(reason) = self { Some(reason) } else { None }
    }
}

// === impl StageTimes ===

impl StageTimes {
    /// Returns the time until the last conversation was sent to a replica.
    pub(crate) fn queue_time(self) -> Duration {
        self.until_admitted + self.in_queue
    }

    /// Returns the time from then until the last answer.
    pub(crate) fn compute_time(self) -> Duration {
        self.total.saturating_sub(self.queue_time())
    }
}
