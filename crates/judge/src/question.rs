//! A question in its two forms: whole for people to read, and with shared ids for the model. Both are stored within a
//! limit on memory.

use std::collections::HashMap;
use std::sync::Arc;

use conversation::{Guesses, ItemError, ItemErrorKind, Unread};
use prompt::Encoded;

use crate::limits::MAX_QUESTIONS_BYTES;
use crate::shared_ids::SharedIds;

/// One token sequence with its labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Question {
    /// The text that the model reads.
    pub text: String,
    /// Its ids. `truncated_from` is the length of the longest question about the same text, or a lower bound of it.
    pub encoded: Encoded,
    /// The token id of each label.
    pub labels: Arc<[u32]>,
}

/// A question without its text, which shares its first ids with others.
#[derive(Debug, Clone)]
pub struct SharedQuestion {
    /// Its ids.
    pub ids: SharedIds,
    /// The same as in a [`Question`].
    pub truncated_from: Option<usize>,
    /// The parts of the input that it does not show.
    pub unread: Unread,
    /// The guesses behind the response that it shows first.
    pub guesses: Guesses,
    /// The token id of each label.
    pub labels: Arc<[u32]>,
}

/// Converts the questions of an item to the form in which they are stored, and counts their memory.
pub(crate) trait QuestionStore: Default {
    type Stored: Clone;

    /// Converts a question that shows this response first.
    fn store(&mut self, response: usize, question: Question) -> Self::Stored;

    /// Returns the memory of the questions so far.
    fn bytes(&self) -> usize;

    /// Fails once the questions exceed the limit.
    fn check_limit(&self) -> Result<(), ItemError> {
        if self.bytes() <= MAX_QUESTIONS_BYTES {
            return Ok(());
        }
        let limit = MAX_QUESTIONS_BYTES >> 20;
        let message =
            format!("the questions of this item exceed the limit of {limit} MiB: use fewer responses or criteria");
        Err(ItemErrorKind::TooLarge(message).into())
    }
}

/// Stores questions as they are.
#[derive(Default)]
pub(crate) struct WholeStore {
    bytes: usize,
}

/// Stores the ids in which a question differs from the one before it.
#[derive(Default)]
pub(crate) struct SharingStore {
    /// The latest question of each response. Those of the two responses of a pair alternate.
    latest_by_response: HashMap<usize, SharedIds>,
    latest: SharedIds,
    bytes: usize,
}

impl Question {
    /// Returns the memory of its text and its ids.
    pub fn bytes(&self) -> usize {
        self.text.len() + size_of_val(&*self.encoded.ids)
    }
}

impl QuestionStore for WholeStore {
    type Stored = Question;

    fn store(&mut self, _response: usize, mut question: Question) -> Question {
        question.encoded.ids.shrink_to_fit();
        self.bytes += question.bytes();
        question
    }

    fn bytes(&self) -> usize {
        self.bytes
    }
}

impl QuestionStore for SharingStore {
    type Stored = SharedQuestion;

    fn store(&mut self, response: usize, question: Question) -> SharedQuestion {
        let Question { encoded, labels, .. } = question;
        // the first question about a response still shares the prompt
        let earlier = self.latest_by_response.get(&response).unwrap_or(&self.latest);
        let ids = SharedIds::new(&encoded.ids, earlier);

        self.bytes += ids.bytes_beyond(earlier);
        self.latest_by_response.insert(response, ids.clone());
        self.latest = ids.clone();
        SharedQuestion {
            ids,
            truncated_from: encoded.truncated_from,
            unread: encoded.unread,
            guesses: encoded.guesses,
            labels,
        }
    }

    fn bytes(&self) -> usize {
        self.bytes
    }
}
