//! The options of a call, checked against its reward. Errors name the option that is wrong.

use std::sync::Arc;

use conversation::{ItemErrorKind, MessageOptions, Truncate};
use dispatch::Version;
use judge::Criterion;
use prompt::Steps;
use proto::v1::ReplicaKind;
use protocol::ReadoutKind;
use reward::{MissingReward, RequestOptions, RewardOptions};

use super::ScoringService;
use super::input::{RewardMember, ScoreInput};
use super::model_options::ModelOptions;
use super::named_reward::NamedReward;
use crate::problem::Problem;
use crate::runs::RunName;

/// The reward of a call, with the options for each of its models.
#[derive(Clone)]
pub(crate) struct CallOptions {
    pub(super) reward: Arc<NamedReward>,
    /// The options of the reward, the call and the gateway together.
    pub(super) merged: RewardOptions,
    pub(crate) missing: MissingReward,
    /// The call waits until the served weights have this generation or a later one.
    pub(super) min_generation: u64,
    /// The run that the options name. It takes the place of the caller's.
    pub(crate) run: Option<RunName>,
    /// The options for each of [`NamedReward::models`].
    pub(super) models: Box<[ModelOptions]>,
}

// === impl ScoringService ===

impl ScoringService {
    /// Looks up the reward, and checks the options of a call against it. `missing` is the default of the call's protocol.
    pub(crate) fn call_options(
        &self,
        request: RequestOptions,
        kind: ReadoutKind,
        missing: MissingReward,
    ) -> Result<CallOptions, Problem> {
        let reward = self.reward(request.model.as_deref().unwrap_or_default())?;
        reward.definition.check_call(&request.reward)?;
        check_suits_parts(&reward, &request, kind)?;
        let merged = reward.definition.complete(&request.reward.or(&self.default_messages.into()));
        let format = merged.messages.reading().format;
        format.check_known().map_err(|error| Problem::bad_request("policy_format", error.to_string()))?;

        let missing = merged.missing.unwrap_or(missing);
        let step_token = merged.step_token.as_deref().unwrap_or_default();
        let mut models = Vec::with_capacity(reward.models().len());
        for model in reward.models() {
            let options = ModelOptions {
                generation: request.generation.filter(|generation| {
                    *generation > 0 && reward.main_backend().is_some_and(|main| Arc::ptr_eq(main, &model.backend))
                }),
                wants_token_texts: request.token_texts.unwrap_or_default(),
                finds_cause_of_length: missing != MissingReward::Raise || model.definition.kind.has_file(),
                ..ModelOptions::new(model, &merged, kind)?
            };
            models.push(options.with_steps(step_token, request.step_positions.as_deref().unwrap_or_default())?);
        }

        Ok(CallOptions {
            reward,
            missing,
            merged,
            min_generation: request.min_generation.unwrap_or_default(),
            run: request.run.as_deref().and_then(RunName::new),
            models: models.into(),
        })
    }

    /// Returns the options of a call that only names its model.
    pub(crate) fn default_options(&self, model: &str) -> Result<CallOptions, Problem> {
        let request = RequestOptions { model: Some(model.to_owned()), ..RequestOptions::default() };
        self.call_options(request, ReadoutKind::Score, MissingReward::Raise)
    }
}

// === impl CallOptions ===

impl CallOptions {
    /// Returns the options of the reward's model, unless it has parts.
    pub(super) fn single(&self) -> Option<&ModelOptions> {
        self.reward.single().and(self.models.first())
    }

    /// Returns the length to which the call limits or cuts all conversations, if there is one.
    pub(super) fn max_length(&self) -> Option<usize> {
        self.single().map_or(self.merged.max_length, |model| model.encoding.max_length)
    }

    /// Returns the digest of the call's results. Without the weights of a score, it takes those that are served.
    pub(crate) fn digest(&self, weights: Option<Vec<Version>>) -> Option<String> {
        let options = RewardOptions { max_length: self.max_length(), ..self.merged.clone() };
        Some(self.reward.digest_with(options, weights.or_else(|| self.reward.served_weights())?))
    }

    /// Returns true if the call names a generation, whether or not that is served.
    pub(super) fn has_generation(&self) -> bool {
        self.models.iter().any(|model| model.generation.is_some())
    }

    /// Lets the models that have generations score with this one.
    pub(super) fn with_pinned_generation(mut self, generation: u64) -> Self {
        for options in self.models.iter_mut().filter(|options| options.model.backend.kind != ReplicaKind::Engine) {
            options.pinned_generation = Some(generation);
        }
        self
    }

    /// Returns the generation that the pin of the caller's key has selected.
    pub(super) fn pinned_generation(&self) -> Option<u64> {
        self.models.iter().find_map(|model| model.pinned_generation)
    }

    /// Returns the weights of each model, if the pin of the caller's key selects a generation.
    pub(super) fn pinned_weights(&self) -> Option<Vec<Version>> {
        self.reward.loaded_weights(self.pinned_generation()?)
    }

    /// Returns the options that also suit another model.
    pub(super) fn as_reward_options(&self) -> RewardOptions {
        let truncation = self.merged.truncation.filter(|side| *side != Truncate::None);
        RewardOptions { truncation, ..self.messages().into() }
    }

    /// Returns the inputs in a form that all parts can read. A part that is called by its own name gets the same.
    pub(super) fn prepare(&self, inputs: &Arc<[ScoreInput]>) -> Arc<[ScoreInput]> {
        if self.single().is_some() && self.reward.fields.rules.text_refusal.is_none() {
            return Arc::clone(inputs);
        }
        inputs.iter().map(|input| self.prepare_input(input)).collect()
    }

    fn prepare_input(&self, input: &ScoreInput) -> ScoreInput {
        let has_steps = input.steps != Steps::None;
        if self.single().is_some() {
            // the whole reward has no score for these, so none can differ
            if has_steps || input.is_tokenized() || input.is_state || self.kind() != ReadoutKind::Score {
                return input.clone();
            }
        } else if has_steps {
            let error = ItemErrorKind::Row(one_model_only(&self.reward)).at("step_positions");
            return ScoreInput::new(input.conversations, Err(error));
        }

        match self.reward.fields.rules.text_refusal {
            Some(reason) => input.to_messages(self.messages().reading(), reason),
            None => input.clone(),
        }
    }

    /// Returns the criteria by which its judges score an input, in the order of their verdicts.
    pub(super) fn criteria<'a>(&'a self, input: &'a ScoreInput) -> Vec<&'a Criterion> {
        if let Some(model) = self.single() {
            return Vec::from_iter(model.scorer().criteria(input.rubric.as_deref()));
        }

        let mut criteria = Vec::new();
        for (index, part) in self.models.iter().enumerate() {
            let rubric = input.member_rubric(RewardMember::Part(index)).unwrap_or_default();
            criteria.extend(part.scorer().criteria(rubric.map(Arc::as_ref)));
        }
        criteria
    }

    pub(crate) fn reward(&self) -> &NamedReward {
        &self.reward
    }

    /// Returns the way in which conversations are read, with the gateway's defaults.
    pub(crate) fn messages(&self) -> MessageOptions {
        self.merged.messages
    }

    /// Returns the kind of readout, which all models share.
    pub(crate) fn kind(&self) -> ReadoutKind {
        self.models[0].kind
    }

    /// Returns true if the model scores steps. Its scores are probabilities.
    pub(crate) fn scores_steps(&self) -> bool {
        self.reward.single().is_some_and(|model| model.encoder.pooling().steps() != Steps::None)
    }

    /// Asks for the logits of labels instead of scores.
    pub(crate) fn for_labels(mut self) -> Self {
        self.models.iter_mut().for_each(|model| model.kind = ReadoutKind::Labels);
        self
    }
}

/// Refuses the options that are about one model, if the reward has parts.
fn check_suits_parts(reward: &NamedReward, request: &RequestOptions, kind: ReadoutKind) -> Result<(), Problem> {
    if reward.single().is_some() {
        return Ok(());
    }

    let options = [
        ("output", kind != ReadoutKind::Score),
        ("normalize", request.reward.normalize == Some(true)),
        ("step_token", request.reward.step_token.as_ref().is_some_and(|token| !token.is_empty())),
        ("step_positions", request.step_positions.as_ref().is_some_and(|positions| !positions.is_empty())),
        ("generation", request.generation > Some(0) && reward.main_backend().is_none()),
        ("min_generation", request.min_generation > Some(0) && reward.main_backend().is_none()),
    ];
    match options.into_iter().find(|(_, is_set)| *is_set) {
        Some((option, _)) => Err(Problem::bad_request(option, one_model_only(reward))),
        None => Ok(()),
    }
}

fn one_model_only(reward: &NamedReward) -> String {
    let parts: Vec<_> = reward.models().iter().map(|model| model.name.as_str()).collect();
    format!("{} has several parts: leave this out, or name one of {}", reward.name, parts.join(", "))
}
