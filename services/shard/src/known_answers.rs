//! Compares the scores of a replica with known answers.

use protocol::{Agreement, KnownAnswers, Precision};

use crate::fault::Fault;

/// A file of known answers, as each reward of the weights reads it. A file does not say whose scores it has, so one
/// reading must be right.
#[derive(Debug, Clone)]
pub struct AnswerFile {
    /// The readings, most likely first.
    pub readings: Vec<AnswerReading>,
    /// True if a replica may miss the scores of a model card, and then only warns.
    pub may_miss_card: bool,
}

/// The known answers with the adapter and the options of one reward.
#[derive(Debug, Clone, PartialEq)]
pub struct AnswerReading {
    /// The answers of each of its parts that uses these weights. All must be right.
    pub parts: Vec<KnownAnswers>,
    /// The rewards that neither these answers check nor a file of their own.
    pub unchecked: Vec<String>,
}

impl AnswerReading {
    /// Judges these scores of each part.
    pub(crate) fn compare(&self, found: &[Vec<f32>], precision: Precision) -> Vec<Agreement> {
        self.parts.iter().zip(found).map(|(known, found)| known.compare(found, precision)).collect()
    }

    pub(crate) fn warn_of_unchecked(&self) {
        if !self.unchecked.is_empty() {
            tracing::warn!(
                "the known answers do not check {}: pass the model's scores, and save those of each adapter as \
                 known_answers.jsonl in its folder",
                self.unchecked.join(", ")
            );
        }
    }
}

/// Compares a replica's scores with the known ones.
///
/// # Errors
/// If they miss those of a file, or those of a model card without `may_miss_card`.
pub(crate) fn check(
    known: &KnownAnswers,
    found: &[f32],
    precision: Precision,
    may_miss_card: bool,
) -> Result<(), Fault> {
    let advice = match known.file {
        Some(_) => "compare it with answers that were computed in f32",
        None => "pass scores of your own with --known-answers",
    };
    let hint = match precision {
        Precision::Int8 => "; int8 is a likely cause, so try the default dtype first",
        Precision::Bf16 | Precision::Higher => "",
    };
    match known.compare(found, precision) {
        Agreement::Close => {
            let error = known.errors(found).error() as f32;
            tracing::info!(origin = known.origin(), count = found.len(), %error, "the known answers are right");
        }
        Agreement::Missed(differences) if known.file.is_some() => return Err(Fault::KnownAnswers(differences + hint)),
        Agreement::Missed(differences) if !may_miss_card => return Err(Fault::ModelCard(differences + hint)),
        Agreement::Missed(differences) | Agreement::Doubtful(differences) => tracing::warn!(
            "the scores differ from {differences}{hint}; the cause may be rounding, other weights under the same name, or a \
             fault: before you trust this replica, {advice}"
        ),
    }
    Ok(())
}
