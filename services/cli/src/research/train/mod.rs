//! `assay train`: trains a reward model with preference pairs. `crates/offline/train` runs the steps and keeps their state; this
//! module has the flags, the progress and the reports.

pub(super) mod args;
mod page;
mod progress;
mod report;
mod settings;
mod threads;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, anyhow, bail};
use assembly::{OpenModel, Variant};
use checkpoint::Phase;
use job::{ChangedField, Finding, Findings};
use model::StoredWeights;
use records::BadRows;
use serde::Serialize;
use serde_json::Value;
use train::{
    ExampleSplit, ModelWriter, RunHistory, RunState, StoredModel, TrainerSettings, TrainingExample, TrainingRun,
};

use self::args::Train as Args;
use self::progress::TrainingProgress;
use self::report::TrainReport;
use super::backbone_args::BackboneSpec;
use super::classifier::{Classifier, Rules};
use super::pairs::{PairEncoder, map_pairs};
use super::{
    InputFile, check_inputs_outside, exit_code, identity, warn_of_bad_rows, warn_of_held_out_rows, write_json,
};
use crate::args::LimitArgs;
use crate::score::findings;
use crate::{screen, sources};

/// Everything that determines the bits of a run. It is stored with the state, so its field names are a file format.
#[derive(Debug, Serialize)]
struct Origin<'a> {
    pairs: Vec<InputFile>,
    /// Pairs of a default name and the column that is read in its place.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    columns: Vec<(String, String)>,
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
    threads::set_up(args.threads);

    let mut spec = args.backbone.resolve()?;
    let saved = RunState::read(&args.output)?;
    let saved_origin = saved.as_ref().map_or(Value::Null, |saved| saved.origin.clone());
    let (classifier, reading) = open_base(&mut spec, &saved_origin)?;
    let base = &classifier.backbone;
    let Variant { checkpoint, config, .. } = &base.main;

    let stored_hashes = || pair_hashes(&saved_origin);
    sources::check_splits(&args.pairs, &stored_hashes)?;
    let pair_files = sources::files_of_run(&args.pairs, &spec.hub, sources::Run::Whole(&stored_hashes))?;
    warn_of_held_out_rows(&pair_files);
    checkpoint.create_output_folder(&args.output, saved.is_some())?;
    check_inputs_outside(&pair_files, &args.output)?;
    let (examples, bad_rows) = read_examples(args, &pair_files, &base.main, &spec.limits)?;

    let plan = args.plan(examples.training.len());
    let settings = args.trainer_settings(config.layers.len(), plan.total_steps)?;
    let digests = base.backbone_digests()?;
    // a run that began with an adapter continues so, and is merged at its end
    let merge = args.merge && saved_origin["merge"] != false;
    let mut origin = serde_json::to_value(Origin {
        pairs: InputFile::hash_all(&pair_files)?,
        columns: args.columns.names().pairs,
        model: digests.full,
        reading,
        held_out: args.held_out,
        batch_size: plan.batch_size,
        evaluate_every: plan.evaluation_interval,
        merge,
        trainer: &settings,
    })?;
    if saved.is_some() {
        check_origin(&origin, saved_origin, &digests.sampled)?;
    }

    let model_writer = ModelWriter {
        base: checkpoint,
        reads_images: checkpoint.reads_images()?,
        config,
        settings: &settings,
        classifier: classifier.settings(),
        merges_adapter: merge,
    };
    let run = TrainingRun {
        folder: &args.output,
        config,
        settings: &settings,
        examples: &examples,
        plan,
        model_writer,
        origin: &origin,
        max_disk_bytes: args.disk_space,
        free_memory: assembly::free_for_training,
    };
    let history = run_steps(&run, &StoredWeights::open(config, &base.weights())?, saved, args.merge)?;
    origin["merge"] = args.merge.into();

    let report = TrainReport::new(&spec, &origin, &examples, &history, &bad_rows);
    report::write_rewards(&args.output, &examples.held_out, &history.best_rewards)?;
    let description = settings::describe(&spec, args.held_out, &settings, plan);
    write_report(args, &pair_files, &examples.held_out, &report, &description)?;
    warn_of_bad_rows(&bad_rows, "train.json");
    Ok(exit_code(bad_rows.count()))
}

/// Opens the base model, and completes the limits of `spec`. Also returns the description of how it reads conversations.
fn open_base(spec: &mut BackboneSpec, saved_origin: &Value) -> Result<(Classifier, String)> {
    let reading =
        |model: &OpenModel| anyhow::Ok(identity::train_reading(&spec.served_limits(&model.main)?, &model.rules()));
    let classifier = Classifier::open(spec, Rules::Backbone, |model| Ok(saved_origin["reading"] == reading(model)?))?;
    let reading = reading(&classifier.backbone)?;
    spec.limits = spec.served_limits(&classifier.backbone.main)?;
    Ok((classifier, reading))
}

/// Reads and encodes the pairs of all files. Also returns the rows that cannot be used.
fn read_examples(
    args: &Args,
    pair_files: &[PathBuf],
    base: &Variant,
    limits: &LimitArgs,
) -> Result<(ExampleSplit, BadRows)> {
    let encoder = PairEncoder::new(base.encoder()?, limits.options(base)?);
    let phase = Phase::start("reading the pairs".to_owned(), true);
    let pooling = encoder.encoder.pooling();

    let mut examples = Vec::new();
    let bad_rows = map_pairs(
        pair_files,
        &args.columns.columns(limits.messages.reading()),
        |row, pair| TrainingExample::new(row, pair, &encoder.encode(row, pair)?, pooling, args.objective.margin()),
        |example| {
            examples.push(example);
            Ok(())
        },
    )?;
    drop(phase);

    warn_of_truncation(&examples);
    Ok((ExampleSplit::new(examples, args.held_out, args.seed)?, bad_rows))
}

fn warn_of_truncation(examples: &[TrainingExample]) {
    let mut truncations = Findings::default();
    for example in examples {
        for _ in 0..example.truncated_conversations {
            truncations.add(Finding::Truncated, &example.place);
        }
    }
    findings::report(&truncations, 2 * examples.len() as u64);
}

fn pair_hashes(origin: &Value) -> Vec<String> {
    InputFile::hashes(serde_json::from_value(origin["pairs"].clone()).unwrap_or_default())
}

/// Refuses to continue a run with other settings or files.
fn check_origin(origin: &Value, mut saved_origin: Value, sampled_digest: &str) -> Result<()> {
    // older releases have stored this digest
    if saved_origin["model"] == sampled_digest {
        saved_origin["model"] = origin["model"].clone();
    }
    // the names of the files do not count
    if pair_hashes(&saved_origin) == pair_hashes(origin) {
        saved_origin["pairs"] = origin["pairs"].clone();
    }

    if let Some(ChangedField { name, current, stored }) = job::first_changed_field(origin, &saved_origin)? {
        let change = match (name.as_str(), stored.as_str(), current.as_str()) {
            ("reading", Some(stored), Some(current)) => identity::describe_change(stored, current),
            _ => format!("{stored}, now {current}"),
        };
        bail!(
            "the folder has a run with a different {name} ({change}): choose another folder, or remove this one to \
             start over"
        );
    }
    Ok(())
}

/// Runs the remaining steps with a progress bar. With `merge`, the result is a whole checkpoint.
fn run_steps(
    run: &TrainingRun<'_>,
    weights: &StoredWeights,
    saved: Option<RunState>,
    merge: bool,
) -> Result<RunHistory> {
    let read_tensor = |name: &str, shape: &[usize]| weights.tensor(name, shape).map_err(|error| error.to_string());
    let stored_model = StoredModel { read: &read_tensor, frequencies: weights.frequencies() };
    let own_head =
        weights.head().map_err(|error| anyhow!("{error}: make a new head with `assay fit`, and train the result"))?;

    let history = run.run(&stored_model, own_head.as_deref(), saved, &mut TrainingProgress::new())?;
    if merge {
        run.model_writer.merge_adapter(&stored_model, run.folder)?;
    }
    Ok(history)
}

/// Writes train.json and report.html, and prints the summary with its warnings.
fn write_report(
    args: &Args,
    pair_files: &[PathBuf],
    held_out: &[TrainingExample],
    report: &TrainReport<'_>,
    settings: &[(&str, String)],
) -> Result<()> {
    write_json(&args.output.join("train.json"), report)?;
    page::write(args, pair_files, held_out, report, settings)?;
    screen::print(&report.text())?;
    report.warn();
    Ok(())
}
