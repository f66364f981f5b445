//! The rows of a job, before and after they are scored.

#![expect(clippy::result_large_err, reason = "a failure is smaller than the score that it replaces")]

use client::Score;
use conversation::{Conversations, Input, Unread};
use proto::v1::{Critique, PartScore, Status, Verdict};
use records::Row;
use reward::FallbackReason;

/// The failures whose reason may be gone in the next run.
pub(crate) const TEMPORARY_STATUSES: [Status; 2] = [Status::Unavailable, Status::DeadlineExceeded];

/// A row to score.
#[derive(Debug)]
pub struct JobRow<T> {
    /// The caller's description of the row. It is returned with the results.
    pub tag: T,
    /// One entry for each conversation of the row: an error if it is known to be invalid.
    pub conversations: Vec<Result<(), ConversationFailure>>,
    /// The valid conversations, in order. Those with a common prompt are one input.
    pub inputs: Vec<Input>,
    /// Numbers of tokens after which scores are also read.
    pub step_positions: Vec<u32>,
    /// The JSON text of the rubric; empty if the model reads none.
    pub rubric: String,
    /// The parts of the row that are in none of its conversations.
    pub unread: Unread,
    /// The row in its file, of which a judge may read other columns.
    pub source: Option<Row>,
}

/// A row with its results.
#[derive(Debug)]
pub struct ScoredRow<T> {
    /// The tag of the [`JobRow`].
    pub tag: T,
    /// One outcome for each conversation of the row, in order.
    pub outcomes: Vec<ScoreOutcome>,
}

/// The score of a conversation, or the reason why it has none.
pub type ScoreOutcome = Result<Score, ConversationFailure>;

/// The reason why a conversation has no score.
#[derive(Debug, Clone)]
pub struct ConversationFailure {
    /// Description for people, with the field names that the row uses.
    pub problem: String,
    /// Status of the conversation; never OK or TRUNCATED.
    pub status: Status,
    /// Number of tokens in the conversation; 0 if it is unknown.
    pub tokens: u32,
    /// The verdicts of a judge whose label mass is too low.
    pub criteria: Vec<Verdict>,
    /// Number of tokens that a judge has written for it.
    pub generated_tokens: u32,
    /// The critiques of a judge that keeps them.
    pub critiques: Vec<Critique>,
    /// The scores of the reward's parts, of which one has none.
    pub part_scores: Vec<PartScore>,
    /// The reward in place of a score, with the option `missing`.
    pub substitute: Option<f32>,
    /// The reason for that reward. Older gateways send none.
    pub substitute_reason: Option<FallbackReason>,
    /// The names of the readings that come from the text of the conversation.
    pub guesses: Vec<String>,
}

/// Returns the scores of the reward's parts, whether or not the conversation has a score.
pub fn part_scores(outcome: &ScoreOutcome) -> &[PartScore] {
    outcome.as_ref().map_or_else(|failure| &failure.part_scores, |score| &score.part_scores)
}

// === impl JobRow ===

impl<T> JobRow<T> {
    /// Creates a row of what a [`RowReader`](conversation::RowReader) has read.
    pub fn new(tag: T, read: Conversations, source: Option<Row>) -> Self {
        let Conversations { failures, inputs, step_positions, rubric, unread } = read;
        let conversations = failures.into_iter().map(|failure| match failure {
            Some(error) => Err(ConversationFailure::invalid(error.to_string())),
            None => Ok(()),
        });
        let rubric = rubric.unwrap_or_default().unwrap_or_default();
        Self { tag, conversations: conversations.collect(), inputs, step_positions, rubric, unread, source }
    }

    /// Replaces the tag.
    pub fn with_tag<U>(self, tag: U) -> JobRow<U> {
        let Self { conversations, inputs, step_positions, rubric, unread, source, .. } = self;
        JobRow { tag, conversations, inputs, step_positions, rubric, unread, source }
    }
}

// === impl ConversationFailure ===

impl ConversationFailure {
    pub(crate) fn invalid(problem: impl Into<String>) -> Self {
        Self {
            problem: problem.into(),
            status: Status::Invalid,
            tokens: 0,
            criteria: Vec::new(),
            generated_tokens: 0,
            critiques: Vec::new(),
            part_scores: Vec::new(),
            substitute: None,
            substitute_reason: None,
            guesses: Vec::new(),
        }
    }
}
