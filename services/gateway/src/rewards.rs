//! The rewards of a served model: one for its own name, one for each adapter, and those of files and of named judges.

use std::iter;
use std::sync::Arc;

use conversation::MessageOptions;
use judge::Judge;
use prompt::Encoder;
use reward::{OptionError, Reward, RewardIdentity, RewardKind, RewardOptions, ServerDefaults};

use crate::lengths::LengthLimits;
use crate::options::{Dialects, ServedModel, ServedReward};

impl Dialects {
    /// Returns the defaults of a gateway that also has these options.
    pub fn defaults(&self, messages: MessageOptions) -> ServerDefaults<'_> {
        let options = RewardOptions { missing: Some(self.missing), ..messages.into() };
        ServerDefaults { options, own_template: &self.own_template }
    }
}

impl ServedModel {
    /// Returns a reward for each name that clients can use.
    pub fn all_rewards(&self) -> Vec<ServedReward> {
        let adapted = self.adapters.iter().map(|adapter| Reward {
            adapter: Some(adapter.name.clone()),
            ..Reward::new(RewardKind::Adapter, &adapter.name)
        });
        let kind = if self.is_only_for_rewards { RewardKind::ModelOfFiles } else { RewardKind::Model };
        let mut all = self.rewards.clone();
        for plain in iter::once(Reward::new(kind, &self.name)).chain(adapted) {
            // a file may have the name of its model or of its adapter
            let is_replaced = self.rewards.iter().any(|reward| {
                reward.definition.kind.has_file()
                    && reward.definition.name == plain.name
                    && reward.definition.adapter == plain.adapter
            });
            if !is_replaced {
                all.push(ServedReward { definition: Arc::new(plain), judge: self.judge.clone() });
            }
        }
        all
    }

    /// Returns the encoder of a reward.
    pub fn encoder_of(&self, reward: &Reward) -> &Encoder {
        self.adapter_encoder(reward).unwrap_or(&self.encoder)
    }

    /// Returns the encoder of a reward's adapter, if that has one of its own.
    pub(crate) fn adapter_encoder(&self, reward: &Reward) -> Option<&Encoder> {
        self.adapters.iter().find(|adapter| Some(&adapter.name) == reward.adapter.as_ref())?.encoder.as_ref()
    }

    /// Returns the mean and the deviation of a reward's scores. Those of a model hold for no adapter and no judge.
    pub(crate) fn normalization_of(&self, reward: &ServedReward) -> Option<prompt::Normalization> {
        match reward.definition.adapter {
            _ if reward.judge.is_some() => None,
            Some(_) => self.adapter_encoder(&reward.definition)?.normalization(),
            None => self.encoder.normalization(),
        }
    }

    pub(crate) fn lengths_of(&self, reward: &Reward) -> LengthLimits {
        match reward.options.max_length {
            Some(max) => LengthLimits { default: max, max, ..self.lengths },
            None => self.lengths,
        }
    }

    /// Returns the greatest `max_length` that one of its rewards sets, or 0.
    pub fn longest_reward(&self) -> usize {
        self.rewards.iter().filter_map(|reward| reward.definition.options.max_length).max().unwrap_or_default()
    }

    /// Returns all options of a call that sets none, at a gateway with these defaults.
    pub fn defaults_of(&self, reward: &Reward, messages: MessageOptions) -> RewardOptions {
        let options = reward.complete(&messages.into()).or_built_in();
        let lengths = self.lengths_of(reward);
        let max_length = lengths.for_truncation(&options, self.encoder_of(reward)).unwrap_or(lengths.max);
        RewardOptions { max_length: Some(max_length), ..options }
    }

    /// Returns the identity of a reward at a gateway with these defaults, without the weights.
    pub fn identity_of(&self, reward: &ServedReward, messages: MessageOptions, dialects: &Dialects) -> RewardIdentity {
        let missing = reward.definition.options.missing.or(Some(dialects.missing));
        let options = RewardOptions { missing, ..self.defaults_of(&reward.definition, messages) };
        let normalization = self.normalization_of(reward).map(|normalization| normalization.to_string());
        RewardIdentity::new(&options, reward.judge.as_deref().map(Judge::digest), normalization)
            .with_own_template(&dialects.own_template)
    }

    /// Checks the options of a reward against the model, whose conversations may have `limit` tokens.
    ///
    /// # Errors
    /// With an option that would fail every call, or that has no effect.
    pub fn check_reward(&self, reward: &ServedReward, limit: usize) -> Result<(), OptionError> {
        let options = &reward.definition.options;
        if options.max_length.is_some_and(|length| !(1..=limit).contains(&length)) {
            return Err(OptionError::new("max_length", format!("expected 1 to {limit}, the limit of the model")));
        }
        if options.normalize == Some(true) && self.normalization_of(reward).is_none() {
            return Err(OptionError::new("normalize", "the model's config.json has no mean and std: remove this line"));
        }
        if options.messages.rubric_lines.is_some() && reward.judge.is_none() {
            return Err(OptionError::new("rubric_lines", "only a judge reads rubrics: add one, or remove this line"));
        }

        let reason = match &options.step_token {
            Some(_) if reward.judge.is_some() => "a judge scores no steps: remove this line",
            Some(_) if self.engine.is_some() => "an engine scores no steps: remove this line, or remove engine",
            Some(token) if self.encoder_of(&reward.definition).token_id(token).is_none() => {
                "the model has no such token; its tokens are in tokenizer.json"
            }
            _ => return Ok(()),
        };
        Err(OptionError::new("step_token", reason))
    }
}
