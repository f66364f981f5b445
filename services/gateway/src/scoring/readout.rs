//! The readout that a caller wants from a model.
//!
//! A replica reads a conversation at its last token, so it gets the tokens up to the one at which the score is read. If
//! steps lie behind that token, it gets those too, and the score becomes one more position of the readout.
//!
//! A model that is served for its features must not answer calls for scores, because the first feature would be taken
//! for a score.

use std::sync::Arc;

use conversation::{ItemError, ItemErrorKind};
use dispatch::ComputedScore;
use prompt::{Encoder, Steps};
use proto::v1::ProblemCode;
use protocol::{MAX_LABELS, Readout, ReadoutKind};

use crate::problem::Problem;

/// A conversation as a replica gets it.
pub(super) struct ReadPlan<'a> {
    pub(super) ids: &'a [u32],
    pub(super) readout: Readout,
    pub(super) score_place: ScorePlace,
}

/// The place of a conversation's own score among the values that a replica returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScorePlace {
    /// The values at the last token.
    End,
    /// The values at the last position of the readout.
    LastRead,
}

// === impl ReadPlan ===

impl<'a> ReadPlan<'a> {
    /// Plans the readout of a conversation with these ids. Fails if a step has no score.
    pub(super) fn new(encoder: &Encoder, ids: &'a [u32], steps: &Steps, kind: ReadoutKind) -> Result<Self, ItemError> {
        let pooled_ids = encoder.pooling().ids_to_read(ids);
        let positions = encoder.positions(steps, ids)?;
        let last_step = positions.iter().max().map_or(0, |last| *last as usize);
        if last_step <= pooled_ids.len() {
            return Ok(Self {
                ids: pooled_ids,
                readout: Readout { positions, kind, ..Readout::default() },
                score_place: ScorePlace::End,
            });
        }

        let positions = positions.iter().copied().chain([pooled_ids.len() as u32]).collect();
        Ok(Self {
            ids: &ids[..last_step],
            readout: Readout { positions, kind, ..Readout::default() },
            score_place: ScorePlace::LastRead,
        })
    }

    /// Plans to read the logits of labels after the last of these ids.
    pub(super) fn for_labels(ids: &'a [u32], labels: &Arc<[u32]>) -> Self {
        let readout = Readout { kind: ReadoutKind::Labels, labels: Arc::clone(labels), ..Readout::default() };
        Self { ids, readout, score_place: ScorePlace::End }
    }
}

// === impl ScorePlace ===

impl ScorePlace {
    /// Converts the values of a replica to those of the caller: the conversation's own outputs, and only its steps.
    pub(crate) fn resolve(self, computed: ComputedScore) -> ComputedScore {
        if self == Self::End {
            return computed;
        }
        let mut reads = computed.reads.into_vec();
        let outputs = reads.pop().unwrap_or(computed.outputs);
        ComputedScore { outputs, reads: reads.into(), ..computed }
    }
}

/// Checks the token ids that a caller has named as labels.
pub(super) fn check_labels(labels: &[u32], vocab_size: u32) -> Result<(), ItemError> {
    if !(1..=MAX_LABELS).contains(&labels.len()) {
        return Err(ItemErrorKind::Label(format!("expected 1 to {MAX_LABELS} labels, found {}", labels.len())).into());
    }
    // the label mass would count it twice
    if let Some((_, id)) = labels.iter().enumerate().find(|(index, id)| labels[..*index].contains(id)) {
        return Err(ItemErrorKind::Label(format!("label {id} is there twice")).into());
    }
    match labels.iter().find(|id| **id >= vocab_size) {
        Some(id) => Err(ItemErrorKind::Label(format!("label {id} is outside the vocabulary of {vocab_size}")).into()),
        None => Ok(()),
    }
}

/// Returns an error unless replicas offer the wanted kind. An empty offer is one that is not known yet.
pub(crate) fn check_offered(wanted: ReadoutKind, offered: &[ReadoutKind]) -> Result<(), Problem> {
    if offered.is_empty() || offered.contains(&wanted) {
        return Ok(());
    }

    let message = match wanted {
        ReadoutKind::Labels => {
            "the model is not served as a judge, so it has no labels: start a language model with --judge default, and its \
             shards with --output-kind labels"
        }
        ReadoutKind::Score if offered.contains(&ReadoutKind::Labels) => {
            "the replicas serve a language model, and the gateway has no judge for it: start it with --judge default"
        }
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
