//! The kind of output that a caller wants from a model. A model that is served for its features must not answer calls
//! for scores, because the first feature would be taken for a score.

use dispatch::ComputedScore;
use proto::v1::ProblemCode;

use crate::problem::Problem;

/// The kind of output of a model.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Output {
    #[default]
    Score,
    Features,
}

// === impl Output ===

impl Output {
    /// Returns the kind of output for a head with this number of outputs. Several outputs have names, or are features.
    /// Returns None for 0, which means that the number is not known yet.
    pub(super) fn of(outputs: usize, names: &[String]) -> Option<Self> {
        match outputs {
            0 => None,
            1 => Some(Self::Score),
            _ if !names.is_empty() => Some(Self::Score),
            _ => Some(Self::Features),
        }
    }

    /// Returns an error if a model with these outputs is served for the other kind.
    pub(super) fn check(self, outputs: usize, names: &[String]) -> Result<(), Problem> {
        let message = match (self, Self::of(outputs, names)) {
            (Self::Score, Some(Self::Features)) => {
                "the model is served for its features, not its scores: to get scores, start it without --output-kind \
                 features; to get features, use a client as recent as the gateway"
            }
            (Self::Features, Some(Self::Score)) => {
                "the model is served for its scores, not its features: start it with --output-kind features"
            }
            _ => return Ok(()),
        };
        Err(Problem::new(ProblemCode::OtherOutput, message))
    }

    /// Returns the score if it is of the wanted kind.
    pub(super) fn only(self, score: ComputedScore) -> Result<ComputedScore, Problem> {
        self.check(1 + score.outputs.others.len(), &score.output_names).map(|()| score)
    }
}
