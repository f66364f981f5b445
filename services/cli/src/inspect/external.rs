//! The description of a model that an engine computes. It needs no connection.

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
    /// Maximum number of tokens in a conversation, or in a question with its critique.
    limit: usize,
    /// Number of scores that the engine of a reward model must reproduce.
    #[serde(skip_serializing_if = "Option::is_none")]
    known_answers: Option<usize>,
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
            known_answers: engine.known_answers().map(|known| known.answers().len()),
            fingerprint: match &model.judge {
                Some(judge) => judge.fingerprint(&engine.fingerprint),
                None => engine.fingerprint.clone(),
            },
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
        let EngineDescription { model, engine, limit, known_answers, fingerprint, .. } = match self {
            Self::Replicas(description) => return description.fmt(f),
            Self::Engine(description) => description,
        };
        writeln!(f, "model            {model}")?;
        writeln!(f, "engine           {}", engine.join(", "))?;
        writeln!(f, "limit            {limit} tokens")?;
        if let Some(count) = known_answers {
            writeln!(f, "known answers    {count}")?;
        }
        writeln!(f, "fingerprint      {fingerprint}")
    }
}
