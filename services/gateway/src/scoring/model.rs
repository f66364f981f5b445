//! One way to score with a set of weights: with their head, an adapter or a judge, and with the options of a reward.

use std::iter;
use std::sync::Arc;

use conversation::MessageOptions;
use dispatch::{Serving, Version};
use prompt::{Encoder, Normalization};
use proto::v1::ProblemCode;
use protocol::Fingerprints;
use reward::{Reward, RewardIdentity, RewardOptions};

use super::backend::Backend;
use super::scorer::Scorer;
use crate::lengths::LengthLimits;
use crate::options::{Dialects, ServedModel, ServedReward};
use crate::problem::Problem;
use crate::row_rules::ReadingModel;

/// The model of a reward, of one of its parts, or of one of its checks.
pub(crate) struct Model {
    pub(crate) name: String,
    pub(crate) backend: Arc<Backend>,
    /// The name of the adapter among those of the backend; empty if it has none.
    pub(crate) adapter: Arc<str>,
    /// Its definition, with the options that no call can change.
    pub(super) definition: Arc<Reward>,
    /// All options of a call that sets none.
    pub(super) defaults: RewardOptions,
    /// Its identity without the weights, which promotions change.
    pub(super) identity: RewardIdentity,
    pub(crate) encoder: Arc<Encoder>,
    pub(crate) scorer: Scorer,
    /// The mean and the deviation in the gateway's files. Those of a base do not hold for an adapter.
    pub(crate) normalization: Option<Normalization>,
    pub(crate) lengths: LengthLimits,
}

impl Model {
    /// Creates the model of a reward. The last two arguments are the gateway's defaults.
    pub(crate) fn new(
        served: &ServedModel,
        reward: &ServedReward,
        backend: &Arc<Backend>,
        messages: MessageOptions,
        dialects: &Dialects,
    ) -> Self {
        let definition = &reward.definition;
        let encoder =
            served.adapter_encoder(definition).cloned().map_or_else(|| Arc::clone(&backend.encoder), Arc::new);
        Self {
            name: definition.name.clone(),
            backend: Arc::clone(backend),
            adapter: definition.adapter.as_deref().unwrap_or_default().into(),
            definition: Arc::clone(definition),
            defaults: served.defaults_of(definition, messages),
            identity: served.identity_of(reward, messages, dialects),
            scorer: Scorer::new(&encoder, reward.judge.clone()),
            encoder,
            normalization: served.normalization_of(reward),
            lengths: served.lengths_of(definition),
        }
    }

    /// Returns true if it has the name of its weights.
    pub(crate) fn is_base(&self) -> bool {
        self.name == self.backend.name
    }

    /// Returns the other names that clients may use.
    pub(super) fn aliases(&self) -> Vec<String> {
        let Backend { name, aliases, .. } = &*self.backend;
        if self.is_base() {
            aliases.clone()
        } else if *self.adapter == self.name {
            iter::once(name).chain(aliases).map(|base| format!("{base}:{}", self.name)).collect()
        } else {
            Vec::new()
        }
    }

    /// Returns the name under which its tokens are charged.
    pub(super) fn charged_name(&self) -> &str {
        if self.definition.kind.is_member() { &self.backend.name } else { &self.name }
    }

    pub(super) fn reading(&self) -> ReadingModel<'_> {
        ReadingModel { encoder: &self.encoder, judge: self.scorer.judge(), vocab: self.backend.vocab }
    }

    /// Returns the version of the weights that is served now.
    pub(super) fn served_version(&self) -> Option<Version> {
        self.backend.runner.serving().version_of(&self.adapter)
    }

    /// Returns the mean and the deviation of the scores of a replica with these fingerprints. A named adapter has the
    /// same ones in all generations.
    pub(super) fn normalization_of(&self, weights: &Fingerprints) -> Option<Normalization> {
        let own = self.normalization?;
        let is_told = self.adapter.is_empty() && !weights.normalization.is_empty();
        if is_told { Normalization::from_json(&weights.normalization) } else { Some(own) }
    }

    /// Returns the generation that clients see for its scores. One that only adds another adapter has not changed them.
    pub(super) fn generation_of(&self, version: &Version) -> u64 {
        if self.adapter.is_empty() {
            return version.generation;
        }
        let oldest = self.backend.runner.serving().adapter_generations.get(&version.fingerprint).copied();
        oldest.map_or(version.generation, |oldest| oldest.min(version.generation))
    }

    /// Returns true if its scores are known to have another fingerprint now, in any release.
    pub(super) fn has_changed_since(&self, fingerprint: &str) -> bool {
        let Some(version) = self.served_version() else { return false };
        let served = self.scorer.fingerprint(&version.fingerprint);
        served != fingerprint && self.earlier_fingerprints(&served).iter().all(|earlier| earlier != fingerprint)
    }

    /// Returns the number of tokens of the longest conversation that is accepted now.
    pub(super) fn max_accepted_length(&self) -> usize {
        self.lengths.accepted(self.backend.runner.max_tokens())
    }

    /// Returns the fingerprints that other releases give to the served scores with this fingerprint.
    pub(crate) fn earlier_fingerprints(&self, fingerprint: &str) -> Vec<String> {
        let Some(fingerprints) = self.backend.runner.serving().fingerprints else { return Vec::new() };
        let known = fingerprints.earlier.iter().find(|(weights, _)| self.scorer.fingerprint(weights) == fingerprint);
        let Some((_, earlier)) = known else { return Vec::new() };
        earlier.iter().map(|weights| self.scorer.fingerprint(weights)).collect()
    }

    /// Returns the version that is served, or an error if the replicas have no scores of this model or adapter.
    pub(super) fn checked_version(&self, serving: &Serving) -> Result<Option<Version>, Problem> {
        let base = &self.backend.name;
        let adapter = &self.adapter;
        if adapter.is_empty()
            && let Some(fingerprints) = &serving.fingerprints
            && fingerprints.is_only_a_base
        {
            let adapters = fingerprints.adapters.keys().cloned().collect::<Vec<_>>().join(", ");
            let message = format!("{base:?} has no reward head: name one of its adapters: {adapters}");
            return Err(Problem::bad_request("model", message));
        }

        let version = serving.version_of(adapter);
        if serving.ready > 0 && version.is_none() {
            let message = format!(
                "the replicas of {base:?} do not have the adapter {adapter:?}: add it to their settings, with the same \
                 files as in those of the gateway"
            );
            return Err(Problem::new(ProblemCode::Unavailable, message));
        }
        Ok(version)
    }
}
