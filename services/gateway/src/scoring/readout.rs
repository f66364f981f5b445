//! The readout that a caller wants from a model.
//!
//! A model that is served for its features must not answer calls for scores, because the first feature would be taken
//! for a score.

use proto::v1::ProblemCode;
use protocol::ReadoutKind;

use crate::problem::Problem;

/// Returns an error unless replicas offer the wanted kind. An empty offer is one that is not known yet.
pub(super) fn check_offered(wanted: ReadoutKind, offered: &[ReadoutKind]) -> Result<(), Problem> {
    if offered.is_empty() || offered.contains(&wanted) {
        return Ok(());
    }

    let message = match wanted {
        ReadoutKind::Score => {
            "the model is served for its features, not its scores: to get scores, start it without --output-kind \
             features; to get features, use a client as recent as the gateway"
        }
        ReadoutKind::Features => {
            "the model is served for its scores, not its features: start it with --output-kind features"
        }
    };
    Err(Problem::new(ProblemCode::OtherOutput, message))
}
