//! `assay fit`: creates a reward model from a backbone and preference pairs. A scoring job computes the features,
//! `crates/offline/fit` fits the head to them, and the output is the backbone's checkpoint with that head.

pub(crate) mod args;
mod features;
mod report;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use architecture::{LANGUAGE_HEAD, ModelShard, SCORE_WEIGHT, heads};
use assembly::{ModelSpec, Purpose};
use checkpoint::{HubOptions, LinearHead};
use fit::{CrossValidation, FittedHead, Judgement, Objective, PreferencePairs};
use model::Output;

use self::args::{Fit as Args, Penalty};
use self::features::{FeatureCache, Origin};
use self::report::FitReport;
use super::classifier::{Classifier, Rules};
use super::{check_inputs_outside, counting_bar, exit_code, warn_of_bad_rows, warn_of_held_out_rows, write_json};
use crate::args::ScoringArgs;
use crate::settings::ModelSettings;
use crate::{screen, sources};

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<ExitCode> {
    let objective = args.objective()?;
    let spec = args.backbone().resolve()?;
    ensure!(!spec.model.source.is_empty(), "--model must name the backbone, even if a gateway computes its features");
    let scoring = ScoringArgs { limits: spec.limits.clone(), ..args.scoring.clone() };
    let pair_files = sources::files(&args.pairs, &spec.hub)?;
    let cache = FeatureCache::new(&args.output);
    sources::check_splits(&args.pairs, &|| cache.pair_hashes())?;
    warn_of_held_out_rows(&pair_files);

    let origin_of = |backbone: &_| Origin::new(args, &spec.limits, &pair_files, backbone);
    // a new head works with any rules, so those of the backbone are kept only for a named server or trainer
    let keeps_rules = spec.has_reward_file || spec.model.readout.head.is_some();
    let rules = if keeps_rules { Rules::Backbone } else { Rules::Transformers };
    let classifier =
        Classifier::open(&spec, rules, |backbone| Ok(cache.exists() && cache.is_of(&origin_of(backbone)?)))?;
    let backbone = &classifier.backbone;
    let model =
        if scoring.remote.has_endpoint() { served_model(&classifier, &spec.hub)? } else { classifier.spec.clone() };
    backbone.main.checkpoint.create_output_folder(&args.output, cache.exists())?;
    check_inputs_outside(&pair_files, &args.output)?;

    let origin = origin_of(backbone)?;
    let columns = args.columns.columns(spec.limits.messages.reading());
    let ((objective, held_out, head), bad_rows) = cache.load_or_replace(&origin, |cache| {
        cache.compute(&scoring, &model, &pair_files, &origin)?;
        let (pairs, bad_rows) = cache.read_pairs(&pair_files, &origin, args.margin(), columns)?;
        Ok((solve(&pairs, objective, args)?, bad_rows))
    })?;

    let weight: Vec<f32> = head.weight.iter().map(|weight| *weight as f32).collect();
    write_model(&classifier, &weight, &args.output)?;

    let report = FitReport {
        objective,
        margin: args.margin(),
        residual: head.residual,
        origin: &origin,
        features_fingerprint: cache.fingerprint()?,
        held_out,
        bad_rows: &bad_rows,
    };
    write_json(&args.output.join("fit.json"), &report)?;
    screen::print(&report.text(args.l2))?;
    report.warn(args.l2);
    warn_of_bad_rows(&bad_rows, "fit.json");
    Ok(exit_code(bad_rows.count()))
}

/// Cross-validates the objective, and fits the head to all pairs. A progress bar counts the heads.
fn solve(pairs: &PreferencePairs, objective: Objective, args: &Args) -> Result<(Objective, Judgement, FittedHead)> {
    let bar = counting_bar(0, args.folds, "heads");
    let on_fit = |objective: &Objective| {
        bar.set_message(format!("heads with l2 {}", objective.l2));
        bar.inc(1);
        // another penalty follows, or the head for all pairs
        if bar.length() == Some(bar.position()) {
            bar.inc_length(args.folds as u64);
        }
    };
    let folds = CrossValidation::new(pairs, args.folds, &on_fit)?;
    let objective = if args.l2 == Penalty::Auto { folds.choose_l2(&objective)? } else { objective };

    bar.set_length(bar.position() + args.folds as u64 + 1);
    let held_out = folds.judge(&objective)?;
    let head = fit::fit(pairs, &objective)?;
    bar.finish_and_clear();

    if !head.is_optimal {
        tracing::warn!("the solver has stopped before the optimum, so the head may be far from it: raise --l2");
    }
    Ok((objective, held_out, head))
}

/// Returns the backbone under the name that a gateway derives from its source.
fn served_model(classifier: &Classifier, hub: &HubOptions) -> Result<ModelSpec> {
    let plain = ModelSettings::new(&classifier.spec.source);
    let spec = plain.spec(Output::Features, Vec::new());
    ensure!(
        assembly::open(&spec, hub, Purpose::Compute)?.text_digest()? == classifier.backbone.text_digest()?,
        "a gateway reads this backbone by the rules of its files, and the new model would get other tokens: compute the \
         features here, without --endpoint"
    );
    Ok(ModelSpec { source: plain.name(), ..spec })
}

/// Writes the backbone with a linear head in place of any other.
fn write_model(classifier: &Classifier, weight: &[f32], folder: &Path) -> Result<()> {
    let backbone = &classifier.backbone.main;
    let old_tensors: Vec<String> = heads::ALL.iter().flat_map(|head| head.tensors()).collect();
    let embedding = ModelShard::new(&backbone.config, 0, 1)?.embedding().name;
    // the language head may be the only copy of a tied embedding, and a classifier does not look there
    let lacks_embedding = !backbone.checkpoint.has_tensor(embedding.trim_start_matches("model."))?;

    let head = LinearHead {
        settings: classifier.settings(),
        tensor: SCORE_WEIGHT,
        weight,
        replaced_tensors: &old_tensors,
        renamed: lacks_embedding.then_some([LANGUAGE_HEAD, &embedding]),
    };
    Ok(backbone.checkpoint.write_with_head(&head, folder)?)
}
