//! The options of a call for one model, checked against that model.

use std::sync::Arc;

use dispatch::{Serving, TenantId, Version};
use prompt::{Normalization, Steps};
use proto::v1::{ProblemCode, ReplicaKind};
use protocol::ReadoutKind;
use reward::RewardOptions;

use super::input::ScoreInput;
use super::model::Model;
use super::scorer::{EncodeContext, Scorer};
use super::size::{InputSize, ResultMeter};
use crate::lengths::REPLICA_LIMIT_ADVICE;
use crate::problem::Problem;
use crate::tokenizers::IsWanted;

/// A model, the way its conversations are encoded, and the values that are read of them.
#[derive(Clone)]
pub(super) struct ModelOptions {
    pub(super) model: Arc<Model>,
    /// Without a `max_length`, the limit is what the replicas hold.
    pub(super) encoding: prompt::Options,
    pub(super) kind: ReadoutKind,
    /// True if the caller wants normalized scores.
    pub(super) is_normalized: bool,
    /// Positions at which scores are read in addition to that of the whole conversation.
    pub(super) steps: Steps,
    /// The generation to score with, whether or not it is served.
    pub(super) generation: Option<u64>,
    /// The generation that the pin of the caller's key selects in place of the served one.
    /// Unlike a call with `generation`, a pinned call still counts in the curves of its run.
    pub(super) pinned_generation: Option<u64>,
    /// True if a call for tokens also wants the text of each.
    pub(super) wants_token_texts: bool,
    /// True if a fallback reward may depend on who has made a conversation too long. Finding out takes time.
    pub(super) finds_cause_of_length: bool,
}

/// Maximum number of characters of an unknown token that an error repeats.
const MAX_QUOTED_TOKEN_CHARS: usize = 100;

impl ModelOptions {
    /// Applies the options of a call to a model. Those that the file sets for one part hold for that part.
    pub(super) fn new(model: &Arc<Model>, call: &RewardOptions, kind: ReadoutKind) -> Result<Self, Problem> {
        if kind == ReadoutKind::Features && model.backend.kind == ReplicaKind::Engine {
            let message =
                "an engine returns no features: serve the model with Assay's replicas and --output-kind features";
            return Err(Problem::new(ProblemCode::OtherOutput, message));
        }

        let options = model.definition.complete(call);
        if let Some(length) = options.max_length {
            check_max_length(model, length)?;
        }
        let is_normalized = options.normalize == Some(true);
        if is_normalized {
            require_normalization(model.normalization, kind)?;
        }

        Ok(Self {
            model: Arc::clone(model),
            encoding: prompt::Options {
                max_length: options.max_length.or_else(|| model.lengths.for_truncation(&options, &model.encoder)),
                truncate: options.truncation.unwrap_or_default(),
                messages: options.messages,
                ..prompt::Options::default()
            },
            kind,
            is_normalized,
            steps: if kind == ReadoutKind::Features { Steps::None } else { model.encoder.pooling().steps() },
            generation: None,
            pinned_generation: None,
            wants_token_texts: false,
            finds_cause_of_length: false,
        })
    }

    /// Returns the context of a scorer, with the limit that applies now. A stream outlasts changes of the replicas.
    pub(super) fn context<'a>(
        &'a self,
        cache_tenant: Option<&'a TenantId>,
        meter: &'a ResultMeter,
        is_wanted: IsWanted<'a>,
    ) -> EncodeContext<'a> {
        let model = &self.model;
        let max_length = self.encoding.max_length.unwrap_or_else(|| model.max_accepted_length());
        let reserved = model.backend.reserved_tokens;
        EncodeContext {
            model_name: &model.name,
            encoder: &model.encoder,
            vocab: model.backend.vocab,
            encoding: prompt::Options { max_length: Some(max_length.saturating_sub(reserved)), ..self.encoding },
            is_limited_by_replicas: self.is_limited_by_replicas(),
            kind: self.kind,
            steps: &self.steps,
            can_read_steps: model.backend.kind != ReplicaKind::Engine,
            reasons: self.scorer().critique_rule().is_some(),
            is_normalized: self.is_normalized,
            wants_token_texts: self.wants_token_texts,
            cache_tenant,
            meter,
            is_wanted,
        }
    }

    /// Returns true if the memory of the replicas decides which conversations are too long.
    pub(super) fn is_limited_by_replicas(&self) -> bool {
        self.encoding.max_length.is_none() && self.model.max_accepted_length() < self.model.lengths.max
    }

    /// Returns the state of the model, with the weights that the caller's key gets.
    pub(super) fn serving(&self) -> Serving {
        self.model.backend.runner.serving().with_generation(self.pinned_generation)
    }

    /// Returns the version of those weights.
    pub(super) fn served_version(&self) -> Option<Version> {
        self.serving().version_of(&self.model.adapter)
    }

    /// Returns the scorer of this call. Features and labels come straight from the head of any model.
    pub(super) fn scorer(&self) -> &Scorer {
        if self.kind == ReadoutKind::Score { &self.model.scorer } else { &Scorer::Head }
    }

    /// Measures the work for an input without doing it.
    pub(super) fn size(&self, input: &ScoreInput) -> InputSize {
        let mut size = self.scorer().size(input, &self.steps);
        if self.kind == ReadoutKind::Features {
            size.min_result_bytes += input.conversations * self.model.backend.features * size_of::<f32>();
        }
        size
    }

    /// Returns the kind of readout that replicas are asked for.
    pub(super) fn replica_kind(&self) -> ReadoutKind {
        self.scorer().replica_kind(self.kind)
    }

    /// Returns true if a comparison of versions may sample the call: it gets scores of the served weights, without an
    /// adapter.
    pub(super) fn is_sampled(&self) -> bool {
        let is_served = |pinned| self.model.served_version().is_some_and(|served| served.generation == pinned);
        self.replica_kind() == ReadoutKind::Score
            && self.generation.is_none()
            && self.pinned_generation.is_none_or(is_served)
            && self.model.adapter.is_empty()
    }

    /// Adds scores after each `token`, or after these numbers of tokens. If both are empty, only models that score
    /// steps have such scores.
    pub(super) fn with_steps(self, token: &str, positions: &[u32]) -> Result<Self, Problem> {
        if token.is_empty() && positions.is_empty() {
            return Ok(self);
        }
        if self.kind == ReadoutKind::Features {
            return Err(steps_need_scores("output"));
        }
        let option = if token.is_empty() { "step_positions" } else { "step_token" };
        self.model.scorer.check_steps(option).map_err(|error| Problem::from(&error))?;

        if token.is_empty() {
            return Ok(Self { steps: Steps::At(positions.into()), ..self });
        }
        if !positions.is_empty() {
            return Err(Problem::bad_request("step_positions", "give either step_token or step_positions"));
        }

        let Some(id) = self.model.encoder.token_id(token) else {
            let token: String = token.chars().take(MAX_QUOTED_TOKEN_CHARS).collect();
            let message = format!("the model has no token {token:?}; its tokens are in tokenizer.json");
            return Err(Problem::bad_request("step_token", message));
        };
        Ok(Self {
            steps: Steps::After(id),
            encoding: prompt::Options { step_token: Some(id), ..self.encoding },
            ..self
        })
    }
}

/// Returns the normalization of a model, or the error for a call that cannot have it.
pub(super) fn require_normalization(
    normalization: Option<Normalization>,
    kind: ReadoutKind,
) -> Result<Normalization, Problem> {
    if kind == ReadoutKind::Features {
        return Err(Problem::bad_request("normalize", "only scores can be normalized, not features"));
    }
    let message = "the model's config.json has no mean and std: omit this option to get raw scores";
    normalization.ok_or_else(|| Problem::bad_request("normalize", message))
}

/// Checks the length that a call names.
fn check_max_length(model: &Model, max_length: usize) -> Result<(), Problem> {
    let limit = model.lengths.max;
    let accepted = model.max_accepted_length();

    let message = if max_length > limit {
        format!("{max_length} exceeds the model's limit of {limit} tokens")
    } else if max_length > accepted {
        format!("{max_length} exceeds the limit of {accepted} tokens, {REPLICA_LIMIT_ADVICE}")
    } else {
        return Ok(());
    };
    Err(Problem::bad_request("max_length", message))
}

/// Returns the error for a call that wants steps of features. `option` is the one that is wrong.
pub(super) fn steps_need_scores(option: &str) -> Problem {
    Problem::bad_request(option, "steps are available only for scores, not for features")
}
