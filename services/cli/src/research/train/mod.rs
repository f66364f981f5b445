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

use anyhow::{Result, bail};
use assembly::{ModelSpec, Purpose, ReadoutSpec, Variant};
use conversation::GuessLog;
use job::ChangedField;
use model::StoredWeights;
use records::{BadRows, Unparsed};
use serde::Serialize;
use serde_json::Value;
use train::{
    ExampleEncoder, ExampleSplit, ModelWriter, RunHistory, RunState, STATE_FILE, StoredModel, TrainerSettings,
    TrainingRun,
};

use self::args::Train as Args;
use self::progress::TrainingProgress;
use self::report::TrainReport;
use super::classifier::Classifier;
use super::{
    InputFile, check_has_pairs, check_inputs_outside, exit_code, identity, parallel, warn_of_bad_rows, write_json,
};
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

    let hub = args.hub.options();
    let spec = ModelSpec { source: args.model.clone(), readout: ReadoutSpec::for_backbone(), ..ModelSpec::default() };
    let base = assembly::open(&spec, &hub, Purpose::Compute)?;
    let Variant { checkpoint, config, .. } = &base.main;

    let pair_files = sources::files(&args.pairs, &hub)?;
    checkpoint.create_output_folder(&args.output, args.output.join(STATE_FILE).exists())?;
    check_inputs_outside(&pair_files, &args.output)?;
    let (examples, bad_rows) = read_examples(args, &pair_files, &base.main)?;

    let plan = args.plan(examples.training.len());
    let settings = args.trainer_settings(config.layers.len(), plan.total_steps)?;
    let digests = base.backbone_digests()?;
    let origin = serde_json::to_value(Origin {
        pairs: InputFile::hash_all(&pair_files)?,
        columns: args.columns.names().pairs,
        model: digests.full,
        reading: identity::train_reading(&args.limits, &base.rules()),
        held_out: args.held_out,
        batch_size: plan.batch_size,
        evaluate_every: plan.evaluation_interval,
        merge: args.merge,
        trainer: &settings,
    })?;
    let saved = RunState::read(&args.output)?;
    if let Some(saved) = &saved {
        check_origin(&origin, saved.origin.clone(), &digests.sampled)?;
    }

    let classifier = Classifier::new(&base.main)?;
    let model_writer = ModelWriter {
        base: checkpoint,
        config,
        settings: &settings,
        classifier: classifier.settings(),
        merges_adapter: args.merge,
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
    };
    let history = run_steps(&run, &StoredWeights::open(config, &base.weights())?, saved)?;

    let report = TrainReport::new(args, &origin, &examples, &history, &bad_rows);
    report::write_rewards(&args.output, &examples.held_out, &history.best_rewards)?;
    write_json(&args.output.join("train.json"), &report)?;
    page::write(args, &pair_files, &examples.held_out, &report, &settings::describe(args, &settings, plan))?;
    screen::print(&report.text())?;
    warn_of_bad_rows(&bad_rows, "train.json");
    Ok(exit_code(bad_rows.count()))
}

/// Reads and encodes the pairs of all files. Also returns the rows that cannot be used.
fn read_examples(args: &Args, pair_files: &[PathBuf], base: &Variant) -> Result<(ExampleSplit, BadRows)> {
    let encoder = base.encoder()?;
    let options = args.limits.options(base)?;
    let encoder = ExampleEncoder {
        encoder: &encoder,
        columns: args.columns.columns(options.messages.reading()),
        options,
        default_margin: args.objective.margin(),
        guess_log: GuessLog::default(),
    };
    let encode = |row: Unparsed| encoder.encode(&row.parse()?);

    let mut examples = Vec::new();
    let mut bad_rows = BadRows::default();
    for file in pair_files {
        parallel::map_rows(file, &args.columns.names(), encode, |example| {
            match example {
                Ok(example) => examples.push(example),
                Err(bad_row) => bad_rows.add(bad_row),
            }
            Ok(())
        })?;
    }

    check_has_pairs(!examples.is_empty(), &bad_rows)?;
    Ok((ExampleSplit::new(examples, args.held_out, args.seed)?, bad_rows))
}

/// Refuses to continue a run with other settings or files.
fn check_origin(origin: &Value, mut saved_origin: Value, sampled_digest: &str) -> Result<()> {
    // older releases have stored this digest
    if saved_origin["model"] == sampled_digest {
        saved_origin["model"] = origin["model"].clone();
    }

    if let Some(ChangedField { name, current, stored }) = job::first_changed_field(origin, &saved_origin)? {
        bail!(
            "the folder has a run with a different {name} ({stored}, now {current}): choose another folder, or remove \
             {STATE_FILE} to start over"
        );
    }
    Ok(())
}

/// Runs the remaining steps with a progress bar.
fn run_steps(run: &TrainingRun<'_>, weights: &StoredWeights, saved: Option<RunState>) -> Result<RunHistory> {
    let read_tensor = |name: &str, shape: &[usize]| weights.tensor(name, shape).map_err(|error| error.to_string());
    let stored_model = StoredModel { read: &read_tensor, frequencies: weights.frequencies() };
    let own_head = weights.head()?;

    Ok(run.run(&stored_model, own_head.as_deref(), saved, &mut TrainingProgress::new())?)
}
