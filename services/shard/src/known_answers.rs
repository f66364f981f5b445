//! Compares the scores of a replica with known answers.

use protocol::KnownAnswer;

use crate::fault::Fault;

/// Compares a replica's score with the known one.
///
/// # Errors
/// [`Fault::KnownAnswer`] if they are too far apart and the answer is required.
pub(crate) fn check(answer: &KnownAnswer, found: f32) -> Result<(), Fault> {
    let KnownAnswer { ref place, score: expected, tolerance, .. } = *answer;
    if answer.accepts(found) {
        tracing::info!(place, found, expected, tolerance, "a known answer is right");
        return Ok(());
    }
    if answer.is_required {
        return Err(Fault::KnownAnswer { place: place.clone(), found, expected, tolerance });
    }

    tracing::warn!(
        "{place}: the score is {found}, and {expected} ± {tolerance} is expected: unless these are other weights \
         under the same name, do not trust this replica"
    );
    Ok(())
}
