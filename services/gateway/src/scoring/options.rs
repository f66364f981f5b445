//! The options of a call, checked against its model. Errors name the option that is wrong.

use std::sync::Arc;

use conversation::{ItemErrorKind, MessageOptions, Truncate};
use dispatch::TenantId;
use judge::Criterion;
use prompt::{Normalization, Steps};
use protocol::ReadoutKind;
use reward::{MissingReward, RequestOptions, RewardOptions};

use super::ScoringService;
use super::input::ScoreInput;
use super::model::{Model, ModelPart};
use super::scorer::{EncodeContext, Scorer};
use super::size::{InputSize, ResultMeter};
use crate::lengths::REPLICA_LIMIT_ADVICE;
use crate::problem::Problem;
use crate::served_engine::ServedEngine;
use crate::tokenizers::IsWanted;

/// The model of a call, the way its conversations are encoded, and the values that are read of them.
#[derive(Clone)]
pub(crate) struct CallOptions {
    pub(super) model: Arc<Model>,
    /// Without a `max_length`, the limit is what the replicas hold.
    pub(super) encoding: prompt::Options,
    pub(super) kind: ReadoutKind,
    /// The normalization of scores, if the caller wants it.
    pub(super) normalization: Option<Normalization>,
    /// Positions at which scores are read in addition to that of the whole conversation.
    pub(super) steps: Steps,
    /// The call waits until the served weights have this generation or a later one.
    pub(super) min_generation: u64,
    /// The generation to score with, whether or not it is served.
    pub(super) generation: Option<u64>,
    /// True if a call for tokens also wants the text of each.
    pub(super) wants_token_texts: bool,
    pub(crate) missing: MissingReward,
    /// The options of each part that is a model.
    pub(super) parts: Box<[CallOptions]>,
}

/// Maximum number of characters of an unknown token that an error repeats.
const MAX_QUOTED_TOKEN_CHARS: usize = 100;

// === impl ScoringService ===

impl ScoringService {
    /// Looks up the model, and checks the options of a call against it. `missing` is the default of the call's protocol.
    pub(crate) fn call_options(
        &self,
        request: RequestOptions,
        kind: ReadoutKind,
        missing: MissingReward,
    ) -> Result<CallOptions, Problem> {
        let model = self.model(request.model.as_deref().unwrap_or_default())?;
        model.reward.check_call(&request.reward)?;
        check_suits_parts(&model, &request, kind)?;
        let reward = model.reward.complete(&request.reward.or(&self.default_messages.into()));
        reward
            .messages
            .reading()
            .format
            .check_known()
            .map_err(|error| Problem::bad_request("policy_format", error.to_string()))?;
        let options = CallOptions {
            min_generation: request.min_generation.unwrap_or_default(),
            generation: request.generation.filter(|generation| *generation > 0),
            wants_token_texts: request.token_texts.unwrap_or_default(),
            missing: reward.missing.unwrap_or(missing),
            ..CallOptions::new(model, &reward, kind)?
        };
        options.with_steps(&reward.step_token.unwrap_or_default(), request.step_positions.unwrap_or_default())
    }

    /// Returns the options of a call that only names its model.
    pub(crate) fn default_options(&self, model: &str) -> Result<CallOptions, Problem> {
        let request = RequestOptions { model: Some(model.to_owned()), ..RequestOptions::default() };
        self.call_options(request, ReadoutKind::Score, MissingReward::Raise)
    }
}

// === impl CallOptions ===

impl CallOptions {
    /// Applies complete options to a model. Those that the file sets for one part hold for that part.
    pub(super) fn new(model: Arc<Model>, reward: &RewardOptions, kind: ReadoutKind) -> Result<Self, Problem> {
        let for_part = |part: &ModelPart| Self::new(Arc::clone(&part.model), &part.model.reward.complete(reward), kind);
        let parts: Box<[Self]> = model.parts.iter().map(for_part).collect::<Result<_, _>>()?;

        let mut max_length = reward.max_length;
        let mut steps = Steps::None;
        if parts.is_empty() {
            match max_length {
                Some(length) => check_max_length(&model, length)?,
                None => max_length = model.lengths.for_truncation(reward, &model.encoder),
            }
            if kind != ReadoutKind::Features {
                steps = model.encoder.pooling().steps();
            }
        }

        Ok(Self {
            encoding: prompt::Options {
                max_length,
                truncate: reward.truncation.unwrap_or_default(),
                messages: reward.messages,
            },
            kind,
            normalization: if reward.normalize == Some(true) { Some(normalization(&model, kind)?) } else { None },
            steps,
            min_generation: 0,
            generation: None,
            wants_token_texts: false,
            missing: MissingReward::Raise,
            parts,
            model,
        })
    }

    /// Returns the options that also suit another model.
    pub(super) fn as_reward_options(&self) -> RewardOptions {
        let truncation = Some(self.encoding.truncate).filter(|side| *side != Truncate::None);
        RewardOptions { truncation, ..self.messages().into() }
    }

    /// Returns an input in a form that all parts can read.
    pub(super) fn for_parts(&self, input: &ScoreInput) -> ScoreInput {
        if input.steps != Steps::None {
            let error = ItemErrorKind::Row(one_model_only(&self.model)).at("step_positions");
            return ScoreInput::new(input.conversations, Err(error));
        }
        match self.model.text_refusal {
            Some(reason) => input.to_messages(self.messages().reading(), reason),
            None => input.clone(),
        }
    }

    /// Returns the criteria by which its judges score an input, in the order of their verdicts.
    pub(super) fn criteria<'a>(&'a self, input: &'a ScoreInput) -> Vec<&'a Criterion> {
        let mut criteria = Vec::from_iter(self.scorer().criteria(input.rubric.as_deref()));
        for part in &self.parts {
            let rubric = input.member_rubric(&part.model.name).unwrap_or_default();
            criteria.extend(part.scorer().criteria(rubric.map(Arc::as_ref)));
        }
        criteria
    }

    /// Returns the model.
    pub(crate) fn model(&self) -> &Model {
        &self.model
    }

    /// Returns the way in which conversations are read, with the gateway's defaults.
    pub(crate) fn messages(&self) -> MessageOptions {
        self.encoding.messages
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
        let max_length = max_length.saturating_sub(if model.has_engine { ServedEngine::LABEL_TOKENS } else { 0 });
        EncodeContext {
            model_name: &model.name,
            encoder: &model.encoder,
            vocab: model.vocab,
            encoding: prompt::Options { max_length: Some(max_length), ..self.encoding },
            is_limited_by_replicas: self.is_limited_by_replicas(),
            kind: self.kind,
            steps: &self.steps,
            reasons: self.scorer().critique_rule().is_some(),
            is_normalized: self.normalization.is_some(),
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

    /// Returns the kind of readout.
    pub(crate) fn kind(&self) -> ReadoutKind {
        self.kind
    }

    /// Returns the scorer of this call. Features and labels come straight from the head of any model.
    pub(super) fn scorer(&self) -> &Scorer {
        if self.kind == ReadoutKind::Score { &self.model.scorer } else { &Scorer::Head }
    }

    /// Measures the work for an input without doing it.
    pub(super) fn size(&self, input: &ScoreInput) -> InputSize {
        let mut size = self.scorer().size(input, &self.steps);
        if self.kind == ReadoutKind::Features {
            size.min_result_bytes += input.conversations * self.model.features * size_of::<f32>();
        }
        size
    }

    /// Returns the kind of readout that replicas are asked for.
    pub(super) fn replica_kind(&self) -> ReadoutKind {
        self.scorer().replica_kind(self.kind)
    }

    /// Returns true if the model scores steps. Its scores are probabilities.
    pub(crate) fn scores_steps(&self) -> bool {
        self.parts.is_empty() && self.model.encoder.pooling().steps() != Steps::None
    }

    /// Returns true if a comparison of versions may sample the call: it gets scores of the served weights, without an
    /// adapter.
    pub(super) fn is_sampled(&self) -> bool {
        self.replica_kind() == ReadoutKind::Score && self.generation.is_none() && self.model.adapter.is_empty()
    }

    /// Asks for the logits of labels instead of scores.
    pub(crate) fn for_labels(self) -> Self {
        Self { kind: ReadoutKind::Labels, ..self }
    }

    /// Adds scores after each `token`, or after these numbers of tokens. If both are empty, only models that score
    /// steps have such scores.
    fn with_steps(self, token: &str, positions: Vec<u32>) -> Result<Self, Problem> {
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
        Ok(Self { steps: Steps::After(id), ..self })
    }
}

/// Refuses the options that are about one model, if the reward has parts.
fn check_suits_parts(model: &Model, request: &RequestOptions, kind: ReadoutKind) -> Result<(), Problem> {
    if model.parts.is_empty() {
        return Ok(());
    }

    let options = [
        ("output", kind != ReadoutKind::Score),
        ("normalize", request.reward.normalize == Some(true)),
        ("step_token", request.reward.step_token.as_ref().is_some_and(|token| !token.is_empty())),
        ("step_positions", request.step_positions.as_ref().is_some_and(|positions| !positions.is_empty())),
        ("generation", request.generation > Some(0)),
        ("min_generation", request.min_generation > Some(0)),
    ];
    match options.into_iter().find(|(_, is_set)| *is_set) {
        Some((option, _)) => Err(Problem::bad_request(option, one_model_only(model))),
        None => Ok(()),
    }
}

fn one_model_only(model: &Model) -> String {
    let parts: Vec<_> = model.parts.iter().map(|part| part.model.name.as_str()).collect();
    format!("{} has several parts: leave this out, or name one of {}", model.name, parts.join(", "))
}

fn normalization(model: &Model, kind: ReadoutKind) -> Result<Normalization, Problem> {
    if kind == ReadoutKind::Features {
        return Err(Problem::bad_request("normalize", "only scores can be normalized, not features"));
    }
    let message = "the model's config.json has no mean and std: omit this option to get raw scores";
    model.normalization.ok_or_else(|| Problem::bad_request("normalize", message))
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
