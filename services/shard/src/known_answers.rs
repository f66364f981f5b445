//! Compares the scores of a replica with known answers.

use protocol::{Agreement, KnownAnswers};

use crate::fault::Fault;

/// Compares a replica's scores with the known ones. Those of a model card cause only a warning.
///
/// # Errors
/// [`Fault::KnownAnswers`] if they miss those of a file.
pub(crate) fn check(known: &KnownAnswers, found: &[f32]) -> Result<(), Fault> {
    match known.compare(found) {
        Agreement::Close => {
            let error = known.errors(found).error() as f32;
            tracing::info!(origin = known.origin(), count = found.len(), %error, "the known answers are right");
        }
        Agreement::Missed(differences) if known.file.is_some() => return Err(Fault::KnownAnswers(differences)),
        Agreement::Missed(differences) | Agreement::Doubtful(differences) => tracing::warn!(
            "the scores differ from {differences}; the cause may be rounding, other weights under the same name, or a \
             fault: before you trust this replica, pass scores of your own with --known-answers"
        ),
    }
    Ok(())
}
