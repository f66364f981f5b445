//! Conversations whose scores are known from elsewhere. They check all layers against another implementation.

use std::sync::Arc;

use crate::fault::Fault;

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
    /// True if another score stops the replica. Otherwise it causes a warning.
    pub is_required: bool,
}

impl KnownAnswer {
    /// Compares a replica's score with the known one.
    ///
    /// # Errors
    /// [`Fault::KnownAnswer`] if they are too far apart and the answer is required.
    pub(crate) fn check(&self, found: f32) -> Result<(), Fault> {
        let Self { ref place, score: expected, tolerance, .. } = *self;
        if (found - expected).abs() <= tolerance {
            tracing::info!(place, found, expected, tolerance, "a known answer is right");
            return Ok(());
        }
        if self.is_required {
            return Err(Fault::KnownAnswer { place: place.clone(), found, expected, tolerance });
        }

        tracing::warn!(
            "{place}: the score is {found}, and {expected} ± {tolerance} is expected: unless these are other weights \
             under the same name, do not trust this replica"
        );
        Ok(())
    }
}
