//! A model as clients name it: its encoder, its task, and the version of its weights that is served.

mod members;

use std::iter;
use std::sync::Arc;
use std::time::Duration;

use conversation::MessageOptions;
use dispatch::{Serving, Version};
use futures_util::future::select_all;
use prompt::{Encoder, Normalization};
use proto::v1::ProblemCode;
use protocol::ReadoutKind;
use reward::{Check, Reward, RewardIdentity, RewardKind, RewardOptions, RewardPart};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::{Instant, timeout, timeout_at};

use super::fields::FieldReader;
use super::scorer::Scorer;
use super::traffic::Sampler;
use crate::class_labels::ClassLabels;
use crate::lengths::LengthLimits;
use crate::metrics;
use crate::options::{Dialects, ServedModel, ServedReward};
use crate::problem::Problem;
use crate::runner;

/// A served model, or one of its adapters or rewards. A reward of several parts has no scores from its own replicas:
/// the fields that describe a model are then those of its first part's base.
pub(crate) struct Model {
    pub(crate) name: String,
    /// Other names that clients may use.
    pub(crate) aliases: Vec<String>,
    /// The path of its folder, if clients may use that as a name too. It is never listed.
    pub(crate) path: Option<String>,
    /// The name of the model whose replicas compute it: its own, or that of its base.
    pub(crate) base: String,
    /// The name of the adapter among those of the base; empty if it is none.
    pub(crate) adapter: Arc<str>,
    /// Its definition, with the options that no call can change.
    pub(crate) reward: Arc<Reward>,
    /// All options of a call that sets none.
    pub(crate) defaults: RewardOptions,
    /// Its identity without the weights, which promotions change.
    identity: RewardIdentity,
    /// True if it answers the calls that name no model, unless another one does too.
    pub(super) may_be_default: bool,
    pub(crate) encoder: Arc<Encoder>,
    pub(crate) scorer: Scorer,
    pub(crate) fields: FieldReader,
    /// The parts that are models, in order.
    pub(crate) parts: Vec<ModelPart>,
    /// The checks that are models.
    pub(crate) checks: Vec<ModelCheck>,
    /// The reason why its parts need messages, if they do.
    pub(super) text_refusal: Option<&'static str>,
    /// Size of the vocabulary. Token ids are below this.
    pub(crate) vocab: u32,
    /// Number of features of a conversation: the hidden size.
    pub(crate) features: usize,
    /// The mean and the deviation of its scores. Those of a base do not hold for an adapter.
    pub(crate) normalization: Option<Normalization>,
    /// Such as `Gemma2ForSequenceClassification`.
    pub(crate) architecture: String,
    /// True if vLLM returns a row for each token of this model.
    pub(crate) pools_tokens: bool,
    /// The labels, if its head is that of a classifier.
    pub(crate) class_labels: Option<ClassLabels>,
    /// True if an engine computes it in place of replicas.
    pub(crate) has_engine: bool,
    pub(crate) lengths: LengthLimits,
    /// Maximum number of tokens that its queue admits of one call.
    pub(crate) max_call_tokens: u64,
    pub(crate) runner: runner::Handle,
    /// The samples of its traffic, without that of its adapters.
    pub(crate) sampler: Arc<Sampler>,
}

/// A part of a reward that a model scores.
pub(crate) struct ModelPart {
    pub(crate) definition: RewardPart,
    pub(crate) model: Arc<Model>,
}

/// A check of a reward that a model scores.
pub(crate) struct ModelCheck {
    pub(super) definition: Check,
    pub(super) model: Arc<Model>,
    /// True if it reads the texts and the token ids that were made for the reward's model.
    pub(super) has_same_tokens: bool,
}

/// The parts of a model that all its rewards share.
pub(crate) struct SharedParts {
    /// The model's encoder, with the cache of prompts.
    pub(crate) encoder: Arc<Encoder>,
    pub(crate) max_call_tokens: u64,
    pub(crate) runner: runner::Handle,
    pub(crate) sampler: Arc<Sampler>,
}

/// The public description of a model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct ModelListing {
    pub(crate) name: String,
    /// Other names that clients may use.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) aliases: Vec<String>,
    /// Generation of the weights; 0 until a replica was ready.
    pub(crate) generation: u64,
    /// Fingerprint of everything that determines the bits of a score; empty until a replica was ready.
    pub(crate) fingerprint: String,
    /// Number of tokens to which a conversation is truncated if the request names no length.
    pub(crate) max_length: usize,
    /// Maximum number of tokens in a conversation; at least `max_length`. It can change with the replicas.
    pub(crate) max_accepted_length: usize,
    /// Number of replicas that accept work.
    pub(crate) replicas_ready: usize,
    /// Digest of the judge's wording, labels and formula, with which the fingerprint ends; absent for a reward model.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) judge: Option<String>,
    /// True if a score compares a response with the others of its item, so that items must be groups.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) compares_responses: bool,
    /// The columns of a row that the judge's file reads, such as `reference`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) columns: Vec<String>,
    /// True for a judge without criteria of its own, so that items must have a rubric.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) needs_rubric: bool,
    /// The names of the parts of a reward that has several.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) parts: Vec<String>,
    /// The columns of a row that its parts and checks read, each with a number for each response.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) number_columns: Vec<String>,
    /// The doubts about its scores, such as a stale calibration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

// === impl Model ===

impl Model {
    /// Creates the model that clients get by the name of a reward. The last two are the gateway's defaults.
    pub(crate) fn new(
        served: &ServedModel,
        reward: &ServedReward,
        shared: &SharedParts,
        messages: MessageOptions,
        dialects: &Dialects,
    ) -> Self {
        let definition = &reward.definition;
        let name = definition.name.clone();
        let aliases = if name == served.name {
            served.aliases.clone()
        } else if definition.adapter.as_ref() == Some(&name) {
            iter::once(&served.name).chain(&served.aliases).map(|base| format!("{base}:{name}")).collect()
        } else {
            Vec::new()
        };
        let encoder = served.adapter_encoder(definition).cloned().map_or_else(|| Arc::clone(&shared.encoder), Arc::new);
        let scorer = Scorer::new(&encoder, reward.judge.clone());

        Self {
            may_be_default: matches!(definition.kind, RewardKind::Model | RewardKind::File),
            name,
            aliases,
            path: served.path.clone(),
            base: served.name.clone(),
            adapter: definition.adapter.as_deref().unwrap_or_default().into(),
            reward: Arc::clone(definition),
            defaults: served.defaults_of(definition, messages),
            identity: served.identity_of(reward, messages, dialects),
            fields: FieldReader::new(scorer.clone()),
            scorer,
            parts: Vec::new(),
            checks: Vec::new(),
            text_refusal: None,
            encoder,
            vocab: served.vocab,
            features: served.features,
            normalization: served.normalization_of(reward),
            architecture: served.architecture.clone(),
            pools_tokens: served.pools_tokens,
            class_labels: served.class_labels.clone(),
            has_engine: served.engine.is_some(),
            lengths: served.lengths_of(definition),
            max_call_tokens: shared.max_call_tokens,
            runner: shared.runner.clone(),
            sampler: Arc::clone(&shared.sampler),
        }
    }

    /// Returns true unless it is an adapter or a reward of another model.
    pub(crate) fn is_base(&self) -> bool {
        self.name == self.base
    }

    /// Returns true if a rendered text must be parsed into messages first.
    pub(crate) fn needs_messages(&self) -> bool {
        self.text_refusal.is_some() || self.fields.main.needs_messages()
    }

    /// Returns the name under which its tokens are charged.
    pub(super) fn charged_name(&self) -> &str {
        if self.reward.kind.is_member() { &self.base } else { &self.name }
    }

    /// Returns the label mass below which probabilities mean little, for a request that needs labels.
    pub(crate) fn require_labels(&self) -> Result<f64, Problem> {
        let Some(min_mass) = self.scorer.min_label_mass() else {
            let name = &self.name;
            let message =
                format!("{name:?} is no judge, so it has no labels: serve a language model with --judge default");
            return Err(Problem::bad_request("model", message));
        };
        Ok(min_mass)
    }

    /// Returns the current public description of the model.
    pub(crate) fn listing(&self) -> ModelListing {
        let version = self.served_version();
        let models = || self.scoring_models().into_iter();

        ModelListing {
            name: self.name.clone(),
            aliases: self.aliases.clone(),
            generation: version.as_ref().map_or(0, |version| version.generation),
            fingerprint: version
                .as_ref()
                .map(|version| self.scorer.fingerprint(&version.fingerprint))
                .unwrap_or_default(),
            max_length: models().map(|model| model.lengths.default).min().unwrap_or_default(),
            max_accepted_length: models().map(Self::max_accepted_length).min().unwrap_or_default(),
            replicas_ready: if version.is_some() {
                models().map(|model| model.runner.serving().ready).min().unwrap_or_default()
            } else {
                0
            },
            judge: self.fields.main.digest().map(str::to_owned),
            needs_rubric: self.fields.main.needs_rubric(),
            compares_responses: self.fields.compares_responses(),
            columns: self.fields.columns(),
            parts: self.reward.parts().iter().map(|part| part.name.clone()).collect(),
            number_columns: self.fields.number_columns.clone(),
            warnings: self.stale_calibrations(),
        }
    }

    /// Returns its identity with the weights that are served now; None until a replica was ready.
    pub(crate) fn identity(&self) -> Option<RewardIdentity> {
        if !self.parts.is_empty() {
            return Some(self.identity_with(&self.part_versions()?));
        }
        Some(self.identity.clone().with_weights(&self.served_version()?.fingerprint))
    }

    /// Returns its identity without the weights, if a file defines it.
    pub(crate) fn file_identity(&self) -> Option<&RewardIdentity> {
        self.reward.kind.has_file().then_some(&self.identity)
    }

    /// Keeps the metric of its digest up to date, and logs each digest of a reward file.
    pub(crate) async fn report_identity(self: Arc<Self>) {
        let mut changes: Vec<_> = self.scoring_models().iter().map(|model| model.runner.watcher().changes()).collect();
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
                if self.reward.kind == RewardKind::File {
                    tracing::info!(reward = self.name, digest = identity.digest(), "serving a reward");
                }
                self.stale_calibrations().iter().for_each(|warning| tracing::warn!("{warning}"));
                reported = Some(identity);
            }
            let (changed, ..) = select_all(changes.iter_mut().map(|change| Box::pin(change.changed()))).await;
            if changed.is_err() {
                return;
            }
        }
    }

    /// Returns the number of tokens of the longest conversation that is accepted now.
    pub(super) fn max_accepted_length(&self) -> usize {
        self.lengths.accepted(self.runner.max_tokens())
    }

    /// Returns the fingerprints that other releases give to the served scores with this fingerprint.
    pub(crate) fn earlier_fingerprints(&self, fingerprint: &str) -> Vec<String> {
        let Some(fingerprints) = self.runner.serving().fingerprints else { return Vec::new() };
        let known = fingerprints.earlier.iter().find(|(weights, _)| self.scorer.fingerprint(weights) == fingerprint);
        let Some((_, earlier)) = known else { return Vec::new() };
        earlier.iter().map(|weights| self.scorer.fingerprint(weights)).collect()
    }

    /// Returns the kinds of readout that the model is served for; none until a replica has reported them.
    pub(crate) fn offered_kinds(&self) -> Arc<[ReadoutKind]> {
        self.runner.serving().offered_kinds
    }

    /// Returns the version that is served now.
    pub(super) fn served_version(&self) -> Option<Version> {
        if !self.parts.is_empty() {
            return Some(self.combined_version(&self.part_versions()?));
        }
        self.runner.serving().version_of(&self.adapter)
    }

    /// Returns the version that is served, or an error if the replicas have no scores of this model or adapter.
    pub(super) fn checked_version(&self, serving: &Serving) -> Result<Option<Version>, Problem> {
        let Self { base, adapter, .. } = self;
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

    /// Returns true if the served weights have this generation or a later one.
    pub(super) fn has_generation(&self, min_generation: u64) -> bool {
        min_generation == 0 || serves_generation(&self.runner.serving(), min_generation)
    }

    /// Waits until the served weights have this generation or a later one.
    pub(super) async fn wait_for_generation(&self, min_generation: u64, deadline: Instant) -> Result<(), Problem> {
        let mut changes = self.runner.watcher().changes();
        let reached = changes.wait_for(|serving| serves_generation(serving, min_generation));
        // the inner result is an error if the task of the model has ended with the gateway
        if timeout_at(deadline, reached).await.is_ok_and(|result| result.is_ok()) {
            return Ok(());
        }

        let served = self.runner.serving().version.map_or(0, |version| version.generation);
        let message = format!("generation {min_generation} is not served yet; the served generation is {served}");
        Err(Problem::new(ProblemCode::Unavailable, message))
    }

    /// Waits until no replica has been ready for this time, and returns the reason.
    pub(super) async fn wait_for_outage(&self, limit: Duration) -> Option<Problem> {
        let mut changes = self.runner.watcher().changes();
        loop {
            changes.wait_for(|serving| serving.ready == 0).await.ok()?;
            let has_recovered = timeout(limit, changes.wait_for(|serving| serving.ready > 0)).await.is_ok();
            if !has_recovered && let Some(reason) = self.explain_outage().await {
                return Some(Problem::new(ProblemCode::Unavailable, reason));
            }
            // the task of the model ends with the gateway
            changes.has_changed().ok()?;
        }
    }

    /// Explains why no replica accepts work; None if one does.
    pub(super) async fn explain_outage(&self) -> Option<String> {
        if self.runner.serving().ready > 0 {
            return None;
        }
        Some(self.runner.explain_unavailable(&self.base).await)
    }
}

fn serves_generation(serving: &Serving, min_generation: u64) -> bool {
    serving.version.as_ref().is_some_and(|version| version.generation >= min_generation)
}
