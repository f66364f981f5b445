//! `assay fit`: creates a reward model from a backbone and preference pairs. A scoring job computes the features,
//! `crates/offline/fit` fits the head to them, and the output is the backbone's checkpoint with that head.

pub(crate) mod args;
mod features;
mod report;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use architecture::{LANGUAGE_HEAD, SCORE_WEIGHT, heads};
use assembly::{ModelSpec, OpenModel, Purpose, ReadoutSpec, Variant};
use checkpoint::LinearHead;
use model::Output;

use self::args::Fit as Args;
use self::features::{FeatureCache, Origin};
use self::report::FitReport;
use super::classifier::Classifier;
use super::{check_inputs_outside, exit_code, warn_of_bad_rows, write_json};
use crate::args::ScoringArgs;
use crate::{screen, sources};

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<ExitCode> {
    let objective = args.objective()?;
    let backbone = open_backbone(&args.scoring)?;
    let pair_files = sources::files(&args.pairs, &args.scoring.hub.options())?;
    let cache = FeatureCache::new(&args.output);
    backbone.main.checkpoint.create_output_folder(&args.output, cache.exists())?;
    check_inputs_outside(&pair_files, &args.output)?;

    let origin = Origin::new(args, &pair_files, &backbone)?;
    cache.compute(&args.scoring, &pair_files, &origin)?;
    let columns = args.columns.columns(args.scoring.limits.messages.reading());
    let (pairs, bad_rows) = cache.read_pairs(&pair_files, &origin, args.margin(), columns)?;

    let held_out = fit::judge(&pairs, &objective, args.folds)?;
    let head = fit::fit(&pairs, &objective)?;
    let weight: Vec<f32> = head.weight.iter().map(|weight| *weight as f32).collect();
    write_model(&backbone.main, &weight, &args.output)?;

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
    screen::print(&report.text())?;
    warn_of_bad_rows(&bad_rows, "fit.json");
    Ok(exit_code(bad_rows.count()))
}

/// Opens the backbone as transformers' classifier will read it.
fn open_backbone(scoring: &ScoringArgs) -> Result<OpenModel> {
    ensure!(scoring.model.is_some(), "--model must name the backbone, even if a gateway computes its features");
    ensure!(
        scoring.readout.judge.is_none(),
        "--judge cannot be used here: a new reward head is fitted to the features of the model"
    );
    ensure!(
        scoring.spec().readout == assembly::ReadoutSpec::default(),
        "--reward-head, --score-label and --bos cannot be used here: the new model is read as transformers' classifier"
    );

    let open = |spec: &ModelSpec| assembly::open(spec, &scoring.hub.options(), Purpose::Compute);
    let backbone = open(&ModelSpec { readout: ReadoutSpec::for_backbone(), ..scoring.spec() })?;

    if scoring.remote.has_endpoint() {
        let as_served = open(&scoring.spec().with_output(Output::Features))?;
        ensure!(
            as_served.rules() == backbone.rules(),
            "a gateway reads this backbone by the rule of its trainer, and the new model would be read at another token: \
             compute the features here, without --endpoint"
        );
    }
    Ok(backbone)
}

/// Writes the backbone with a linear head in place of any other.
fn write_model(backbone: &Variant, weight: &[f32], folder: &Path) -> Result<()> {
    let mut old_tensors: Vec<String> = heads::ALL.iter().flat_map(|head| head.tensors()).collect();
    if backbone.config.tied {
        // the language model's head may be the only copy of the embeddings
        old_tensors.retain(|tensor| tensor != LANGUAGE_HEAD);
    }

    let classifier = Classifier::new(backbone)?;
    let head =
        LinearHead { settings: classifier.settings(), tensor: SCORE_WEIGHT, weight, replaced_tensors: &old_tensors };
    Ok(backbone.checkpoint.write_with_head(&head, folder)?)
}
