//! Derives the version and the identity of a reward from the weights of its models.

use std::collections::BTreeMap;
use std::iter;
use std::sync::Arc;

use dispatch::Version;
use futures_util::future::select_all;
use parking_lot::Mutex;
use prompt::Normalization;
use proto::v1::{Warning, WarningKind};
use reward::{RewardIdentity, RewardKind, RewardOptions, ScoreSource};

use super::{CallDigest, ModelCheck, NamedReward, Scoring};
use crate::metrics;
use crate::runs::ServedGenerations;
use crate::served_engine::ServedEngine;

impl NamedReward {
    /// Returns the served weights of each of its models; None until all had a replica.
    pub(in crate::scoring) fn served_weights(&self) -> Option<Vec<Version>> {
        self.models().iter().map(|model| model.served_version()).collect()
    }

    /// Returns the version and the identity that it would have after the promotion of a loaded generation.
    pub(crate) fn after_promotion(&self, generation: u64) -> Option<(Version, RewardIdentity)> {
        let weights = self.loaded_weights(generation)?;
        Some((self.version_with(&weights), self.identity_with(&weights)))
    }

    /// Returns the weights of each of its models after such a promotion.
    pub(in crate::scoring) fn loaded_weights(&self, generation: u64) -> Option<Vec<Version>> {
        let main = self.main_backend()?;
        let mut weights = Vec::new();
        for model in self.models() {
            // a part on an engine has no generations
            weights.push(if Arc::ptr_eq(main, &model.backend) {
                model.backend.runner.serving().loaded_version_of(generation, &model.adapter)?
            } else {
                model.served_version()?
            });
        }
        Some(weights)
    }

    /// Returns the version that its results have now.
    pub(in crate::scoring) fn served_version(&self) -> Option<Version> {
        Some(self.version_with(&self.served_weights()?))
    }

    /// Returns the generations that its scores and those of its checks have now; None if it has no checks.
    pub(crate) fn served_generations(&self) -> Option<ServedGenerations> {
        if self.definition.checks.is_empty() {
            return None;
        }
        let of_check =
            |check: &ModelCheck| Some((check.definition.name.clone(), check.model.served_version()?.generation));
        Some(ServedGenerations {
            reward: self.served_version().map(|version| version.generation),
            checks: self.checks.iter().filter_map(of_check).collect(),
        })
    }

    /// Returns the version of the results of these weights. Each promotion of one of them raises its generation.
    pub(in crate::scoring) fn version_with(&self, weights: &[Version]) -> Version {
        let combination = match &self.scoring {
            Scoring::Single(model) => {
                let fingerprint = model.scorer.fingerprint(&weights[0].fingerprint).into();
                return Version { generation: model.generation_of(&weights[0]), fingerprint };
            }
            Scoring::Parts { combination, .. } => combination,
        };

        let identity = RewardIdentity::from(combination.entries()).with_part_weights(&self.part_fingerprints(weights));
        let prefix = if self.has_engine() { ServedEngine::FINGERPRINT_PREFIX } else { "" };
        let mut by_backend = BTreeMap::new();
        for (model, version) in iter::zip(self.models(), weights) {
            let generation = by_backend.entry(&model.backend.name).or_default();
            *generation = model.generation_of(version).max(*generation);
        }
        let promotions = by_backend.into_values().map(|generation: u64| generation.saturating_sub(1));
        Version {
            generation: promotions.fold(1, u64::saturating_add),
            fingerprint: format!("{prefix}{}", identity.digest()).into(),
        }
    }

    /// Returns its identity with the weights that are served now; None until all models had a replica.
    pub(crate) fn identity(&self) -> Option<RewardIdentity> {
        Some(self.identity_with(&self.served_weights()?))
    }

    /// Returns the digest of that identity.
    pub(in crate::scoring) fn served_digest(&self) -> Option<String> {
        Some(self.cached_digest(&self.served_digest, RewardOptions::default(), self.served_weights()?))
    }

    /// Returns the digest of the scores that these weights give in a call with these options.
    pub(in crate::scoring) fn digest_with(&self, options: RewardOptions, weights: Vec<Version>) -> String {
        self.cached_digest(&self.last_digest, options, weights)
    }

    fn cached_digest(
        &self,
        cache: &Mutex<Option<CallDigest>>,
        options: RewardOptions,
        weights: Vec<Version>,
    ) -> String {
        let normalization = self.normalization_with(&weights);
        let mut last = cache.lock();
        last.take_if(|last| last.options != options || last.weights != weights || last.normalization != normalization);
        let compute = || {
            let digest = self.identity_with(&weights).with_options(&options).digest().to_owned();
            CallDigest { options, weights, normalization, digest }
        };
        last.get_or_insert_with(compute).digest.clone()
    }

    fn identity_with(&self, weights: &[Version]) -> RewardIdentity {
        let mut identity = self.identity.clone();
        if let Some(normalization) = self.normalization_with(weights) {
            identity = identity.with_normalization(&normalization.to_string());
        }
        match self.scoring {
            Scoring::Single(_) => identity.with_weights(&weights[0].fingerprint),
            Scoring::Parts { .. } => identity.with_part_weights(&self.part_fingerprints(weights)),
        }
    }

    /// Returns the mean and the deviation that replicas have told for these weights.
    fn normalization_with(&self, weights: &[Version]) -> Option<Normalization> {
        let model = self.single().filter(|model| model.normalization.is_some())?;
        let serving = model.backend.runner.serving().with_generation(Some(weights[0].generation));
        let is_known = serving.version?.generation == weights[0].generation;
        if is_known { model.normalization_of(&*serving.fingerprints?) } else { None }
    }

    /// Returns the name of each part with a model, and the fingerprint of its results.
    fn part_fingerprints(&self, weights: &[Version]) -> Vec<(&str, String)> {
        let names = self.parts().iter().filter(|part| part.source == ScoreSource::Model).map(|part| part.name.as_str());
        let models = iter::zip(self.models(), weights);
        names.zip(models.map(|(model, version)| model.scorer.fingerprint(&version.fingerprint))).collect()
    }

    /// Returns its identity without the weights, if a file defines it.
    pub(crate) fn file_identity(&self) -> Option<&RewardIdentity> {
        self.definition.kind.has_file().then_some(&self.identity)
    }

    /// Returns a warning for each part whose scores are no longer those with which it was calibrated.
    pub(crate) fn stale_calibrations(&self) -> Vec<Warning> {
        let Scoring::Parts { combination, models } = &self.scoring else { return Vec::new() };
        let mut warnings = Vec::new();
        for (part, model) in combination.model_parts().zip(models) {
            if part.calibrated_for.as_ref().is_some_and(|fingerprint| model.has_changed_since(fingerprint)) {
                let message = format!(
                    "the calibration of {} is stale: its part {} has other weights, numerics or another judge now: run \
                     `assay calibrate` again, with --endpoint for a server's weights",
                    self.name, part.name
                );
                warnings.push(Warning::new(WarningKind::StaleCalibration, &self.name, &part.name, message));
            }
        }
        warnings
    }

    /// Keeps the metric of its digest up to date, and logs each digest of a reward file.
    pub(crate) async fn report_identity(self: Arc<Self>) {
        let mut changes: Vec<_> = self.models().iter().map(|model| model.backend.runner.watcher().changes()).collect();
        let mut reported: Option<RewardIdentity> = None;
        loop {
            if let Some(identity) = self.identity()
                && reported.as_ref() != Some(&identity)
            {
                metrics::set_reward_digest(
                    &self.name,
                    identity.digest(),
                    reported.as_ref().map(RewardIdentity::digest),
                );
                if self.definition.kind == RewardKind::File {
                    tracing::info!(
                        reward = self.name,
                        digest = identity.digest(),
                        reader = identity.reader(),
                        "serving a reward"
                    );
                }
                self.stale_calibrations().iter().for_each(|warning| tracing::warn!("{}", warning.message));
                reported = Some(identity);
            }
            let (changed, ..) = select_all(changes.iter_mut().map(|change| Box::pin(change.changed()))).await;
            if changed.is_err() {
                return;
            }
        }
    }
}
