//! `assay inspect`: shows a model's properties, the tokens that it reads, or the score after each, as text or JSON.

pub(crate) mod args;
mod changes;
mod description;
mod prefix_cache;
mod readout;
mod rollouts;
mod token_scores;
mod tokens;

use std::fmt::Display;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use conversation::{ModelNeeds, RowReader};
use engine::Purpose;
use gateway::Dialects;
use prompt::{Encoder, Steps};
use serde::Serialize;

use self::args::Inspect;
use self::description::Description;
use self::tokens::TokenReader;
use crate::args::step_tokens;
use crate::screen;
use crate::settings::DEFAULT_STEP_TOKENS;

/// Runs the command.
pub(crate) fn run(mut args: Inspect) -> Result<ExitCode> {
    args.model.served = args.reward.load(&mut args.limits, &args.model.hub.options())?;
    let args = &args;
    let mut settings = args.model.served.clone().unwrap_or_default();
    // the digest covers the flags too
    for reward in &mut settings.file_rewards {
        reward.options = reward.complete(&args.limits.reward_options());
    }

    let model =
        settings.locate_error(engine::open(&args.model.spec(), &args.model.hub.options(), Purpose::Describe))?;
    let config = &model.main.config;

    let mut served = None;
    if !settings.file_rewards.is_empty() {
        served = Some(settings.locate_error(model.serve(settings.served_spec(DEFAULT_STEP_TOKENS.get())))?);
    }
    let mut options = args.limits.options(&model.main)?;
    let encoder = match served.as_ref().zip(settings.file_rewards.first()) {
        Some((served, reward)) => {
            options.max_length = served.defaults_of(reward, options.messages).max_length;
            served.encoder_of(reward).clone()
        }
        None => model.main.encoder()?,
    };
    if args.token_scores {
        // Conversations are truncated here, and must then fit into a step.
        options.max_length =
            Some(args.limits.max_length_for(&model.main, step_tokens(None, args.limits.max_length).get())?);
    }

    let Some(path) = &args.input else {
        let computes = args.compute.computes(args.tensor_parallel, step_tokens(None, args.limits.max_length).get())?;
        config.check_world_size(computes.len())?;
        computes.iter().try_for_each(|compute| compute.check(config))?;
        let reward = served.as_ref().and_then(|served| {
            let reward = served.rewards.first()?;
            Some((&*reward.definition, served.identity_of(reward, args.limits.messages, &Dialects::default())))
        });
        let description =
            Description::new(&model, &encoder, &computes, args.compute.prefix_cache.unwrap_or_default(), reward)?;
        let rollouts = rollouts::describe(model.checked_judge()?.is_none().then_some(&encoder), options.messages)?;
        screen::print(&render(&description.with_rollouts(rollouts), args.json)?)?;
        return Ok(ExitCode::SUCCESS);
    };

    let steps = steps_after(args.step_token.as_deref(), &encoder)?;
    let judge = model.checked_judge()?;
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
