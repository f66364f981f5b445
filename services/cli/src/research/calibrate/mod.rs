//! `assay calibrate`: gets the scores of a reward's parts on pairs, fits their numbers, and writes the reward file.

pub(super) mod args;
mod changes;
mod fallback;
mod output;
mod report;
mod scores;

use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use fit::{Calibration, RankedGroup, Scaling};
use reward::{Combination, CombineRule, FittedRange, MissingReward, RewardPart, ScoreSource};

use self::args::Calibrate;
use self::report::Report;
use self::scores::PartScores;
use super::{exit_code, first_problem};
use crate::args::{ReplicaArgs, flag_ids};
use crate::settings::RewardFile;
use crate::{score, screen};

/// The share of tied pairs from which a part is a guard. A few odd pairs must not decide its weight.
const MIN_TIES_OF_GUARD: f64 = 0.95;

/// Runs the command.
pub(super) fn run(args: &Calibrate) -> Result<ExitCode> {
    let path = args.reward.file.as_deref().context("--reward is missing")?;
    let file = RewardFile::load(path)?;
    let Some(combination) = &file.combination else {
        bail!("{} has no parts: put each model under [parts.NAME]", path.display());
    };
    output::check_replaceable(&args.output)?;

    let mut scores = PartScores::new(&combination.parts);
    if args.scores.is_empty() {
        score::block_on(scores.compute(args, &file))?;
    } else {
        let ids = [flag_ids::<ReplicaArgs>(), vec!["max_length".into(), "truncate".into(), "revision".into()]].concat();
        args.scoring.typed.warn_of_unused(&ids, "the scores are read from files");
        scores.read(args, &file)?;
    }
    let (parts, groups) = scores.complete_groups();
    let bad_rows = &scores.bad_rows;
    ensure!(
        !groups.is_empty(),
        "no row has a better and a worse response with a score of each part{}",
        first_problem(bad_rows)
    );
    if bad_rows.count() > 0 {
        tracing::warn!("{} rows are left out; the first{}", bad_rows.count(), first_problem(bad_rows));
    }

    let scored = Combination { rule: combination.rule, parts };
    let plan = plan_calibration(&scored, &groups, args.ranges);
    let accuracy = fit::cross_validate(&groups, &plan, |scalings| {
        let trial = with_scalings(&scored, scalings);
        move |scores: &[f32]| trial.reward(scores)
    })?;
    let fitted = with_scalings(&scored, &fit::calibrate(&Vec::from_iter(&groups), &plan)?);
    let measured =
        fitted.parts.iter().zip(&plan).filter(|(_, calibration)| !matches!(calibration, Calibration::Keep(_)));
    let measured = Vec::from_iter(measured.map(|(part, _)| part.clone()));
    screen::print(
        &Report { draft: combination, fitted: &fitted, measured: &measured, accuracy: &accuracy }.describe(),
    )?;

    ensure!(
        !measured.is_empty(),
        "every part ties on nearly all pairs, so nothing is written: use pairs whose responses differ"
    );
    ensure!(
        measured.iter().any(|part| part.weight != 0.0),
        "no part prefers the chosen responses, so nothing is written: check that chosen and rejected are not swapped"
    );

    let missing = file.reward.options.missing.and_then(MissingReward::number);
    let fallback = missing.map(|reward| fallback::choose(reward, combination, &fitted, &groups)).unwrap_or_default();
    output::write(path, &args.output, &measured, fallback.lowered, scores.identity.as_ref())?;
    screen::print(&format!("{}Wrote {}.\n", fallback.remarks, args.output.display()))?;
    for doubt in RewardFile::load(&args.output)?.doubts() {
        tracing::warn!("{doubt}");
    }
    Ok(exit_code(bad_rows.count()))
}

fn plan_calibration(combination: &Combination, groups: &[RankedGroup], wants_ranges: bool) -> Vec<Calibration> {
    let mut plan = Vec::new();
    for (index, part) in combination.parts.iter().enumerate() {
        let RewardPart { weight, offset, scale, .. } = *part;
        // a penalty and a guard are choices, and pairs seldom have the responses that they are for
        let is_guard = fit::share_of_ties(groups, index) >= MIN_TIES_OF_GUARD;
        plan.push(if is_guard || matches!(part.source, ScoreSource::Length(_)) {
            Calibration::Keep(Scaling { weight, offset, scale, range: None })
        } else if wants_ranges {
            Calibration::Range(weight)
        } else if combination.rule == CombineRule::Min {
            Calibration::Standardize(weight)
        } else {
            Calibration::Fit
        });
    }
    plan
}

fn with_scalings(combination: &Combination, scalings: &[Scaling]) -> Combination {
    let mut scaled = combination.clone();
    for (part, scaling) in scaled.parts.iter_mut().zip(scalings) {
        part.weight = scaling.weight;
        part.offset = scaling.offset;
        part.scale = scaling.scale;
        part.range = scaling.range.map(|[low, high]| FittedRange(low, high)).or(part.range);
    }
    scaled
}
