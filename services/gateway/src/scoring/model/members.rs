//! Connects a reward to the models of its parts and its checks, and derives its version from those of the parts.

use std::collections::BTreeMap;
use std::iter;
use std::sync::Arc;

use conversation::{Input, Message, Role};
use dispatch::Version;
use reward::{Combination, RewardIdentity, ScoreSource};

use super::{Model, ModelCheck, ModelPart};
use crate::error::StartError;
use crate::scoring::fields::FieldReader;
use crate::scoring::scorer::Scorer;
use crate::served_engine::ServedEngine;

impl Model {
    /// Finds the models that its file names.
    pub(crate) fn with_members(mut self, models: &BTreeMap<String, Arc<Self>>) -> Result<Self, StartError> {
        let find = |name: &String| models.get(name).cloned().ok_or_else(|| StartError::Model(name.clone()));
        for part in self.reward.parts() {
            if let ScoreSource::Model(name) = &part.source {
                let model = find(name)?;
                self.identity = self.identity.with_part(&part.name, &model.identity);
                self.parts.push(ModelPart { definition: part.clone(), model });
            }
        }

        if !self.parts.is_empty() {
            let scorers: Vec<_> = self.parts.iter().map(|part| (&*part.model.name, &part.model.scorer)).collect();
            self.fields = FieldReader::for_parts(&scorers);
            self.text_refusal = self.find_text_refusal();
            // dialects show the reward as one plain number
            self.scorer = Scorer::Head;
            self.class_labels = None;
            self.pools_tokens = false;
        }

        for check in &self.reward.checks {
            if let ScoreSource::Model(name) = &check.source {
                let model = find(name)?;
                self.fields.add_check(name, &model.scorer);
                let has_same_tokens = self.scoring_models().iter().all(|own| own.tokenizes_like(&model));
                self.checks.push(ModelCheck { definition: check.clone(), model, has_same_tokens });
            }
        }
        self.fields = self.fields.with_numbers(&self.reward);
        Ok(self)
    }

    fn find_text_refusal(&self) -> Option<&'static str> {
        if !self.parts.windows(2).all(|pair| pair[0].model.tokenizes_like(&pair[1].model)) {
            return Some("the tokenizers or the templates of the reward's parts differ");
        }
        if self.reward.sources().any(|source| matches!(source, ScoreSource::Length(_))) {
            return Some("a part of the reward counts the characters of the response");
        }
        None
    }

    /// Returns true if both have the same tokens, and give a conversation the same ids.
    fn tokenizes_like(&self, other: &Self) -> bool {
        let probe = Input::messages(vec![Message::new(Role::User, "Why?"), Message::new(Role::Assistant, "Because.")]);
        let [own_ids, other_ids] = [self, other].map(|model| {
            let encoded = model.encoder.encode(&probe, &prompt::Options::default()).items.pop()?;
            Some(encoded.ok()?.ids)
        });
        own_ids == other_ids
            && (0..self.vocab.max(other.vocab)).all(|id| self.encoder.token(id) == other.encoder.token(id))
    }

    /// Returns the models whose scores make up the reward: those of its parts, or else itself.
    pub(crate) fn scoring_models(&self) -> Vec<&Self> {
        if self.parts.is_empty() { vec![self] } else { self.parts.iter().map(|part| &*part.model).collect() }
    }

    /// Returns the served version of each part; None until all had a replica.
    pub(super) fn part_versions(&self) -> Option<Vec<Version>> {
        self.parts.iter().map(ModelPart::served_version).collect()
    }

    pub(super) fn identity_with(&self, versions: &[Version]) -> RewardIdentity {
        self.identity.clone().with_part_weights(&self.named_fingerprints(versions))
    }

    /// Returns the version of the reward for these versions of its parts. Each promotion raises its generation.
    pub(in crate::scoring) fn combined_version(&self, versions: &[Version]) -> Version {
        let formula = self.reward.combination.as_ref().map(Combination::entries).unwrap_or_default();
        let identity = RewardIdentity::from(formula).with_part_weights(&self.named_fingerprints(versions));
        let has_engine = self.parts.iter().any(|part| part.model.has_engine);
        let prefix = if has_engine { ServedEngine::FINGERPRINT_PREFIX } else { "" };
        let promotions = versions.iter().map(|version| version.generation.saturating_sub(1));
        Version {
            generation: promotions.fold(1, u64::saturating_add),
            fingerprint: format!("{prefix}{}", identity.digest()).into(),
        }
    }

    fn named_fingerprints(&self, versions: &[Version]) -> Vec<(&str, String)> {
        let parts = iter::zip(&self.parts, versions);
        parts.map(|(part, version)| (part.definition.name.as_str(), version.fingerprint.to_string())).collect()
    }

    /// Returns a warning for each part whose scores are no longer those with which it was calibrated.
    pub(crate) fn stale_calibrations(&self) -> Vec<String> {
        let describe = |part: &ModelPart| {
            format!(
                "the calibration of {} is stale: its part {} has other weights, numerics or another judge now: run \
                 `assay calibrate` again, with --endpoint for a server's weights",
                self.name, part.definition.name
            )
        };
        self.parts.iter().filter(|part| part.is_stale()).map(describe).collect()
    }
}

impl ModelPart {
    /// Returns its version, with the fingerprint that its results have.
    fn served_version(&self) -> Option<Version> {
        let version = self.model.served_version()?;
        Some(Version { fingerprint: self.model.scorer.fingerprint(&version.fingerprint).into(), ..version })
    }

    fn is_stale(&self) -> bool {
        let Some(calibrated) = &self.definition.calibrated_for else { return false };
        let Some(Version { fingerprint, .. }) = self.served_version() else { return false };
        **calibrated != *fingerprint && !self.model.earlier_fingerprints(&fingerprint).contains(calibrated)
    }
}
