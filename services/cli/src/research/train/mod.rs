//! `assay train`: trains a reward model with preference pairs. `crates/train` computes; these files read and write.

pub(super) mod args;
mod files;
mod inputs;
mod page;
mod pairs;
mod report;
mod run;
mod threads;

use std::process::ExitCode;

use anyhow::{Result, ensure};
use engine::{ModelSpec, Purpose, ReadoutSpec, Variant};
use model::StoredWeights;
use serde::Serialize;
use serde_json::Value;
use train::TrainerSettings;

use self::args::Train as Args;
use self::files::{RunState, STATE, TrainedFiles};
use self::pairs::Examples;
use self::report::TrainReport;
use self::run::Run;
use super::{InputFile, identity, stream, warn_of};
use crate::{resume, screen, sources};

/// Everything that determines the bits of a run.
#[derive(Debug, Serialize)]
struct Origin<'a> {
    pairs: Vec<InputFile>,
    /// The digest of the model's files.
    model: String,
    /// Limits on conversations.
    reading: String,
    /// Share of the prompts that are held out.
    held_out: f64,
    /// Number of pairs in a step.
    batch_size: usize,
    /// Number of steps between two evaluations.
    evaluate_every: usize,
    /// True if LoRA is merged into the model.
    merge: bool,
    #[serde(flatten)]
    trainer: &'a TrainerSettings,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<ExitCode> {
    args.check()?;
    threads::set_up();
    let hub = args.hub.options();
    let spec = ModelSpec { source: args.model.clone(), readout: ReadoutSpec::of_backbone(), ..ModelSpec::default() };
    let base = engine::open(&spec, &hub, Purpose::Compute)?;
    let Variant { checkpoint, config, .. } = &base.main;

    let files = sources::files(&args.pairs, &hub)?;
    checkpoint.make_folder(&args.output, args.output.join(STATE).exists())?;
    stream::check(files.iter(), &args.output)?;
    let examples = Examples::read(args, &files, &base.main)?;

    let plan = args.plan(examples.training.len());
    let settings = args.settings(config.layers.len(), plan.all)?;
    let origin = Origin {
        pairs: InputFile::of(&files)?,
        model: checkpoint.digest()?.to_string(),
        reading: identity::train_reading(&args.limits, &base.rules()),
        held_out: args.held_out,
        batch_size: plan.batch,
        evaluate_every: plan.evaluation,
        merge: args.merge,
        trainer: &settings,
    };
    let origin = serde_json::to_value(origin)?;
    let before = RunState::read(&args.output)?;
    if let Some(before) = &before {
        check_origin(&origin, &before.origin)?;
    }
    let weights = StoredWeights::open(config, &base.weights())?;
    let output = TrainedFiles { folder: &args.output, checkpoint, config, settings: &settings, is_merged: args.merge };
    let run =
        Run { examples: &examples, plan, output: &output, origin: &origin, seed: args.seed, room: args.disk_space };
    let progress = run.finish(&weights, before)?;
    report::write_rewards(&args.output, &examples.held_out, &progress.best)?;
    let report = TrainReport::new(&origin, &examples, &progress);
    report.write(&args.output)?;
    page::write(&args.output, &files, &examples, &progress, &report.facts())?;
    screen::print(&report.text())?;
    warn_of(&examples.bad, "train.json");
    Ok(ExitCode::from(if examples.bad.count() == 0 { 0 } else { crate::SOME_FAILED }))
}

/// Refuses to continue a run with other settings or files.
fn check_origin(now: &Value, before: &Value) -> Result<()> {
    let difference = resume::difference(now, before)?;
    ensure!(
        difference.is_none(),
        "the folder has a run with a different {}: choose another folder, or remove {STATE} to start over",
        difference.map(|(name, now, before)| format!("{name} ({before}, now {now})")).unwrap_or_default()
    );
    Ok(())
}
