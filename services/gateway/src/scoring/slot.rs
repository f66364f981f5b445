//! The slot for the answer of one sequence. A queue can hold a million sequences, so a slot stays small until it is
//! filled, however many fields an [`Answer`] has.

use conversation::{Guesses, Unread};
use dispatch::ComputedScore;

use super::answer::Answer;
use crate::problem::Problem;

/// The answer for a conversation or for a judge's question, which may still wait for its score.
#[derive(Clone)]
pub(super) enum AnswerSlot {
    Pending(PendingAnswer),
    Filled(Box<Answer>),
}

/// The fields of an [`Answer`] that are known before the score.
#[derive(Clone, Copy)]
pub(super) struct PendingAnswer {
    pub(super) tokens: u32,
    pub(super) truncated_from: u32,
    pub(super) unread: Unread,
    pub(super) guesses: Guesses,
}

// === impl AnswerSlot ===

impl AnswerSlot {
    pub(super) fn filled(&self) -> Option<&Answer> {
        if let Self::Filled(answer) = self { Some(answer) } else { None }
    }

    pub(super) fn filled_mut(&mut self) -> Option<&mut Answer> {
        if let Self::Filled(answer) = self { Some(answer) } else { None }
    }

    pub(super) fn add_unread(&mut self, parts: Unread) {
        let unread = match self {
            Self::Pending(pending) => &mut pending.unread,
            Self::Filled(answer) => &mut answer.unread,
        };
        *unread = *unread | parts;
    }

    /// Returns the answer. It is an internal error if the slot was never filled.
    pub(super) fn into_answer(self) -> Answer {
        match self {
            Self::Pending(pending) => pending.with_result(Err(Problem::internal())),
            Self::Filled(answer) => *answer,
        }
    }
}

impl From<Answer> for AnswerSlot {
    fn from(answer: Answer) -> Self {
        Self::Filled(Box::new(answer))
    }
}

// === impl PendingAnswer ===

impl PendingAnswer {
    pub(super) fn with_result(self, result: Result<ComputedScore, Problem>) -> Answer {
        let Self { tokens, truncated_from, unread, guesses } = self;
        Answer { tokens, truncated_from, unread, guesses, ..Answer::new(result) }
    }
}
