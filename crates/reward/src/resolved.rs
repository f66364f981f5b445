//! The parts of a reward as it is served. They travel with its identity: to clients, and into the records of runs.

use std::collections::BTreeMap;

use proto::v1;
use proto::v1::reward_part::Source;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::definition::Reward;
use crate::parts::{LengthPenalty, RewardPart, ScoreSource};
use crate::range::FittedRange;

/// A part with the model that scores it. Field names are a file format.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize, JsonSchema)]
pub struct ResolvedPart {
    /// Its place in the formula.
    #[serde(flatten)]
    pub part: RewardPart,
    /// Its model; absent for a length and for a column.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<PartModel>,
}

/// The model of a part.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct PartModel {
    /// The name of its weights.
    pub name: String,
    /// The fingerprint of its scores, if that is known.
    pub fingerprint: Option<String>,
    /// The options that the reward's file sets for it, and the keys that choose the model.
    pub options: BTreeMap<String, String>,
}

// === impl PartModel ===

impl PartModel {
    /// Describes the model of a part before its fingerprint is known. `name` is that of its weights.
    pub fn new(name: &str, definition: &Reward) -> Self {
        let mut options = definition.options.entries();
        options.extend(definition.model_keys.clone());
        Self { name: name.to_owned(), fingerprint: None, options }
    }
}

// === impl ResolvedPart ===

impl ResolvedPart {
    /// Converts it to gRPC.
    pub fn to_wire(&self) -> v1::RewardPart {
        let RewardPart { name, source, weight, offset, scale, range, .. } = self.part.clone();
        let source = match source {
            ScoreSource::Model => {
                let PartModel { name, fingerprint, options } = self.model.clone().unwrap_or_default();
                Source::Model(v1::PartModel { name, fingerprint, options })
            }
            ScoreSource::Length(LengthPenalty { free, limit }) => {
                Source::Length(v1::LengthPenalty { free: free as u64, limit: limit as u64 })
            }
            ScoreSource::Column(column) => Source::Column(column),
        };
        let range = range.map(|FittedRange(low, high)| vec![low, high]).unwrap_or_default();
        v1::RewardPart { name, weight, offset, scale, range, source: Some(source) }
    }

    /// Returns None for a kind of part that this release does not know.
    pub(crate) fn from_wire(wire: v1::RewardPart) -> Option<Self> {
        let v1::RewardPart { name, weight, offset, scale, range, source } = wire;
        let range = if let [low, high] = range[..] { Some(FittedRange(low, high)) } else { None };
        let (source, model) = match source? {
            Source::Model(v1::PartModel { name, fingerprint, options }) => {
                (ScoreSource::Model, Some(PartModel { name, fingerprint, options }))
            }
            Source::Length(v1::LengthPenalty { free, limit }) => {
                (ScoreSource::Length(LengthPenalty { free: free as usize, limit: limit as usize }), None)
            }
            Source::Column(column) => (ScoreSource::Column(column), None),
        };
        Some(Self { part: RewardPart { name, source, weight, offset, scale, range, calibrated_for: None }, model })
    }
}
