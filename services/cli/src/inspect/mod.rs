//! `assay inspect`: shows a model's properties, the tokens that it reads, or the score after each, as text or JSON.

pub(crate) mod args;
mod changes;
mod description;
mod external;
mod parts;
mod prefix_cache;
mod readout;
mod rollouts;
mod token_scores;
mod tokens;

use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use assembly::{OpenModel, Purpose};
use conversation::{ModelNeeds, RowReader};
use gateway::{Dialects, ServedEngine, ServedModel};
use prompt::{Encoder, Steps};
use reward::Combination;
use serde::Serialize;

use self::args::Inspect;
use self::description::Description;
use self::external::AnyDescription;
use self::parts::{CombinedDescription, heading};
use self::tokens::TokenReader;
use crate::args::step_tokens;
use crate::screen;
use crate::settings::{Catalog, DEFAULT_STEP_TOKENS, RewardFile};

/// A model whose small files are read.
struct InspectedModel {
    /// None if an engine has its weights.
    model: Option<OpenModel>,
    encoder: Encoder,
    options: prompt::Options,
    /// The model with the reward of `--reward`.
    served: Option<ServedModel>,
}

/// Runs the command.
pub(crate) fn run(mut args: Inspect) -> Result<ExitCode> {
    args.model.served = args.reward.load(&mut args.limits, &args.model.hub.options())?.models.pop();
    if let Some(file) = args.reward.read()?
        && let Some(combination) = file.combination.clone()
    {
        return run_for_parts(args, &file, &combination);
    }

    let model = InspectedModel::open(&args)?;
    if let Some(path) = &args.input {
        return show_rows(&args, model, path);
    }
    screen::print(&render(&model.describe(&args)?, args.json)?)?;
    Ok(ExitCode::SUCCESS)
}

/// Does the same for each part that is a model. A description ends with the identity of the whole reward.
fn run_for_parts(mut args: Inspect, file: &RewardFile, combination: &Combination) -> Result<ExitCode> {
    ensure!(args.input.as_deref().is_none_or(Path::is_file), "--input: each part reads the rows again, so name a file");

    let limits = args.limits.clone();
    let mut whole = CombinedDescription::new(&file.reward, combination, &limits.reward_options());
    let mut described = Vec::new();
    let mut exit_code = ExitCode::SUCCESS;
    let parts = combination.model_parts();
    for (part, served) in parts.zip(Catalog::separate_models(file)?) {
        args.limits = limits.for_reward(served.file_rewards.first().context("the part has no reward")?);
        let resolved = reward::PartModel::new(&served.name(), &served.file_rewards[0]);
        args.model.served = Some(served);
        let model = InspectedModel::open(&args)?;
        let Some(path) = &args.input else {
            described.push((resolved, model.describe(&args)?));
            continue;
        };

        if !args.json {
            screen::print(&heading(&part.name))?;
        }
        if show_rows(&args, model, path)? != ExitCode::SUCCESS {
            exit_code = ExitCode::from(crate::EXIT_SOME_FAILED);
        }
    }

    if args.input.is_none() {
        whole.add(combination, described);
        screen::print(&render(&whole, args.json)?)?;
    }
    Ok(exit_code)
}

impl InspectedModel {
    fn open(args: &Inspect) -> Result<Self> {
        let mut settings = args.model.served.clone().unwrap_or_default();
        // the digest covers the flags too
        for reward in &mut settings.file_rewards {
            reward.options = reward.complete(&args.limits.reward_options());
            if reward.kind.is_member() && reward.judge.is_none() {
                reward.options.messages.rubric_lines = None;
            }
        }

        if let (Some(served), Some(reward)) =
            (settings.open_with_engine(&args.model.hub.options())?, settings.file_rewards.first())
        {
            let options = prompt::Options {
                max_length: Some(served.lengths.max - ServedEngine::LABEL_TOKENS),
                truncate: reward.options.truncation.unwrap_or_default(),
                messages: args.limits.messages,
            };
            return Ok(Self { model: None, encoder: served.encoder.clone(), options, served: Some(served) });
        }

        let model =
            settings.locate_error(assembly::open(&args.model.spec(), &args.model.hub.options(), Purpose::Describe))?;
        let Some(reward) = settings.file_rewards.first() else {
            let options = args.limits.options(&model.main)?;
            return Ok(Self { encoder: model.main.encoder()?, options, served: None, model: Some(model) });
        };

        let served = settings.locate_error(model.serve(settings.served_spec(DEFAULT_STEP_TOKENS.get())))?;
        let mut options = args.limits.options(&model.main)?;
        options.max_length = served.defaults_of(reward, options.messages).max_length;
        Ok(Self { encoder: served.encoder_of(reward).clone(), options, served: Some(served), model: Some(model) })
    }

    fn describe(&self, args: &Inspect) -> Result<AnyDescription> {
        let Self { model, encoder, options, served } = self;
        let reward = served.as_ref().and_then(|served| {
            let reward = served.rewards.first()?;
            Some((&*reward.definition, served.identity_of(reward, args.limits.messages, &Dialects::default())))
        });
        let Some(model) = model else {
            let (served, (_, identity)) = served.as_ref().zip(reward).context("the file has no reward")?;
            return AnyDescription::of_engine(served, identity).context("the model has no engine");
        };

        let config = &model.main.config;
        let computes = args.compute.computes(args.tensor_parallel, step_tokens(None, args.limits.max_length).get())?;
        config.check_world_size(computes.len())?;
        computes.iter().try_for_each(|compute| compute.check(config))?;

        let description =
            Description::new(model, encoder, &computes, args.compute.prefix_cache.unwrap_or_default(), reward)?;
        let is_judge = !args.model.spec().judges.is_empty();
        let rollouts = rollouts::describe((!is_judge).then_some(encoder), options.messages)?;
        Ok(AnyDescription::Replicas(description.with_rollouts(rollouts).into()))
    }
}

/// Prints what the model reads of each row.
fn show_rows(args: &Inspect, model: InspectedModel, path: &Path) -> Result<ExitCode> {
    let InspectedModel { model, encoder, mut options, served } = model;
    if args.token_scores {
        let model = model.as_ref().context("--token-scores: a judge scores whole responses")?;
        // Conversations are truncated here, and must then fit into a step.
        options.max_length =
            Some(args.limits.max_length_for(&model.main, step_tokens(None, args.limits.max_length).get())?);
    }

    let steps = steps_after(args.step_token.as_deref(), &encoder)?;
    let judge = match model {
        Some(model) => model.checked_judge()?,
        None => served.and_then(|served| served.judge),
    };
    let needs = match &judge {
        Some(judge) => judge.needs(options.messages.rubric_lines),
        None if encoder.compares_responses() => ModelNeeds::Group,
        None => ModelNeeds::Single,
    };
    let rows = RowReader {
        rubric: args.rubric.json(),
        ..RowReader::new(args.columns.clone(), options.messages.reading(), needs)
    };
    let reader = TokenReader { encoder, judge, options, rows, steps };
    args.rubric.check_model(reader.judge.is_some())?;
    args.rubric.check(reader.judge.as_deref(), args.limits.messages.rubric_lines)?;
    if args.token_scores {
        return token_scores::run(args, reader, path);
    }

    let mut all_valid = true;
    for conversation in reader.read_file(path)? {
        all_valid &= conversation.is_valid();
        if !screen::print(&render(&conversation, args.json)?)? {
            break;
        }
    }
    Ok(ExitCode::from(if all_valid { 0 } else { crate::EXIT_SOME_FAILED }))
}

/// Returns the rule that reads a step after each `token`.
fn steps_after(token: Option<&str>, encoder: &Encoder) -> Result<Steps> {
    let Some(token) = token else { return Ok(Steps::None) };

    let problem = || format!("--step-token: the model has no token {token:?}; its tokens are in tokenizer.json");
    Ok(Steps::After(encoder.token_id(token).with_context(problem)?))
}

fn render(value: &(impl Display + Serialize), as_json: bool) -> Result<String> {
    Ok(if as_json { serde_json::to_string(value)? + "\n" } else { value.to_string() })
}
