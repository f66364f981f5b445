//! The description of a judge that an engine computes. It needs no connection.

use std::fmt;

use gateway::ServedModel;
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
    /// The same, without the digest of the judge.
    #[serde(skip)]
    weights: String,
}

impl AnyDescription {
    /// Describes a model; None if it has no engine.
    pub(super) fn of_engine(model: &ServedModel) -> Option<Self> {
        let engine = model.engine.as_ref()?;
        Some(Self::Engine(EngineDescription {
            model: engine.expected.name.clone(),
            engine: engine.endpoints.iter().map(|endpoint| endpoint.url().to_owned()).collect(),
            limit: model.lengths.max,
            fingerprint: model.judge.as_ref()?.fingerprint(&engine.fingerprint),
            weights: engine.fingerprint.clone(),
        }))
    }

    /// Returns the fingerprint of the weights with an adapter, or without one, if it is known here.
    pub(super) fn weights(&self, adapter: Option<&str>) -> Option<String> {
        match self {
            Self::Replicas(description) => description.weights(adapter),
            Self::Engine(description) => Some(description.weights.clone()),
        }
    }
}

impl fmt::Display for AnyDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let EngineDescription { model, engine, limit, fingerprint, .. } = match self {
            Self::Replicas(description) => return description.fmt(f),
            Self::Engine(description) => description,
        };
        writeln!(f, "model            {model}")?;
        writeln!(f, "engine           {}", engine.join(", "))?;
        writeln!(f, "limit            {limit} tokens")?;
        writeln!(f, "fingerprint      {fingerprint}")
    }
}
