//! The description of a judge that an engine computes. It needs no connection.

use std::fmt;

use gateway::ServedModel;
use reward::RewardIdentity;
use serde::Serialize;

use super::description::Description;

/// The description of any model.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum AnyDescription {
    Replicas(Box<Description>),
    Engine(EngineDescription),
}

/// The properties of a model with an engine.
#[derive(Serialize)]
pub(super) struct EngineDescription {
    /// Its name at the engine.
    model: String,
    engine: Vec<String>,
    /// Maximum number of tokens in a question with its critique.
    limit: usize,
    fingerprint: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    reward: Option<RewardIdentity>,
}

impl AnyDescription {
    /// Describes a model with the identity of its reward; None if it has no engine.
    pub(super) fn of_engine(model: &ServedModel, identity: RewardIdentity) -> Option<Self> {
        let engine = model.engine.as_ref()?;
        Some(Self::Engine(EngineDescription {
            model: engine.expected.name.clone(),
            engine: engine.endpoints.iter().map(|endpoint| endpoint.url().to_owned()).collect(),
            limit: model.lengths.max,
            fingerprint: model.judge.as_ref()?.fingerprint(&engine.fingerprint),
            reward: Some(identity.with_weights(&engine.fingerprint)),
        }))
    }

    /// Removes the identity of its reward.
    pub(super) fn take_reward(&mut self) -> Option<RewardIdentity> {
        match self {
            Self::Replicas(description) => description.reward.take(),
            Self::Engine(description) => description.reward.take(),
        }
    }

    /// Returns the fingerprint in the results of its reward.
    pub(super) fn reward_fingerprint(&self) -> Option<String> {
        match self {
            Self::Replicas(description) => description.reward_fingerprint(),
            Self::Engine(description) => Some(description.fingerprint.clone()),
        }
    }
}

impl fmt::Display for AnyDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let EngineDescription { model, engine, limit, fingerprint, reward } = match self {
            Self::Replicas(description) => return description.fmt(f),
            Self::Engine(description) => description,
        };
        writeln!(f, "model            {model}")?;
        writeln!(f, "engine           {}", engine.join(", "))?;
        writeln!(f, "limit            {limit} tokens")?;
        writeln!(f, "fingerprint      {fingerprint}")?;
        reward.iter().try_for_each(|reward| Description::write_identity(f, reward))
    }
}
