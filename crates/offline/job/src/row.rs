//! The rows of a job, before and after they are scored.

#![expect(clippy::result_large_err, reason = "a failure is smaller than the score that it replaces")]

use client::{Score, ScoreFailure};
use conversation::{Conversations, Input, Unread};
use proto::v1::{PartScore, Status};
use records::Row;

/// The failures whose reason may be gone in the next run.
pub const TEMPORARY_STATUSES: [Status; 2] = [Status::Unavailable, Status::DeadlineExceeded];

/// A row to score.
#[derive(Debug)]
pub struct JobRow<T> {
    /// The caller's description of the row. It is returned with the results.
    pub tag: T,
    /// One entry for each conversation of the row: an error if it is known to be invalid.
    pub conversations: Vec<Result<(), ScoreFailure>>,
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
pub type ScoreOutcome = Result<Score, ScoreFailure>;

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
            Some(error) => Err(ScoreFailure::invalid(error.to_string())),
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
