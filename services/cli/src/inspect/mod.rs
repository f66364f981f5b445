//! `assay inspect`: shows a reward, a model's properties, the tokens that it reads, or the score after each.

pub(crate) mod args;
mod changes;
mod description;
mod external;
mod model;
mod prefix_cache;
mod readout;
mod reward;
mod rollouts;
mod token_scores;
mod tokens;

use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;

use ::reward::{Combination, RewardSpec};
use anyhow::{Context as _, Result, ensure};
use conversation::{ReadOptions, RowReader};
use gateway::RowRules;
use prompt::{Encoder, Steps};
use serde::Serialize;

use self::args::Inspect;
use self::model::InspectedModel;
use self::reward::{RewardDescription, heading};
use self::tokens::TokenReader;
use crate::args::step_tokens;
use crate::screen;
use crate::settings::Catalog;

/// Runs the command.
pub(crate) fn run(mut args: Inspect) -> Result<ExitCode> {
    if let Some(path) = args.scored_file() {
        return print(&RewardDescription::of_scored_file(path)?, args.json);
    }

    let catalog = args.reward.load(&mut args.limits, &args.model.hub.options())?;
    if let Some(spec) = catalog.rewards.first()
        && let Some(combination) = spec.combination()
    {
        return run_for_parts(&args, &catalog, spec, combination);
    }
    let (model, served) = match catalog.rewards.first() {
        Some(_) => InspectedModel::open_reward(&args, catalog.clone()).map(|(model, served)| (model, Some(served)))?,
        None => (InspectedModel::open(args.clone())?, None),
    };

    match (&args.input, served) {
        (Some(path), _) => show_rows(RowRules::of_model(model.reading()), model, path),
        (None, Some(served)) => {
            print(&RewardDescription::of_model(&model, &served, &catalog.unused_checks)?, args.json)
        }
        (None, None) => print(&model.describe(None)?, args.json),
    }
}

/// Describes a reward with parts, or shows the rows as each of its models reads them.
fn run_for_parts(args: &Inspect, catalog: &Catalog, spec: &RewardSpec, combination: &Combination) -> Result<ExitCode> {
    let mut models = Vec::new();
    for model in spec.models() {
        models.push(InspectedModel::open_reward(args, catalog.with_only(model))?);
    }
    let Some(path) = &args.input else {
        return print(&RewardDescription::of_parts(args, &catalog.unused_checks, spec, &models)?, args.json);
    };
    ensure!(path.is_file(), "--input: each part reads the rows again, so name a file");

    let rules = RowRules::of_parts(combination, &Vec::from_iter(models.iter().map(|(model, _)| model.reading())));
    let mut exit_code = ExitCode::SUCCESS;
    for (part, (model, _)) in combination.model_parts().zip(models) {
        if !args.json {
            screen::print(&heading(&part.name))?;
        }
        if show_rows(rules.clone(), model, path)? != ExitCode::SUCCESS {
            exit_code = ExitCode::from(crate::EXIT_SOME_FAILED);
        }
    }
    Ok(exit_code)
}

/// Prints what the model reads of each row, under the rules of its reward.
fn show_rows(rules: RowRules, model: InspectedModel, path: &Path) -> Result<ExitCode> {
    let InspectedModel { args, files, encoder, judge, mut options, .. } = model;
    if args.token_scores {
        let model = files.as_ref().context("--token-scores: a judge scores whole responses")?;
        // Conversations are truncated here, and must then fit into a step.
        options.max_length =
            Some(args.limits.max_length_for(&model.main, step_tokens(None, args.limits.max_length).get())?);
    }

    let steps = steps_after(args.step_token.as_deref(), &encoder)?;
    if let Steps::After(id) = steps {
        options.step_token = Some(id);
    }
    let needs = rules.needs(options.messages.rubric_lines);
    let reading = ReadOptions { skips_prompt: rules.skips_prompt, ..options.messages.reading() };
    let rows = RowReader { rubric: args.rubric.json(), ..RowReader::new(args.columns.clone(), reading, needs) };
    args.rubric.check_model(rules.rubric_judge.is_some())?;
    args.rubric.check(rules.rubric_judge.as_deref(), args.limits.messages.rubric_lines)?;
    let reader = TokenReader { encoder, judge, options, rules, rows, steps };
    if args.token_scores {
        return token_scores::run(&args, reader, path);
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

fn print(description: &(impl Display + Serialize), as_json: bool) -> Result<ExitCode> {
    screen::print(&render(description, as_json)?)?;
    Ok(ExitCode::SUCCESS)
}

fn render(value: &(impl Display + Serialize), as_json: bool) -> Result<String> {
    Ok(if as_json { serde_json::to_string(value)? + "\n" } else { value.to_string() })
}
