//! A reward as clients name it. They call it a model, whether one model scores it or several parts do.

mod build;
mod listing;
mod version;

use std::collections::BTreeMap;
use std::slice;
use std::sync::Arc;

use dispatch::Version;
use parking_lot::Mutex;
use prompt::Normalization;
use proto::v1::ReplicaKind;
use reward::{Check, Combination, Reward, RewardIdentity, RewardKind, RewardOptions, RewardPart};

pub(crate) use self::build::name_rewards;
pub(crate) use self::listing::ModelListing;
use super::backend::Backend;
use super::fields::FieldReader;
use super::model::Model;
use super::refused_rollouts::RefusedRollouts;
use crate::problem::Problem;

/// Anything that a call can name.
pub(crate) struct NamedReward {
    pub(crate) name: String,
    /// Other names that clients may use.
    pub(crate) aliases: Vec<String>,
    /// Its definition, with the options that no call can change.
    pub(crate) definition: Arc<Reward>,
    /// All options of a call that sets none.
    pub(crate) defaults: RewardOptions,
    /// Its identity without the weights, which promotions change.
    identity: RewardIdentity,
    /// The name of the reward of which it is a part.
    pub(super) whole: Option<String>,
    /// The calls of a run all have one digest, so it is computed once.
    last_digest: Mutex<Option<CallDigest>>,
    /// The same without the options of a call, for pinned keys.
    served_digest: Mutex<Option<CallDigest>>,
    pub(super) scoring: Scoring,
    pub(super) checks: Vec<ModelCheck>,
    pub(crate) fields: FieldReader,
    pub(crate) refused_rollouts: RefusedRollouts,
}

/// The digest of the scores with some options and weights.
struct CallDigest {
    options: RewardOptions,
    weights: Vec<Version>,
    /// A gateway may know the weights before a replica has told this.
    normalization: Option<Normalization>,
    digest: String,
}

/// The source of a reward's scores.
pub(super) enum Scoring {
    Single(Arc<Model>),
    Parts {
        combination: Combination,
        /// The model of each part that has one, in order; at least one.
        models: Vec<Arc<Model>>,
    },
}

/// A check that a model scores.
pub(super) struct ModelCheck {
    pub(super) definition: Check,
    pub(super) model: Arc<Model>,
    /// True if it reads the texts and the token ids that were made for the reward's models.
    pub(super) has_same_tokens: bool,
}

impl NamedReward {
    /// Returns the models whose scores make up the reward.
    pub(crate) fn models(&self) -> &[Arc<Model>] {
        match &self.scoring {
            Scoring::Single(model) => slice::from_ref(model),
            Scoring::Parts { models, .. } => models,
        }
    }

    /// Returns its model, unless it has parts.
    pub(crate) fn single(&self) -> Option<&Model> {
        if let Scoring::Single(model) = &self.scoring { Some(model) } else { None }
    }

    /// Returns the model whose tokens clients get and count: the only one, or that of the first part.
    pub(crate) fn first_model(&self) -> &Model {
        &self.models()[0]
    }

    pub(super) fn parts(&self) -> &[RewardPart] {
        if let Scoring::Parts { combination, .. } = &self.scoring { &combination.parts } else { &[] }
    }

    pub(crate) fn has_parts_or_checks(&self) -> bool {
        self.single().is_none() || !self.definition.checks.is_empty()
    }

    /// Returns the name of the weights that it is listed under, unless that is its own.
    pub(crate) fn base(&self) -> Option<&str> {
        Some(self.first_model().backend.name.as_str()).filter(|base| *base != self.name)
    }

    /// Returns its weights that have versions, each once. An engine's have none.
    fn versioned_backends(&self) -> Vec<&Arc<Backend>> {
        let backends =
            self.models().iter().map(|model| &model.backend).filter(|backend| backend.kind != ReplicaKind::Engine);
        BTreeMap::from_iter(backends.map(|backend| (&backend.name, backend))).into_values().collect()
    }

    /// Returns the weights that a generation refers to; None if it has several.
    pub(crate) fn main_backend(&self) -> Option<&Arc<Backend>> {
        match self.versioned_backends()[..] {
            [] => Some(&self.first_model().backend),
            [only] => Some(only),
            _ => None,
        }
    }

    pub(crate) fn has_engine(&self) -> bool {
        self.models().iter().any(|model| model.backend.kind == ReplicaKind::Engine)
    }

    /// Returns true if it answers the calls that name no model, unless another one does too.
    pub(super) fn may_be_default(&self) -> bool {
        matches!(self.definition.kind, RewardKind::Model | RewardKind::File)
    }

    /// Returns the number of tokens that no model truncates, in a call that names no length.
    pub(crate) fn default_length(&self) -> usize {
        self.models().iter().map(|model| model.lengths.default).min().unwrap_or_default()
    }

    /// Returns the label mass below which probabilities mean little, for a request that needs labels.
    pub(crate) fn require_labels(&self) -> Result<f64, Problem> {
        let Some(min_mass) = self.single().and_then(|model| model.scorer.min_label_mass()) else {
            let name = &self.name;
            let message =
                format!("{name:?} is no judge, so it has no labels: serve a language model with --judge default");
            return Err(Problem::bad_request("model", message));
        };
        Ok(min_mass)
    }
}
