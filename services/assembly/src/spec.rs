//! The description of a model to open. Flags, settings files and the records of the registry all become this value.

use std::path::PathBuf;

use architecture::{Head, Output, Start, heads};
use generations::WeightsSource;
use model::AdapterMode;
use prompt::EncoderInput;

use crate::error::{Error, Result};

/// A model with its adapters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ModelSpec {
    /// A folder, or `owner/name` on the hub. If it is an adapter, that is merged into the base that it names.
    pub source: String,
    /// The adapters. At most one is merged or the default.
    pub adapters: Vec<AdapterSpec>,
    /// A chat template to use instead of the model's own.
    pub chat_template: Option<PathBuf>,
    /// The values to read, and how.
    pub readout: ReadoutSpec,
    /// The judges with which a gateway serves a language model. At most one has no name. Replicas need none.
    pub judges: Vec<JudgeSpec>,
}

/// A judge of a language model.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JudgeSpec {
    /// The name that clients use; None for that of the model.
    pub name: Option<String>,
    /// The name of a built-in judge, or a file.
    pub source: String,
}

/// A LoRA adapter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdapterSpec {
    /// A folder, or `owner/name` on the hub.
    pub source: String,
    /// The way in which it is computed.
    pub mode: AdapterMode,
}

/// The values to read from a model. The model's files decide the fields that are None.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReadoutSpec {
    /// Scores, features or labels.
    pub output: Output,
    /// The id of the reward head, which has the rule of a trainer.
    pub head: Option<String>,
    /// The label that is the score, for a head with several.
    pub score_label: Option<String>,
    /// The rule for the BOS token.
    pub bos: Option<Start>,
    /// The texts that an encoder model reads.
    pub encoder_input: Option<EncoderInput>,
}

// === impl ModelSpec ===

impl ModelSpec {
    /// Returns the same model for another output.
    #[must_use]
    pub fn with_output(mut self, output: Output) -> Self {
        self.readout.output = output;
        self
    }

    /// Returns true if it chooses a template, a head or a rule, so that the scores are not those of the model's files.
    pub fn changes_scores(&self) -> bool {
        let ReadoutSpec { head, score_label, bos, encoder_input, output: _ } = &self.readout;
        let has_other_input = encoder_input.is_some_and(|input| input != EncoderInput::Pair);
        self.chat_template.is_some() || head.is_some() || score_label.is_some() || bos.is_some() || has_other_input
    }

    /// Iterates over the sources of the base and of the adapter without a name.
    pub(crate) fn own_sources(&self) -> impl Iterator<Item = &str> {
        let unnamed = self.adapters.iter().filter(|adapter| !matches!(adapter.mode, AdapterMode::Named(_)));
        std::iter::once(&self.source).chain(unnamed.map(|adapter| &adapter.source)).map(String::as_str)
    }

    /// Returns the version of this model that a record of the registry names. Named adapters stay. The version's own
    /// adapter is merged if `prefers_merged` is true and no other adapter shares the base. An empty source names this model.
    pub(crate) fn for_version(&self, weights: &WeightsSource, prefers_merged: bool) -> Self {
        let mut version = self.clone();
        if weights.is_configured() {
            return version;
        }
        if let Some(model) = &weights.model {
            version.source.clone_from(model);
        }

        version.adapters.retain(|adapter| matches!(adapter.mode, AdapterMode::Named(_)));
        if let Some(adapter) = &weights.adapter {
            let is_merged = prefers_merged && version.adapters.is_empty();
            let mode = if is_merged { AdapterMode::Merged } else { AdapterMode::Default };
            version.adapters.insert(0, AdapterSpec { source: adapter.clone(), mode });
        }
        version
    }
}

// === impl ReadoutSpec ===

impl ReadoutSpec {
    /// Returns the head that `head` names.
    ///
    /// # Errors
    /// If there is no head of this name.
    pub fn named_head(&self) -> Result<Option<&'static Head>> {
        let unknown_head = |id| Error::Settings(format!("reward_head is {id:?}; implemented: {}", heads::ids()));
        self.head.as_ref().map(|id| heads::by_id(id).ok_or_else(|| unknown_head(id))).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_replaces_the_unnamed_adapter_and_keeps_the_named_ones() {
        let adapter = |source: &str, mode| AdapterSpec { source: source.to_owned(), mode };
        let spec = |adapters| ModelSpec { source: "base".to_owned(), adapters, ..ModelSpec::default() };
        let named = adapter("helpful", AdapterMode::Named("helpful".to_owned()));
        let record = WeightsSource { adapter: Some("v2".to_owned()), ..WeightsSource::default() };

        let merged = spec(vec![adapter("v1", AdapterMode::Merged)]);
        assert_eq!(merged.for_version(&record, true), spec(vec![adapter("v2", AdapterMode::Merged)]));
        assert_eq!(merged.for_version(&record, false), spec(vec![adapter("v2", AdapterMode::Default)]));
        let base = WeightsSource { model: Some("base".to_owned()), ..WeightsSource::default() };
        assert_eq!(merged.for_version(&base, true), spec(Vec::new()));
        assert_eq!(merged.for_version(&WeightsSource::default(), true), merged);

        let shared = spec(vec![named.clone()]);
        assert_eq!(shared.for_version(&record, true), spec(vec![adapter("v2", AdapterMode::Default), named]));
    }
}
