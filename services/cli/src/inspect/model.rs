//! A model whose small files are read: that of the flags, of a reward, or of one of its parts.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use assembly::{OpenModel, Purpose};
use gateway::{ReadingModel, ServedModel};
use judge::Judge;
use prompt::Encoder;
use reward::Reward;

use super::args::Inspect;
use super::description::Description;
use super::external::AnyDescription;
use super::rollouts;
use crate::args::step_tokens;
use crate::settings::{Catalog, DEFAULT_STEP_TOKENS};

/// A model with the way in which it reads conversations.
pub(super) struct InspectedModel {
    /// The flags, with the model and the options of its reward.
    pub(super) args: Inspect,
    /// None if an engine has its weights.
    pub(super) files: Option<OpenModel>,
    pub(super) encoder: Encoder,
    pub(super) judge: Option<Arc<Judge>>,
    pub(super) options: prompt::Options,
    vocab: u32,
}

impl InspectedModel {
    /// Opens the model of the flags.
    pub(super) fn open(args: Inspect) -> Result<Self> {
        let model = assembly::open(&args.model.spec(), &args.model.hub.options(), Purpose::Describe)?;
        Ok(Self {
            options: args.limits.options(&model.main)?,
            encoder: model.main.encoder()?,
            judge: model.checked_judge()?,
            vocab: model.main.config.vocab as u32,
            files: Some(model),
            args,
        })
    }

    /// Opens a model that has one reward. Also returns it as a gateway would serve it.
    pub(super) fn open_reward(flags: &Inspect, catalog: Catalog) -> Result<(Self, ServedModel)> {
        let weights = catalog.weights().pop().context("the file has no model")?;
        let hub = flags.model.hub.options();
        let (files, served) = match weights.open_with_engine(&hub)? {
            Some(served) => (None, served),
            None => {
                let model = weights.locate_error(assembly::open(&weights.scoring_spec(), &hub, Purpose::Describe))?;
                let served = weights.locate_error(model.serve(weights.served_spec(DEFAULT_STEP_TOKENS.get())))?;
                (Some(model), served)
            }
        };

        let reward = weights.uses.first().context("the file has no reward")?;
        let mut args = Inspect { limits: flags.limits.for_reward(reward), ..flags.clone() };
        let with_flags = Reward { options: args.limits.reward_options(), ..reward.clone() };
        args.model.catalog = catalog;

        let max_length = served.defaults_of(&with_flags, args.limits.messages).max_length;
        let options = prompt::Options {
            max_length: max_length.map(|length| length.saturating_sub(served.reserved_tokens())),
            truncate: args.limits.truncate.unwrap_or_default(),
            messages: args.limits.messages,
            ..prompt::Options::default()
        };
        let encoder = served.encoder_of(&with_flags).clone();
        Ok((Self { args, files, encoder, judge: served.judge.clone(), options, vocab: served.vocab }, served))
    }

    pub(super) fn reading(&self) -> ReadingModel<'_> {
        ReadingModel { encoder: &self.encoder, judge: self.judge.as_ref(), vocab: self.vocab }
    }

    /// Describes it. One with an engine needs `served`.
    pub(super) fn describe(&self, served: Option<&ServedModel>) -> Result<AnyDescription> {
        let Self { args, files, encoder, judge, options, .. } = self;
        let Some(model) = files else {
            return served.and_then(AnyDescription::of_engine).context("the model has no engine");
        };

        let config = &model.main.config;
        let computes = args.compute.computes(args.tensor_parallel, step_tokens(None, args.limits.max_length).get())?;
        config.check_world_size(computes.len())?;
        computes.iter().try_for_each(|compute| compute.check(config))?;

        let description = Description::new(
            model,
            encoder,
            &computes,
            args.compute.prefix_cache.unwrap_or_default(),
            judge.as_deref(),
        )?;
        let rollouts = rollouts::describe(judge.is_none().then_some(encoder), options.messages)?;
        Ok(AnyDescription::Replicas(description.with_rollouts(rollouts).into()))
    }
}
