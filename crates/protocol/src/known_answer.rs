//! Conversations whose scores are known from elsewhere. They check all layers against another implementation.

use std::sync::Arc;

/// A conversation and the score that it must have.
#[derive(Debug, Clone, PartialEq)]
pub struct KnownAnswer {
    /// The origin of the conversation, for messages.
    pub place: String,
    /// The token ids up to the one at which the score is read, after the id of a named adapter.
    pub ids: Arc<[u32]>,
    /// The known score.
    pub score: f32,
    /// The largest difference that is accepted.
    pub tolerance: f32,
    /// True if another score stops a replica. Otherwise it causes a warning. An engine must give all its answers.
    pub is_required: bool,
}

impl KnownAnswer {
    /// Returns true if a score is within the tolerance.
    pub fn accepts(&self, score: f32) -> bool {
        (score - self.score).abs() <= self.tolerance
    }
}
